//! Converts a live classic group to server-side assignment, and back (KIP-848).
//!
//! A classic group is upgraded when the first member of the new protocol joins, and downgraded when
//! the last one leaves. The classic members stay, and their generation continues as the group
//! epoch. [`super::mixed`] serves them in between.

use super::ConsumerMembership;
use crate::{
    decision::{Now, Token},
    groups::{
        classic::{ClassicMembership, state::ClassicGroup},
        record::Change,
        state::Group,
    },
};

impl ConsumerMembership<'_> {
    /// Replaces a classic group by what [`ClassicGroup::to_consumer_group`] has made of it. Its members learn
    /// from their next heartbeat that they have to join again.
    pub(super) fn convert_to_consumer_group(&mut self, now: Now, name: &str, group: Group) {
        ClassicMembership::new(self.context).hand_over(name);
        let Group { epochs, members, mut targets, mut currents, .. } = group;
        for (id, member) in members {
            let (target, current) = (targets.remove(&id), currents.remove(&id));
            self.context.write(Change::Member(name.to_owned(), id.clone(), Some(member)));
            self.context.write(Change::Target(name.to_owned(), id.clone(), target));
            self.context.write(Change::Current(name.to_owned(), id.clone(), current));
            self.context.renew_session(now, name, &id);
        }
        self.context.write(Change::Epochs(name.to_owned(), epochs));
    }

    /// Turns a group with server-side assignment into a classic one, if all its members use the
    /// classic protocol, and begins a new generation. `joining` is a member whose `JoinGroup` waits
    /// for it. Returns whether it did.
    pub(super) fn convert_to_classic(
        &mut self,
        now: Now,
        name: &str,
        joining: Option<(&str, Token)>,
    ) -> bool {
        let Some(group) = self.context.state.group(name) else { return false };
        let Some(classic) = ClassicGroup::from_consumer_group(group, &self.context.topics, joining)
        else {
            return false;
        };
        let members: Vec<_> = group.members.keys().cloned().collect();
        let has_topics = group.topics.is_some();
        self.context.forget_targets(name);
        for id in &members {
            self.context.cancel_revocation(name, id);
            self.write_tombstones(name, id);
        }
        if has_topics {
            self.context.write(Change::Topics(name.to_owned(), None));
        }
        self.context.write(Change::Epochs(name.to_owned(), None));
        self.context.soft_state_mut(name).given_up.clear();
        ClassicMembership::new(self.context).take_over(now, name, classic);
        true
    }
}
