//! Moves a classic group from one generation to the next, and removes the members that miss it.

use tidemark_protocol::messages::RemovalReason;

use super::{
    ClassicMembership, rebalance_in_progress,
    state::{ActiveMember, ClassicGroup, Phase},
};
use crate::{
    decision::Now,
    groups::{
        Timer,
        checks::unknown_member,
        record::Change,
        request::{GroupResponse, Removal},
    },
};

impl ClassicMembership<'_> {
    /// Starts a new generation unless one is being prepared. Completes it if all members have
    /// joined.
    pub(super) fn rebalance(&mut self, now: Now, name: &str) {
        let delay_ms = self.context.config.initial_rebalance_delay_ms;
        let classic = self.context.classic_mut(name);
        if !matches!(classic.phase, Phase::Preparing { .. }) {
            let is_initial = classic.phase == Phase::Empty && delay_ms > 0;
            let timeout_ms = classic.rebalance_timeout_ms();
            let deadline_ms = now.mono_ms + timeout_ms;
            classic.phase = Phase::Preparing { is_initial, has_grown: false, deadline_ms };
            classic.pending_syncs.clear();
            classic.empty_since_ms = None;
            let wait_ms = if is_initial { delay_ms.min(timeout_ms) } else { timeout_ms };
            let waiting: Vec<_> =
                classic.members.values_mut().filter_map(|active| active.sync.take()).collect();
            for token in waiting {
                self.context.reply(token, Err(rebalance_in_progress(name)));
            }
            self.context.deadlines.cancel(&Timer::Sync { group: name.to_owned() });
            self.context
                .deadlines
                .set(Timer::Join { group: name.to_owned() }, now.mono_ms + wait_ms);
        }
        self.complete_if_all_joined(now, name);
    }

    pub(super) fn complete_if_all_joined(&mut self, now: Now, name: &str) {
        let classic = self.context.classic_mut(name);
        let Phase::Preparing { is_initial, .. } = classic.phase else { return };
        let all_joined = classic.members.values().all(|active| active.join.is_some());
        let is_empty = classic.members.is_empty();
        if is_empty || (all_joined && classic.pending_joins.is_empty() && !is_initial) {
            self.complete_join(now, name);
        }
    }

    pub(in crate::groups) fn join_expired(&mut self, now: Now, name: &str) {
        let delay_ms = self.context.config.initial_rebalance_delay_ms;
        let Some(classic) =
            self.context.soft_state.get_mut(name).and_then(|soft| soft.classic.as_mut())
        else {
            return;
        };
        let Phase::Preparing { is_initial, has_grown, deadline_ms } = classic.phase else { return };
        if is_initial && has_grown && now.mono_ms < deadline_ms {
            // More members keep joining. One generation for all of them is better than one for
            // each.
            classic.phase = Phase::Preparing { is_initial, has_grown: false, deadline_ms };
            let at_ms = deadline_ms.min(now.mono_ms + delay_ms);
            self.context.deadlines.set(Timer::Join { group: name.to_owned() }, at_ms);
            return;
        }
        self.complete_join(now, name);
    }

    /// Starts the next generation with the members that have joined. Removes dynamic members that
    /// have not. Static ones keep their place until their session ends.
    fn complete_join(&mut self, now: Now, name: &str) {
        let is_late = |active: &ActiveMember| active.join.is_none() && active.instance.is_none();
        let classic = self.context.classic_mut(name);
        let late: Vec<String> = classic
            .members
            .iter()
            .filter(|(_, active)| is_late(active))
            .map(|(id, _)| id.clone())
            .collect();
        for member in late {
            self.drop_member(now, name, &member, RemovalReason::MissedRebalanceDeadline);
        }
        let classic = self.context.classic_mut(name);
        let has_joined = |id: &String| classic.members.get(id).is_some_and(|p| p.join.is_some());
        let leader = classic.leader.clone().filter(&has_joined);
        let leader = leader.or_else(|| classic.members.keys().find(|id| has_joined(id)).cloned());
        if leader.is_none() && !classic.members.is_empty() {
            // All members are static, and none has joined. Wait for one to join or for their
            // sessions to end.
            let at_ms = now.mono_ms + classic.rebalance_timeout_ms();
            self.context.deadlines.set(Timer::Join { group: name.to_owned() }, at_ms);
            return;
        }
        self.context.deadlines.cancel(&Timer::Join { group: name.to_owned() });
        let classic = self.context.classic_mut(name);
        classic.generation = next_generation(classic.generation);
        classic.leader = leader;
        classic.protocol = classic.select_protocol();
        if classic.members.is_empty() {
            classic.phase = Phase::Empty;
            self.write_generation(name);
            return;
        }
        classic.phase = Phase::Completing;
        self.send_join_responses(now, name);
    }

    /// Sends the new generation to its members, and waits for their `SyncGroup`.
    fn send_join_responses(&mut self, now: Now, name: &str) {
        let classic = self.context.classic_mut(name);
        let mut waiting = Vec::new();
        for (id, active) in &mut classic.members {
            active.assignment.clear();
            if let Some(token) = active.join.take() {
                waiting.push((id.clone(), token));
            }
        }
        classic.pending_syncs = waiting.iter().map(|(id, _)| id.clone()).collect();
        let timeout_ms = classic.rebalance_timeout_ms();
        for (id, token) in waiting {
            let joined = self.context.classic_mut(name).join_response(&id);
            self.context.reply(token, Ok(GroupResponse::JoinGroup(joined)));
            self.context.renew_classic_session(now, name, &id);
        }
        self.context
            .deadlines
            .set(Timer::Sync { group: name.to_owned() }, now.mono_ms + timeout_ms);
    }

    pub(in crate::groups) fn sync_expired(&mut self, now: Now, name: &str) {
        if !self.context.is_classic(name) {
            return;
        }
        let late: Vec<String> =
            self.context.classic_mut(name).pending_syncs.iter().cloned().collect();
        for member in &late {
            self.drop_member(now, name, member, RemovalReason::MissedRebalanceDeadline);
        }
        if !late.is_empty() {
            self.rebalance(now, name);
        }
    }

    pub(in crate::groups) fn pending_join_expired(&mut self, now: Now, name: &str, member: &str) {
        if !self.context.is_classic(name) {
            return;
        }
        self.context.classic_mut(name).pending_joins.remove(member);
        if !self.drop_if_unused(name) {
            self.complete_if_all_joined(now, name);
        }
    }

    /// Removes a group that never had a member, once no issued id is left. Returns whether it did.
    pub(super) fn drop_if_unused(&mut self, name: &str) -> bool {
        let classic = self.context.classic_mut(name);
        let is_unused = classic.phase == Phase::Empty && classic.pending_joins.is_empty();
        let is_unused = is_unused && self.context.state.group(name).is_none();
        if is_unused {
            self.context.soft_state.remove(name);
        }
        is_unused
    }

    pub(in crate::groups) fn session_expired(&mut self, now: Now, name: &str, member: &str) {
        let active = self.context.classic(name).and_then(|classic| classic.members.get(member));
        let Some(active) = active else { return };
        if active.join.is_some() || active.sync.is_some() {
            // A member cannot send heartbeats while it waits for a response.
            self.context.renew_classic_session(now, name, member);
            return;
        }
        self.drop_member(now, name, member, RemovalReason::SessionTimedOut);
        self.rebalance(now, name);
    }

    /// Removes a member from the group. The caller starts a new generation if one is needed.
    pub(super) fn drop_member(&mut self, now: Now, name: &str, id: &str, reason: RemovalReason) {
        let timer = Timer::Session { group: name.to_owned(), member: id.to_owned() };
        self.context.deadlines.cancel(&timer);
        let classic = self.context.classic_mut(name);
        classic.pending_syncs.remove(id);
        if classic.leader.as_deref() == Some(id) {
            classic.leader = None;
        }
        let Some(active) = classic.members.remove(id) else { return };
        for token in active.join.into_iter().chain(active.sync) {
            self.context.reply(token, Err(unknown_member(name, id)));
        }
        let removal = Removal {
            member: id.to_owned(),
            instance: active.instance,
            client_id: active.client_id,
            host: active.host,
            reason,
            at_ms: now.wall_ms,
        };
        self.context.push_removal(name, removal);
    }

    pub(super) fn write_generation(&mut self, name: &str) {
        let generation = self.context.classic_mut(name).to_record();
        self.context.write(Change::Classic(name.to_owned(), Some(generation)));
    }
}

/// The generation after the largest one is 1, as in Kafka. Members of the two are 2^31 rebalances
/// apart.
fn next_generation(generation: i32) -> i32 {
    generation.checked_add(1).unwrap_or(1)
}

impl ClassicGroup {
    pub(super) fn is_preparing(&self) -> bool {
        matches!(self.phase, Phase::Preparing { .. })
    }
}
