//! The quorum: the Raft library over a log on disk.
//!
//! Each event is handled in one call: the library processes it, its changes are flushed, and only
//! then are messages sent and entries delivered as committed. Normally that takes one flush for all
//! entries that were proposed or received together, and another one for a vote. The commit index is
//! written before an entry is delivered, but not flushed.
//!
//! On a full disk, entries are refused before the library sees them. If it has seen them already,
//! the library is created again from the durable state, as after a crash at that moment. After any
//! other disk error this node takes no part in the quorum until it restarts.

mod backoff;
mod doubt;
mod drive;
mod elections;
mod library_log;
mod open;
mod receive;
mod recover;
mod replace;
#[cfg(test)]
mod tests;
mod voters;

use std::{collections::BTreeMap, fmt, path::PathBuf};

use bytes::Bytes;
use raft::{RawNode, StateRole, eraftpb::Entry};
use tidemark_protocol::messages::VoterId;
use tidemark_storage::Disk;

use self::{doubt::Doubt, elections::Elections};
pub use self::{recover::RecoveryPlan, replace::Diverged};
use super::{
    EntryId, LatestSnapshot, ProposeError, Quorum, QuorumAction, QuorumError, QuorumEvent,
    QuorumStatus, VoterStatus,
    config::QuorumConfig,
    entry::{self, Content, metadata_index},
    generation::generation,
    membership::Membership,
    snapshots::{Snapshot, Snapshots},
    store::{SnapshotPosition, Store},
    transfer::{Incoming, Outgoing},
    vote_file::VoteFile,
    wal::{ENTRY_BYTES_MAX, Reserve, Wal, WalError, may_use_reserve},
};
use crate::{image::Image, record::LogEntry};

/// The log between two snapshots is `snapshot_every_bytes` for each so many bytes of a snapshot.
const SNAPSHOT_BYTES_PER_INTERVAL: usize = 4 << 20;

/// One controller of a cluster.
pub struct RaftQuorum<D: Disk> {
    node: RawNode<Store>,
    disk: Durable<D>,
    config: QuorumConfig,
    me: VoterId,
    my_id: u64,
    /// The configuration after the last applied entry.
    membership: Membership,
    /// Controllers outside the configuration that have sent messages, so that they can be answered.
    outsiders: BTreeMap<u64, VoterId>,
    /// The library's index of the last delivered entry.
    applied: u64,
    elections: Elections,
    /// Restricts this node's part in elections after it has discarded an invalid end of its log.
    doubt: Option<Doubt>,
    outgoing: Outgoing,
    incoming: Incoming,
    /// A leader's snapshot that is checked and being installed.
    received_snapshot: Option<Snapshot>,
    /// The newest snapshot.
    latest: Option<Latest>,
    /// Sender and reason of the last refused message.
    last_refusal: Option<(VoterId, &'static str)>,
    /// Term, leader and own leadership as last reported.
    reported_role: Option<(u64, Option<VoterId>, bool)>,
    disk_state: DiskState,
    has_diverged: bool,
    now_ms: u64,
}

/// The files of the quorum.
#[derive(Debug)]
struct Durable<D: Disk> {
    wal: Wal<D>,
    votes: VoteFile<D>,
    snapshots: Snapshots<D>,
    reserve: Reserve<D>,
    dir: PathBuf,
}

/// The newest snapshot, kept in memory for followers.
#[derive(Clone, Debug)]
struct Latest {
    position: SnapshotPosition,
    /// The whole file, for other controllers.
    file: Bytes,
    /// The encoded image, for followers of the metadata.
    image: Bytes,
}

/// Whether the disk has failed.
#[derive(Debug, Default)]
enum DiskState {
    #[default]
    Working,
    /// Failed, but not reported yet.
    Failing(QuorumError),
    Failed(String),
    /// The disk works, but has lost state that this voter had acknowledged.
    Outdated,
}

impl<D: Disk> RaftQuorum<D> {
    /// Size of the log in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.disk.wal.size_bytes()
    }

    /// The durable entries of this node's log, committed or not. For tests.
    pub fn log(&self) -> impl DoubleEndedIterator<Item = EntryId> {
        let store = self.node.store();
        (store.first()..=store.last()).map(|index| {
            let term = store.term_at(index).expect("the index is between first and last");
            EntryId { index: metadata_index(index), term }
        })
    }

    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Whether this node is the only voter.
    fn is_only_voter(&self) -> bool {
        self.membership.voters().len() == 1 && self.membership.is_voter(self.my_id)
    }

    /// The generation of the log. `None`: it is empty, so this node can join any.
    fn generation(&self) -> Option<u64> {
        let store = self.node.store();
        store.term_at(store.last()).filter(|term| *term > 0).map(generation)
    }

    fn voter_id(&self, id: u64) -> Option<VoterId> {
        let known = self.membership.get(id).or_else(|| self.outsiders.get(&id).copied());
        known.or((id == self.my_id).then_some(self.me))
    }

    fn fail(&mut self, attempt: &str, source: super::Boxed) {
        if matches!(self.disk_state, DiskState::Working) {
            let attempt = format!("{attempt} in {}", self.disk.dir.display());
            self.disk_state = DiskState::Failing(QuorumError::new(attempt, source));
        }
    }

    /// Writes an entry before the library sees it. If the disk is full, the library never does.
    fn write_ahead(
        &mut self,
        payload: Payload<'_>,
        is_urgent: bool,
    ) -> Result<EntryId, ProposeError> {
        let raft = &self.node.raft;
        let (index, term) = (raft.raft_log.last_index() + 1, raft.term);
        let (kind, bytes) = match payload {
            Payload::Records(bytes) => (entry::RECORDS, bytes),
            Payload::Change(bytes) => (entry::CHANGE, bytes),
        };
        if bytes.len() > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes: bytes.len(), bytes_max: ENTRY_BYTES_MAX });
        }
        let entry = entry::entry(index, term, kind, Bytes::copy_from_slice(bytes));
        let entry = entry.expect("the kind is known");
        match self.disk.write(std::slice::from_ref(&entry), self.now_ms, is_urgent) {
            Ok(()) => Ok(EntryId { index: metadata_index(index), term }),
            Err(WalError::Full) => Err(ProposeError::Full),
            Err(WalError::Failed(source)) => {
                let text = source.to_string();
                self.fail("write the metadata log", source);
                Err(ProposeError::Failed(text))
            }
        }
    }

    /// Checks everything that would make the library refuse a proposal.
    fn check_can_propose(&self) -> Result<(), ProposeError> {
        match &self.disk_state {
            DiskState::Working => {}
            DiskState::Outdated => return Err(ProposeError::NotLeader),
            DiskState::Failing(error) => return Err(ProposeError::Failed(error.to_string())),
            DiskState::Failed(text) => return Err(ProposeError::Failed(text.clone())),
        }
        let raft = &self.node.raft;
        // The first entry of the term must be written before any other.
        let has_begun = self.disk.wal.last() == raft.raft_log.last_index();
        if !self.is_leader() || !has_begun || raft.lead_transferee.is_some() {
            return Err(ProposeError::NotLeader);
        }
        Ok(())
    }
}

/// An encoded payload, by kind.
#[derive(Clone, Copy)]
enum Payload<'a> {
    Records(&'a [u8]),
    Change(&'a [u8]),
}

impl<D: Disk> Durable<D> {
    /// Writes entries. If they are urgent, they may use the reserve of a full disk.
    fn write(&mut self, entries: &[Entry], now_ms: u64, is_urgent: bool) -> Result<(), WalError> {
        let commit = self.votes.commit();
        self.with_reserve(is_urgent, |wal| wal.write(entries, commit, now_ms))
    }

    fn flush(&mut self) -> Result<(), WalError> {
        self.with_reserve(true, Wal::flush)
    }

    fn with_reserve(
        &mut self,
        may_use_reserve: bool,
        mut change: impl FnMut(&mut Wal<D>) -> Result<(), WalError>,
    ) -> Result<(), WalError> {
        match change(&mut self.wal) {
            Err(WalError::Full) if may_use_reserve && self.reserve.release() => {
                change(&mut self.wal)
            }
            other => other,
        }
    }
}

impl Latest {
    fn of(snapshot: &Snapshot) -> Self {
        Self {
            position: snapshot.position(),
            file: snapshot.bytes.clone(),
            image: snapshot.image_bytes(),
        }
    }
}

impl<D: Disk> Quorum for RaftQuorum<D> {
    fn propose(&mut self, entry: &LogEntry) -> Result<EntryId, ProposeError> {
        self.check_can_propose()?;
        let payload = entry.encode();
        let id = self.write_ahead(Payload::Records(&payload), may_use_reserve(&entry.records))?;
        let proposed = self.node.propose(Vec::new(), payload);
        proposed.expect("a leader that transfers nothing takes every proposal");
        Ok(id)
    }

    fn step(&mut self, now_ms: u64, event: QuorumEvent, actions: &mut Vec<QuorumAction>) {
        self.now_ms = now_ms;
        let is_behind = !self.disk.wal.is_durable() || self.node.has_ready();
        if is_behind && matches!(self.disk_state, DiskState::Working) {
            // Flushes what was proposed or starts a term before it handles the next event.
            self.drive(actions);
        }
        if matches!(self.disk_state, DiskState::Working) {
            match event {
                QuorumEvent::Tick => {
                    self.tick_doubt();
                    self.tick(actions);
                }
                QuorumEvent::Received { from, message } => self.receive(from, &message, actions),
                QuorumEvent::PeerLost { node } => self.peer_lost(node),
                QuorumEvent::Flush => {}
                QuorumEvent::ChangeVoters(change) => self.change_voters(change),
                QuorumEvent::TransferLeadership { to } => self.transfer_leadership(to),
            }
            self.drive(actions);
        }
        self.disk_state = match std::mem::take(&mut self.disk_state) {
            DiskState::Failing(error) => {
                if self.has_diverged || self.is_superseded() {
                    tracing::error!(%error, "this controller has stopped");
                } else {
                    tracing::error!(%error, "this controller has failed; restart it when its disk \
                                             works again");
                }
                let text = error.to_string();
                actions.push(QuorumAction::Failed { error });
                DiskState::Failed(text)
            }
            other => other,
        };
    }

    fn status(&self) -> QuorumStatus {
        let raft = &self.node.raft;
        let log_end_index = self.node.store().last();
        let has_failed = !matches!(self.disk_state, DiskState::Working);
        let leads = self.is_leader() && !has_failed;
        let leader = self.voter_id(raft.leader_id).filter(|_| !has_failed);
        let status = |(id, voter): (u64, VoterId)| {
            let progress = raft.prs().get(id).filter(|_| leads);
            let matched = if id == self.my_id {
                Some(log_end_index)
            } else {
                progress.map(|progress| progress.matched)
            };
            let is_alive = leads && (id == self.my_id || self.elections.is_alive(id));
            VoterStatus { id: voter, log_end_index: matched, is_alive }
        };
        QuorumStatus {
            me: self.me,
            term: raft.term,
            leader: leader.map(|leader| leader.node),
            is_leader: leads,
            has_failed,
            committed_index: self.applied,
            log_end_index,
            voters: self.membership.voters().map(status).collect(),
            learners: self.membership.learners().map(status).collect(),
        }
    }

    fn wants_snapshot(&self) -> bool {
        // Otherwise large metadata would be written again for every entry that fences a broker.
        let sizes =
            self.latest.as_ref().map_or(0, |it| it.image.len() / SNAPSHOT_BYTES_PER_INTERVAL);
        let due_bytes = self.config.snapshot_every_bytes.saturating_mul(sizes.max(1) as u64);
        self.disk.wal.bytes_since_snapshot >= due_bytes
            && self.latest.as_ref().is_none_or(|latest| latest.position.raft_index < self.applied)
    }

    fn snapshot(&mut self, image: &Image) -> Result<(), QuorumError> {
        // Reset even if the snapshot fails: the next attempt is due after as many bytes again.
        self.disk.wal.bytes_since_snapshot = 0;
        let end = image.metadata_index();
        assert!(
            end == self.applied,
            "the image is at {end}, but {} entries were delivered",
            self.applied
        );
        self.write_snapshot(image).map_err(|source| {
            let dir = self.disk.dir.display();
            QuorumError::new(format!("store a snapshot in {dir}"), source)
        })
    }

    fn term_before(&self, index: u64) -> Option<u64> {
        // The library counts from 1.
        self.node.store().term_at(index)
    }

    fn latest_snapshot(&self) -> Option<LatestSnapshot> {
        let latest = self.latest.as_ref()?;
        Some(LatestSnapshot {
            index: latest.position.raft_index,
            term: latest.position.term,
            bytes: latest.image.clone(),
        })
    }
}

impl<D: Disk> RaftQuorum<D> {
    /// Committed entries from `from_index` on, for followers of the metadata: at most `max_bytes`,
    /// but at least one entry; empty if no more are committed. `None` if the follower needs a
    /// snapshot: the entries are deleted, `from_index` is beyond the end, or the term of the entry
    /// before it differs from `previous_term` (0 if `from_index` is 0).
    pub fn encoded_entries(
        &self,
        from_index: u64,
        previous_term: u64,
        max_bytes: usize,
    ) -> Option<Vec<(EntryId, Bytes)>> {
        let store = self.node.store();
        // The entry before has the library's index `from_index`, since the library counts from 1.
        if from_index > self.applied || store.term_at(from_index)? != previous_term {
            return None;
        }
        let mut room = max_bytes;
        let mut found = Vec::new();
        for index in from_index + 1..=self.applied {
            let entry = store.get(index)?;
            let bytes = entry::bytes(entry);
            if bytes > room && !found.is_empty() {
                break;
            }
            room = room.saturating_sub(bytes);
            let (kind, payload) = entry::payload(entry);
            let records = if kind == entry::RECORDS { payload.clone() } else { Bytes::new() };
            found.push((entry::id(entry), records));
        }
        Some(found)
    }

    fn write_snapshot(&mut self, image: &Image) -> Result<(), super::Boxed> {
        let end = image.metadata_index();
        let previous = self.latest.as_ref().map(|latest| latest.position.raft_index);
        if end == 0 || previous == Some(end) {
            return Ok(());
        }
        let term = self.node.store().term_at(end).expect("delivered entries are in the log");
        let snapshot = Snapshot::of(image, term, &self.membership);
        self.disk.snapshots.store(&snapshot, previous)?;
        let latest = Latest::of(&snapshot);
        let store = self.node.mut_store();
        store.snapshot = Some(latest.position.clone());
        self.latest = Some(latest);
        if let Some(previous) = previous {
            self.node.mut_store().compact(previous);
            match self.disk.wal.trim(previous) {
                Ok(()) => {}
                Err(WalError::Full) => return Err("the disk is full".into()),
                Err(WalError::Failed(error)) => return Err(error),
            }
        }
        Ok(())
    }
}

impl<D: Disk> fmt::Debug for RaftQuorum<D> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let raft = &self.node.raft;
        out.debug_struct("RaftQuorum")
            .field("me", &self.me)
            .field("term", &raft.term)
            .field("role", &raft.state)
            .field("applied", &self.applied)
            .field("disk", &self.disk)
            .finish_non_exhaustive()
    }
}
