//! Share groups (KIP-932): their members, and the progress that the partitions' leaders store here.
//!
//! A name belongs to a share group or to a consumer group, never to both. Requests that apply to any
//! group, such as describing or deleting it, are routed here by the name.

mod administer;
mod membership;
mod mirror;
mod progress;
pub(super) mod record;
mod redrive;
mod restore;
pub(super) mod state;

use tidemark_protocol::{ErrorCode, Failure};

use self::record::ShareChange;
pub use self::{
    membership::{ShareHeartbeat, ShareMembership},
    restore::{SavedQueue, SavedQueues},
    state::ShareGroup,
};
use super::{checks::check_group_name, context::Context, record::Change};
use crate::decision::Now;

/// The share groups of a coordinator, for the length of one decision.
#[derive(Debug)]
pub struct ShareGroups<'a> {
    context: &'a mut Context,
    now: Now,
}

impl<'a> ShareGroups<'a> {
    pub(super) fn new(context: &'a mut Context, now: Now) -> Self {
        Self { context, now }
    }

    /// The share group of that name.
    pub fn group(&self, name: &str) -> Result<&ShareGroup, Failure> {
        self.context.state.share_group(name).ok_or_else(|| {
            Failure::new(ErrorCode::UnknownGroup, format!("there is no share group {name:?}"))
        })
    }

    /// Refuses a name that is not a share group's and cannot become one.
    fn check_name(&self, name: &str) -> Result<(), Failure> {
        check_group_name(name)?;
        if self.context.state.share_group(name).is_some() {
            return Ok(());
        }
        if self.context.state.group(name).is_some() || self.context.is_classic(name) {
            let message =
                format!("{name:?} is a consumer group; give the share group another name");
            return Err(Failure::new(ErrorCode::GroupProtocolMismatch, message));
        }
        self.context.check_group_count(name)
    }

    fn write(&mut self, group: &str, change: ShareChange) {
        self.context.write(Change::Share(group.to_owned(), change));
    }

    /// Creates the group if necessary, and has all members get their assignments again.
    fn raise_epoch(&mut self, name: &str) {
        let epoch = self.context.state.share_group(name).map_or(0, ShareGroup::epoch);
        self.write(name, ShareChange::Epoch(Some(epoch.checked_add(1).unwrap_or(1))));
    }
}
