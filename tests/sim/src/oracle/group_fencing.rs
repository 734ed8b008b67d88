//! S21, group fencing: at no time do two members of a group consume the same partition, and a
//! commit is accepted only from the partition's last owner at the time it was sent.
//!
//! A member owns a partition from the response that assigned it until the member drops it or its
//! session expires by its own clock. This holds for members of either protocol, as long as the
//! coordinator computes the assignment.

use std::collections::BTreeMap;

use tidemark_protocol::TopicPartition;

use super::{Verdict, require};
use crate::sim::core::Micros;

/// A partition of a group.
pub type OfGroup = (String, TopicPartition);

#[derive(Debug)]
struct Claim {
    member: String,
    since_us: Micros,
    /// When the member dropped it, or its session ended.
    until_us: Micros,
}

/// The owners of all partitions over time.
#[derive(Debug, Default)]
pub struct Claims {
    claims: BTreeMap<OfGroup, Vec<Claim>>,
}

impl Claims {
    /// Records that a member owns a partition until `until_us`, unless a later response extends
    /// that time.
    pub fn claimed(
        &mut self,
        of: &OfGroup,
        member: &str,
        now_us: Micros,
        until_us: Micros,
    ) -> Verdict {
        let claims = self.claims.entry(of.clone()).or_default();
        let other = claims.iter().find(|it| it.member != member && it.until_us > now_us);
        if other.is_some() && until_us <= now_us {
            // The response has taken longer than the session, so the member owns it at no time.
            return Ok(());
        }
        require(other.is_none(), "S21", || {
            format!("{of:?} is given to {member} at {now_us} while {other:?} has it")
        })?;
        match claims.last_mut() {
            Some(last) if last.member == member && last.until_us >= now_us => {
                last.until_us = last.until_us.max(until_us);
            }
            _ => claims.push(Claim { member: member.to_owned(), since_us: now_us, until_us }),
        }
        Ok(())
    }

    /// Records that a member gave up a partition. `member` is a prefix, which may match several
    /// member names.
    pub fn dropped(&mut self, of: &OfGroup, member: &str, now_us: Micros) {
        let claims = self.claims.get_mut(of).into_iter().flatten();
        for claim in claims.filter(|claim| claim.member.starts_with(member)) {
            claim.until_us = claim.until_us.min(now_us);
        }
    }

    /// Stops tracking a partition that a classic group's leader has assigned. The checks of
    /// generations apply to it instead.
    pub fn forget(&mut self, of: &OfGroup) {
        self.claims.remove(of);
    }

    /// Checks an accepted commit against the time at which it was sent.
    pub fn accepted(&self, of: &OfGroup, member: &str, sent_us: Micros) -> Verdict {
        let mut claims = self.claims.get(of).into_iter().flatten();
        let last = claims.rfind(|claim| claim.since_us < sent_us);
        require(last.is_none_or(|claim| claim.member == member), "S21", || {
            format!("a commit of {member} for {of:?}, sent at {sent_us}, is accepted: {last:?}")
        })
    }
}
