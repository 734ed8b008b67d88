//! Lists and describes groups.

use std::collections::BTreeSet;

use tidemark_protocol::{
    Failure,
    messages::{GroupState, STREAMS},
};

use super::{
    checks::unknown_group,
    classic::state::ClassicGroup,
    consumer::assignor_of,
    context::Context,
    record::MemberState,
    request::{
        CONSUMER, GroupDescription, GroupListing, LEAVE_STATIC_EPOCH, MemberDescription,
        Subscription,
    },
    state::Group,
};

/// A read-only view of the groups of all protocols.
pub(super) struct Inspector<'a> {
    context: &'a Context,
}

impl<'a> Inspector<'a> {
    pub(super) fn new(context: &'a Context) -> Self {
        Self { context }
    }

    pub(super) fn list_groups(&self) -> Vec<GroupListing> {
        let mut names: BTreeSet<&str> = self.context.state.groups().map(|(name, _)| name).collect();
        names.extend(
            self.context
                .soft_state
                .iter()
                .filter(|(_, l)| l.classic.is_some())
                .map(|(n, _)| n.as_str()),
        );
        let listing = |name: &str| GroupListing {
            group: name.to_owned(),
            state: self.group_state(name),
            is_classic: self.context.is_classic(name),
            protocol_type: self.protocol_type(name),
            members: self.context.member_count(name),
        };
        let shared = self.context.state.share_groups().map(|(name, group)| group.listing(name));
        let mut all: Vec<_> = names.into_iter().map(listing).chain(shared).collect();
        all.sort_by(|left, right| left.group.cmp(&right.group));
        all
    }

    pub(super) fn describe_group(&self, name: &str) -> Result<GroupDescription, Failure> {
        let is_classic = self.context.is_classic(name);
        let group = self.context.state.group(name);
        if group.is_none() && !is_classic {
            return Err(unknown_group(name));
        }
        let removals =
            self.context.soft_state.get(name).map(|soft| soft.removals.iter().cloned().collect());
        let mut description = GroupDescription {
            group: name.to_owned(),
            state: self.group_state(name),
            is_classic,
            epoch: group.and_then(|group| group.epochs).map_or(0, |epochs| epochs.epoch),
            protocol_type: self.protocol_type(name),
            protocol: None,
            assignor: (!is_classic).then(|| assignor_of(group, &self.context.config)),
            members: Vec::new(),
            removals: removals.unwrap_or_default(),
        };
        if let Some(classic) = self.context.classic(name) {
            classic.describe(name, &self.context.deadlines, &mut description);
        } else if let Some(streams) = self.context.streams(name) {
            (description.protocol, description.assignor) = (Some(STREAMS.to_owned()), None);
            description.members = streams.describe_members(name, self.context);
        } else if let Some(group) = group {
            description.members =
                group.members.keys().map(|id| self.describe_member(name, group, id)).collect();
        }
        Ok(description)
    }

    fn describe_member(&self, name: &str, group: &Group, id: &str) -> MemberDescription {
        let (member, current) = (&group.members[id], &group.currents[id]);
        let (target, is_away) =
            (&group.targets[id].partitions, current.epoch == LEAVE_STATIC_EPOCH);
        MemberDescription {
            member: id.to_owned(),
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            epoch: current.epoch,
            state: current.state,
            is_away,
            // A member that is away reads nothing, but its partitions wait for it.
            assigned: if is_away { target } else { &current.assigned }.clone(),
            revoking: current.revoking.clone(),
            target: target.clone(),
            is_classic: member.classic.is_some(),
            subscription: Subscription {
                topics: member.topics.clone(),
                regex: member.regex.clone(),
            },
            rack: member.rack.clone(),
            classic_metadata: Vec::new(),
            classic_assignment: Vec::new(),
            session_deadline_ms: self.context.session_deadline_ms(name, id),
            revocation_deadline_ms: self.context.revocation_deadline_ms(name, id),
        }
    }

    fn protocol_type(&self, name: &str) -> String {
        if let Some(of_members) = self.context.classic(name).and_then(ClassicGroup::protocol_type) {
            return of_members.to_owned();
        }
        if self.context.streams(name).is_some() {
            return STREAMS.to_owned();
        }
        let has_had_members =
            self.context.state.group(name).is_some_and(|group| group.epochs.is_some());
        if has_had_members { CONSUMER.to_owned() } else { String::new() }
    }

    fn group_state(&self, name: &str) -> GroupState {
        if let Some(classic) = self.context.classic(name) {
            return classic.state();
        }
        let Some(group) = self.context.state.group(name) else { return GroupState::Empty };
        if let Some(streams) = group.streams() {
            return streams.state(name, self.context);
        }
        if group.members.is_empty() {
            return GroupState::Empty;
        }
        let (epoch, mut currents) = (self.context.group_epoch(name), group.currents.values());
        let is_settled = currents.all(|it| it.state == MemberState::Stable && it.epoch == epoch);
        if is_settled { GroupState::Stable } else { GroupState::Reconciling }
    }
}
