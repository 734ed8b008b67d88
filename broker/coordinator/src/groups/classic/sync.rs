//! `SyncGroup`: the leader sends the assignment, and every member gets its part.

use std::collections::BTreeMap;

use tidemark_protocol::{ErrorCode, Failure};

use super::{
    ClassicMembership, rebalance_in_progress,
    state::{ActiveMember, ClassicGroup, Phase},
};
use crate::{
    decision::{Now, Token},
    groups::{
        Outcome, Timer,
        checks::unknown_member,
        request::{GroupResponse, SyncGroup, SyncedGroup},
    },
    limits::CLASSIC_GROUP_BYTES_MAX,
};

impl ClassicMembership<'_> {
    pub(in crate::groups) fn sync_group(
        &mut self,
        now: Now,
        token: Token,
        sync: SyncGroup,
    ) -> Outcome {
        let (name, id) = (sync.group.clone(), sync.member.clone());
        let classic = self.context.classic(&name).ok_or_else(|| unknown_member(&name, &id))?;
        classic.require(&name, &id, sync.instance.as_deref())?;
        classic.require_generation(sync.generation)?;
        classic.check_protocol(&sync)?;
        if classic.is_preparing() {
            return Err(rebalance_in_progress(&name));
        }
        let assigns = classic.phase == Phase::Completing && classic.leader.as_deref() == Some(&id);
        if assigns {
            classic.check_size(&sync.assignments)?;
        }
        self.context.renew_classic_session(now, &name, &id);
        let classic = self.context.classic_mut(&name);
        classic.pending_syncs.remove(&id);
        if classic.phase == Phase::Stable {
            let synced = classic.sync_response(&id);
            self.end_sync(&name);
            return Ok(Some(GroupResponse::SyncGroup(synced)));
        }
        let active = classic.members.get_mut(&id).expect("it was found above");
        if let Some(before) = active.sync.replace(token) {
            let message = "a newer request of the member replaced this one".to_owned();
            self.context.reply(before, Err(Failure::new(ErrorCode::StaleRequest, message)));
        }
        if assigns {
            self.assign(now, &name, sync.assignments);
        }
        Ok(None)
    }

    fn assign(&mut self, now: Now, name: &str, mut assignments: BTreeMap<String, Vec<u8>>) {
        let classic = self.context.classic_mut(name);
        classic.phase = Phase::Stable;
        let mut waiting = Vec::new();
        for (id, active) in &mut classic.members {
            active.assignment = assignments.remove(id).unwrap_or_default();
            waiting.extend(active.sync.take().map(|token| (id.clone(), token)));
        }
        self.write_generation(name);
        for (id, token) in waiting {
            let synced = self.context.classic_mut(name).sync_response(&id);
            self.context.reply(token, Ok(GroupResponse::SyncGroup(synced)));
            self.context.renew_classic_session(now, name, &id);
        }
        self.end_sync(name);
    }

    /// Stops the timer when all members have sent `SyncGroup`.
    fn end_sync(&mut self, name: &str) {
        if self.context.classic_mut(name).pending_syncs.is_empty() {
            self.context.deadlines.cancel(&Timer::Sync { group: name.to_owned() });
        }
    }
}

impl ClassicGroup {
    fn sync_response(&self, id: &str) -> SyncedGroup {
        SyncedGroup {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol: self.protocol.clone().unwrap_or_default(),
            assignment: self.members[id].assignment.clone(),
        }
    }

    fn check_protocol(&self, sync: &SyncGroup) -> Result<(), Failure> {
        let fits = |requested: &Option<String>, selected: &Option<String>| {
            requested.is_none() || requested == selected
        };
        if fits(&sync.protocol_type, &self.protocol_type) && fits(&sync.protocol, &self.protocol) {
            return Ok(());
        }
        let [of_type, protocol] =
            [&self.protocol_type, &self.protocol].map(|it| it.as_deref().unwrap_or_default());
        let message = format!("this generation has the protocol {protocol:?} of type {of_type:?}");
        Err(Failure::new(ErrorCode::GroupProtocolMismatch, message))
    }

    /// All members have to fit one record.
    fn check_size(&self, assignments: &BTreeMap<String, Vec<u8>>) -> Result<(), Failure> {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        let member = |member: &ActiveMember| {
            let instance = member.instance.as_ref().map_or(0, String::len);
            instance + member.metadata(protocol).map_or(0, <[u8]>::len)
        };
        let bytes = self.members.values().map(member).sum::<usize>()
            + assignments.values().map(Vec::len).sum::<usize>();
        if bytes <= CLASSIC_GROUP_BYTES_MAX {
            return Ok(());
        }
        let message = format!(
            "the members' names, metadata and assignments have {bytes} bytes; at most \
             {CLASSIC_GROUP_BYTES_MAX} fit in a record"
        );
        Err(Failure::new(ErrorCode::TooLarge, message))
    }
}
