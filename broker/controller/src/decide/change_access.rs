//! Changes users, ACLs and quotas. Each change succeeds or fails independently.

use std::sync::Arc;

use tidemark_protocol::{ErrorCode, Failure};

use crate::{
    access::{AccessChange, CHANGES_MAX, check_verifier},
    command::Answer,
    feature_level::FeatureLevel,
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
        check(image, change)?;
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
fn check(image: &Image, change: &AccessChange) -> Result<(), Failure> {
    match change {
        AccessChange::SetVerifier { verifier, .. } => check_verifier(verifier),
        AccessChange::RotatePassword { verifiers, .. } => {
            image.require_old_passwords()?;
            verifiers.iter().try_for_each(check_verifier)
        }
        _ => Ok(()),
    }
}

impl Image {
    /// Fails while a node of release 0.5.0, which cannot read them, may be in the cluster.
    pub fn require_old_passwords(&self) -> Result<(), Failure> {
        if self.feature_level >= FeatureLevel::V6 {
            return Ok(());
        }
        let message = "keeping an old password needs feature level 6; upgrade all nodes, and run `tidemark \
                       cluster upgrade`";
        Err(Failure::new(ErrorCode::InvalidRequest, message))
    }
}
