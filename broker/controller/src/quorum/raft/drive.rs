//! Executes the Raft library's requests in a safe order: persist, then send, then deliver.

use raft::{
    INVALID_ID, Ready, SnapshotStatus,
    eraftpb::{Entry, Message, MessageType},
};
use tidemark_storage::Disk;

use super::{Content, DiskState, Latest, RaftQuorum, entry, may_use_reserve};
use crate::quorum::{
    Committed, EntryId, QuorumAction, membership::MembershipChange, vote_file::Vote, wal::WalError,
    wire,
};

impl<D: Disk> RaftQuorum<D> {
    /// Repeats until the library has no more requests.
    pub(super) fn drive(&mut self, actions: &mut Vec<QuorumAction>) {
        self.elections.override_timeout(&mut self.node);
        if self.is_newly_elected() {
            return self.send_first_heartbeats(actions);
        }
        while matches!(self.disk_state, DiskState::Working) && self.node.has_ready() {
            match self.drive_once(actions) {
                Ok(()) => self.elections.override_timeout(&mut self.node),
                Err(WalError::Full) => return self.discard_unflushed(actions),
                Err(WalError::Failed(error)) => {
                    return self.fail("write the metadata log", error);
                }
            }
        }
        self.announce_role(actions);
    }

    /// Whether this node has won an election without telling the others yet. Excludes a lone voter,
    /// which has no others to inform, and whose own vote is not even durable at this moment.
    fn is_newly_elected(&self) -> bool {
        let raft = &self.node.raft;
        let is_told = self.reported_role.is_some_and(|(term, _, leads)| leads && term == raft.term);
        let vote = Vote { term: raft.term, for_id: raft.vote };
        self.is_leader() && !is_told && vote == self.disk.votes.vote()
    }

    /// Announces the new leader with heartbeats, before anything else. The first entry of the term
    /// has to be flushed before it can be sent, which may take longer than the others wait for a
    /// leader. That entry is written with the next event.
    fn send_first_heartbeats(&mut self, actions: &mut Vec<QuorumAction>) {
        self.announce_role(actions);
        self.node.ping();
        let messages = std::mem::take(&mut self.node.raft.msgs);
        let is_greeting = |message: &Message| message.get_msg_type() == MessageType::MsgHeartbeat;
        let (greetings, later) = messages.into_iter().partition(is_greeting);
        self.node.raft.msgs = later;
        self.send(greetings, actions);
    }

    fn drive_once(&mut self, actions: &mut Vec<QuorumAction>) -> Result<(), WalError> {
        let mut ready = self.node.ready();
        let mut messages = ready.take_messages();
        messages.extend(ready.take_persisted_messages());
        let mut entries = ready.take_committed_entries();
        self.persist(&ready)?;
        if !ready.snapshot().is_empty() {
            self.adopt_snapshot(actions);
        }
        self.node.mut_store().append(ready.entries());
        let mut light = self.node.advance_append(ready);
        messages.extend(light.take_messages());
        entries.extend(light.take_committed_entries());
        self.note_hard_state()?;
        for message in &mut messages {
            self.ask_for_overlap(message);
        }
        // First, because a change of the leader makes the owner drop earlier keepalives.
        self.announce_role(actions);
        self.send(messages, actions);
        self.deliver(&entries, actions)?;
        self.node.advance_apply_to(self.applied);
        Ok(())
    }

    /// Persists everything that messages or deliveries will depend on.
    fn persist(&mut self, ready: &Ready) -> Result<(), WalError> {
        if !ready.snapshot().is_empty() {
            self.install_snapshot()?;
        }
        let entries = ready.entries();
        let is_urgent = self.is_leader() || entries.iter().any(is_urgent);
        self.disk.write(entries, self.now_ms, is_urgent)?;
        if !self.disk.wal.is_durable() {
            self.disk.flush()?;
            // The write may have used up the reserve for a full disk.
            self.disk.reserve.create();
        }
        let Some(hard_state) = ready.hs() else { return Ok(()) };
        let vote = Vote { term: hard_state.term, for_id: hard_state.vote };
        if u32::try_from(vote.term).is_err() {
            return Err(WalError::Failed("the highest term is reached".into()));
        }
        if vote != self.disk.votes.vote() {
            self.disk.votes.store(vote)?;
        }
        Ok(())
    }

    /// Stores the commit index and the end of the log, and updates the state from which the library can be
    /// created again.
    fn note_hard_state(&mut self) -> Result<(), WalError> {
        let mut hard_state = self.node.raft.hard_state();
        let store = self.node.mut_store();
        hard_state.commit = hard_state.commit.min(store.last());
        self.disk.votes.note_commit(hard_state.commit)?;
        self.disk.votes.note_log_end(store.last())?;
        store.hard_state = hard_state;
        Ok(())
    }

    /// Replaces the log by a leader's snapshot. After a crash in between, the next start completes
    /// it.
    fn install_snapshot(&mut self) -> Result<(), WalError> {
        let snapshot =
            self.received_snapshot.as_ref().expect("the library only restores a checked snapshot");
        match self.disk.snapshots.store_received(snapshot) {
            Err(error) if error.is_full() && self.disk.reserve.release() => {
                self.disk.snapshots.store_received(snapshot)?;
            }
            other => other?,
        }
        match self.disk.wal.restart(snapshot.end) {
            Ok(()) => Ok(self.disk.snapshots.activate(snapshot.end)?),
            Err(WalError::Full) => {
                // The log continues. The snapshot must not replace it later, when it has more
                // entries.
                self.disk.snapshots.delete_received(snapshot.end)?;
                Err(WalError::Full)
            }
            Err(error) => Err(error),
        }
    }

    fn adopt_snapshot(&mut self, actions: &mut Vec<QuorumAction>) {
        let snapshot = self.received_snapshot.take().expect("it was installed");
        let latest = Latest::of(&snapshot);
        self.node.mut_store().restart(latest.position.clone());
        self.latest = Some(latest);
        self.membership = snapshot.membership;
        self.applied = snapshot.end;
        actions.push(QuorumAction::Restored { image: snapshot.image });
    }

    fn deliver(
        &mut self,
        entries: &[Entry],
        actions: &mut Vec<QuorumAction>,
    ) -> Result<(), WalError> {
        for entry in entries {
            assert!(entry.index == self.applied + 1, "entries are committed in order");
            let content = entry::content(entry)?;
            if let Content::Change(change) = &content {
                // The commit index must be durable before voters change. After a restart without
                // it, this node would count votes of controllers that have been removed.
                self.disk.votes.sync_commit()?;
                self.apply_change(change)?;
            }
            self.applied = entry.index;
            let EntryId { index, term } = entry::id(entry);
            let records = content.into_records();
            actions.push(QuorumAction::Committed(Committed { index, term, records }));
        }
        Ok(())
    }

    fn apply_change(&mut self, change: &MembershipChange) -> Result<(), WalError> {
        for step in change.steps() {
            self.node.apply_conf_change(&step)?;
        }
        self.membership.apply(change);
        self.node.mut_store().conf = self.membership.conf_state();
        tracing::info!(%change, "changed the voters of the metadata quorum");
        if self.is_leader() && !self.membership.is_voter(self.my_id) {
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, INVALID_ID);
        }
        Ok(())
    }

    fn send(&mut self, messages: Vec<Message>, actions: &mut Vec<QuorumAction>) {
        for message in messages {
            let Some(to) = self.voter_id(message.to) else { continue };
            let kind = message.get_msg_type();
            if kind != MessageType::MsgSnapshot {
                let encoded = wire::encode(&message).into_iter();
                let is_sign_of_life =
                    matches!(kind, MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse);
                let send = |message| QuorumAction::Send { to, message, is_sign_of_life };
                actions.extend(encoded.map(send));
                continue;
            }
            let index = message.get_snapshot().get_metadata().index;
            match &self.latest {
                Some(latest) if latest.position.raft_index == index => {
                    let part = self.outgoing.begin(message.to, index, latest.file.clone());
                    let message = wire::encode_part(message.to, message.term, part);
                    actions.push(QuorumAction::Send { to, message, is_sign_of_life: false });
                }
                _ => self.node.report_snapshot(message.to, SnapshotStatus::Failure),
            }
        }
    }

    pub(super) fn announce_role(&mut self, actions: &mut Vec<QuorumAction>) {
        let (term, is_leader) = (self.node.raft.term, self.is_leader());
        let leader = self.voter_id(self.node.raft.leader_id);
        let role = (term, leader, is_leader);
        if self.reported_role != Some(role) {
            self.reported_role = Some(role);
            let leader = leader.map(|leader| leader.node);
            actions.push(QuorumAction::Role { term, leader, is_leader });
        }
    }

    /// Continues as after a crash at this moment. No message has depended on entries that were not
    /// durable.
    fn discard_unflushed(&mut self, actions: &mut Vec<QuorumAction>) {
        tracing::warn!("the disk is full, so the metadata log accepts no entries; free some space");
        let last = self.node.store().last();
        match self.disk.with_reserve(true, |wal| wal.truncate(last)) {
            Ok(()) => {}
            // The entries stay for now, as if the crash had come a little later.
            Err(WalError::Full) => tracing::warn!(
                "the disk is too full even to truncate the \
                                                   metadata log"
            ),
            Err(WalError::Failed(error)) => {
                return self.fail("truncate the metadata log", error);
            }
        }
        self.outgoing.clear();
        self.received_snapshot = None;
        let store = std::mem::take(self.node.mut_store());
        match super::open::new_node(&self.config, self.my_id, store, self.applied) {
            Ok(node) => self.node = node,
            Err(error) => return self.fail("restart the quorum after a full disk", error),
        }
        self.elections.override_timeout(&mut self.node);
        self.announce_role(actions);
    }
}

/// Whether an entry must be written even if the disk is full.
fn is_urgent(entry: &Entry) -> bool {
    match entry::content(entry) {
        Ok(Content::Records(it)) => it.records.is_empty() || may_use_reserve(&it.records),
        Ok(Content::Change(_)) => true,
        Err(_) => false,
    }
}
