//! Members of share groups, and their assignments.
//!
//! No partition belongs to one member, so nothing is ever revoked, and an assignment need not be stored:
//! it is a function of the members and the partitions.

use std::collections::BTreeSet;

use tidemark_protocol::{ErrorCode, Failure, TopicPartition, messages::RemovalReason};

use super::{
    ShareGroup, ShareGroups,
    record::{Member, ShareChange},
    state::is_shared_member,
};
use crate::{
    groups::{
        JOIN_EPOCH, LEAVE_EPOCH, Removal,
        checks::{check_name, unknown_member},
        context::Timer,
    },
    limits::{NAME_BYTES_MAX, SUBSCRIPTION_TOPICS_MAX},
    topics::Topics,
};

/// Every member gets every partition of a topic with at most this many, so that a slow member stalls
/// none. Of a larger topic, each gets at least about this many.
const PARTITIONS_PER_MEMBER: usize = 64;
/// The default session of a shared member. Its workers send no heartbeats between their requests.
const SHARED_SESSION_MS: u64 = 60_000;

/// The heartbeat of a member of a share group: it joins, stays or leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareHeartbeat {
    pub group: String,
    pub member: String,
    /// [`JOIN_EPOCH`], [`LEAVE_EPOCH`], or the epoch of a response.
    pub epoch: i32,
    pub client_id: String,
    pub host: String,
    /// `None` means unchanged.
    pub rack: Option<String>,
    /// Required to join. Later `None` means unchanged.
    pub topics: Option<BTreeSet<String>>,
    /// The group's own settings, if it has them.
    pub session_timeout_ms: Option<u64>,
    pub heartbeat_interval_ms: Option<u64>,
}

/// The response to a [`ShareHeartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareMembership {
    pub epoch: i32,
    pub heartbeat_interval_ms: u64,
    /// `None` means unchanged.
    pub assignment: Option<BTreeSet<TopicPartition>>,
    /// Subscribed partitions that are not assigned until the group has been
    /// [started](ShareGroups::start) in them.
    pub unstarted: Vec<TopicPartition>,
}

impl ShareGroups<'_> {
    /// It can be repeated with the same epoch.
    pub fn heartbeat(&mut self, beat: &ShareHeartbeat) -> Result<ShareMembership, Failure> {
        let ShareHeartbeat { group: name, member: id, epoch, .. } = beat;
        self.check_name(name)?;
        check_name("member's id", id)?;
        if *epoch == LEAVE_EPOCH {
            self.remove_member(name, id, RemovalReason::Left)?;
            return Ok(ShareMembership { epoch: LEAVE_EPOCH, ..ShareMembership::default() });
        }
        let member = self.admit(beat)?;
        let known = self.group(name).ok().and_then(|group| group.members.get(id));
        let is_subscribed = known.is_some_and(|known| known.topics == member.topics);
        if known != Some(&member) {
            self.write(name, ShareChange::Member(id.clone(), Some(member.clone())));
        }
        if !is_subscribed {
            self.raise_epoch(name);
        }
        self.renew_session(name, id, member.session_timeout_ms);
        let unstarted = self.start_added_partitions(name, &member.topics);
        let group = self.group(name).expect("it has a member");
        let has_news = *epoch != group.epoch() || beat.topics.is_some();
        let interval_ms =
            beat.heartbeat_interval_ms.unwrap_or(self.context.config.heartbeat_interval_ms);
        Ok(ShareMembership {
            epoch: group.epoch(),
            heartbeat_interval_ms: interval_ms.min(member.session_timeout_ms / 3),
            assignment: has_news.then(|| assignment(group, id, &self.context.topics)),
            unstarted,
        })
    }

    /// The member after this heartbeat, unless that is refused.
    fn admit(&self, beat: &ShareHeartbeat) -> Result<Member, Failure> {
        let invalid = |message: String| Err(Failure::new(ErrorCode::InvalidRequest, message));
        let group = self.group(&beat.group).ok();
        let known = group.and_then(|group| group.members.get(&beat.member));
        let members_max = self.context.config.members_max;
        // Each kind has the limit to itself, so that gateways lock out no consumer.
        let is_alike = |id: &&String| is_shared_member(id) == is_shared_member(&beat.member);
        let is_full = |it: &ShareGroup| it.members.keys().filter(is_alike).count() >= members_max;
        match (beat.epoch, known) {
            (..JOIN_EPOCH, _) => return invalid(format!("{} is not a member epoch", beat.epoch)),
            (JOIN_EPOCH, _) if beat.topics.as_ref().is_none_or(BTreeSet::is_empty) => {
                return invalid("a member that joins must subscribe to a topic".to_owned());
            }
            (JOIN_EPOCH, None) if group.is_some_and(is_full) => {
                let message = format!("the group has {members_max} members; see group_members_max");
                return Err(Failure::new(ErrorCode::GroupFull, message));
            }
            (JOIN_EPOCH, _) => {}
            (_, None) => return Err(unknown_member(&beat.group, &beat.member)),
            (epoch, Some(_)) if group.is_some_and(|group| epoch > group.epoch()) => {
                let message = format!("the group has not reached epoch {epoch}; join again");
                return Err(Failure::new(ErrorCode::FencedMemberEpoch, message));
            }
            (_, Some(_)) => {}
        }
        let topics = beat.topics.as_ref().or(known.map(|known| &known.topics));
        let topics = topics.cloned().unwrap_or_default();
        let names = topics.iter().chain(&beat.rack).chain([&beat.client_id, &beat.host]);
        let longest = names.map(String::len).max().unwrap_or(0);
        if topics.len() > SUBSCRIPTION_TOPICS_MAX || longest > NAME_BYTES_MAX {
            return invalid(format!(
                "a member can have {SUBSCRIPTION_TOPICS_MAX} topics, and names of {NAME_BYTES_MAX} bytes"
            ));
        }
        let least_timeout_ms = if is_shared_member(&beat.member) { SHARED_SESSION_MS } else { 0 };
        let default_timeout_ms = self.context.config.session_timeout_ms.max(least_timeout_ms);
        Ok(Member {
            client_id: beat.client_id.clone(),
            host: beat.host.clone(),
            rack: beat.rack.clone().or_else(|| known?.rack.clone()),
            topics,
            session_timeout_ms: beat.session_timeout_ms.unwrap_or(default_timeout_ms),
        })
    }

    fn renew_session(&mut self, group: &str, member: &str, timeout_ms: u64) {
        let timer = Timer::Session { group: group.to_owned(), member: member.to_owned() };
        self.context.deadlines.set(timer, self.now.mono_ms.saturating_add(timeout_ms));
    }

    /// Gives every member a new session.
    pub(in crate::groups) fn restore(&mut self) {
        let members = self.context.state.share_groups().flat_map(|(name, group)| {
            let session =
                |(id, it): (&String, &Member)| (name.to_owned(), id.clone(), it.session_timeout_ms);
            group.members.iter().map(session).collect::<Vec<_>>()
        });
        for (group, member, timeout_ms) in members.collect::<Vec<_>>() {
            self.renew_session(&group, &member, timeout_ms);
        }
    }

    pub(in crate::groups) fn remove_member(
        &mut self,
        name: &str,
        id: &str,
        reason: RemovalReason,
    ) -> Result<(), Failure> {
        let member = self.group(name).ok().and_then(|group| group.members.get(id));
        let Member { client_id, host, .. } =
            member.ok_or_else(|| unknown_member(name, id))?.clone();
        self.write(name, ShareChange::Member(id.to_owned(), None));
        self.raise_epoch(name);
        let (member, at_ms) = (id.to_owned(), self.now.wall_ms);
        let timer = Timer::Session { group: name.to_owned(), member: member.clone() };
        self.context.deadlines.cancel(&timer);
        let removal = Removal { member, instance: None, client_id, host, reason, at_ms };
        self.context.push_removal(name, removal);
        Ok(())
    }
}

/// The partitions of a member. Those of a large topic are dealt out in turn, each to at least two of its
/// subscribers.
pub(super) fn assignment(
    group: &ShareGroup,
    id: &str,
    topics: &Topics,
) -> BTreeSet<TopicPartition> {
    let mut assigned = BTreeSet::new();
    for topic in group.members[id].topics.iter().filter_map(|name| topics.by_name(name)) {
        let started = group.heads_in(topic.id).map(|(partition, _)| *partition);
        let partitions = topic.partitions as usize;
        if partitions <= PARTITIONS_PER_MEMBER || is_shared_member(id) {
            assigned.extend(started);
            continue;
        }
        let subscribers = group.members.iter().filter(|(_, it)| it.topics.contains(&topic.name));
        let subscribers = subscribers.filter(|(other, _)| !is_shared_member(other));
        let rank = subscribers.clone().take_while(|(other, _)| *other != id).count();
        let count = subscribers.count();
        let sharing = (PARTITIONS_PER_MEMBER * count).div_ceil(partitions).max(2);
        assigned.extend(started.filter(|it| {
            let first = it.partition as usize * sharing % count;
            (rank + count - first) % count < sharing
        }));
    }
    assigned
}
