//! Changes users, ACLs and quotas. Each change succeeds or fails independently.

use std::sync::Arc;

use tidemark_protocol::{ErrorCode, Failure};

use crate::{
    access::{AccessChange, CHANGES_MAX, check_verifier},
    command::Answer,
    image::Image,
    record::{Decision, Record},
};

pub(super) fn decide(image: &Image, changes: &[AccessChange]) -> Result<Decision, Failure> {
    if changes.len() > CHANGES_MAX {
        let count = changes.len();
        let message = format!(
            "a request can change at most {CHANGES_MAX} users, ACLs and quotas, not {count}; \
             split it"
        );
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    let mut after = image.access.clone();
    let access = Arc::make_mut(&mut after);
    let mut applied = Vec::new();
    let mut apply = |change| {
        check(change)?;
        for change in access.with_other_spellings(change) {
            access.change(&change)?;
            applied.push(change);
        }
        Ok(())
    };
    let answers: Vec<_> = changes.iter().map(&mut apply).collect();
    let mut records = Vec::new();
    if after != image.access {
        records.push(Record::AccessChanged { changes: applied });
    }
    Ok((records, Answer::AccessChanged(answers)))
}

/// What only new changes have to fulfil: the log may have older ones.
fn check(change: &AccessChange) -> Result<(), Failure> {
    match change {
        AccessChange::SetVerifier { verifier, .. } => check_verifier(verifier),
        _ => Ok(()),
    }
}
