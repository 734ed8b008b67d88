//! A quorum of one node in memory, for tests. Tests can make it commit at once, hold entries back,
//! be full, fail or lose leadership.

use std::{cell::RefCell, fmt, rc::Rc};

use bytes::Bytes;
use tidemark_protocol::{DirectoryId, NodeId, messages::VoterId};

use super::{
    Committed, EntryId, LatestSnapshot, ProposeError, Quorum, QuorumAction, QuorumError,
    QuorumEvent, QuorumStatus, VoterStatus,
};
use crate::{
    image::Image,
    record::{LogEntry, Record},
};

/// How proposals are handled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The next flush commits them.
    #[default]
    Commits,
    /// They stay in the log uncommitted until the mode changes.
    Holds,
    /// Refused with [`ProposeError::Full`].
    Full,
    /// Refused with [`ProposeError::Failed`]; the next step reports the failure.
    Failed,
}

/// Leads from the first tick on, unless a test makes another node the leader.
pub struct InstantQuorum {
    me: VoterId,
    script: Rc<RefCell<Script>>,
    term: u64,
    leader: Option<NodeId>,
    log: Vec<Committed>,
    committed: usize,
    snapshot: Option<LatestSnapshot>,
    has_failed: bool,
}

/// Controls an [`InstantQuorum`] that the machine under test owns.
#[derive(Clone, Debug, Default)]
pub struct Control(Rc<RefCell<Script>>);

#[derive(Debug, Default)]
struct Script {
    mode: Mode,
    other_leader: Option<NodeId>,
    /// Decisions of an earlier leader that have yet to enter the log.
    inherited: Vec<Vec<Record>>,
    /// Entries after a snapshot before the next one is due.
    snapshot_every: Option<usize>,
    /// Number of flushes that committed entries.
    commits: u32,
}

impl Control {
    pub fn set_mode(&self, mode: Mode) {
        self.0.borrow_mut().mode = mode;
    }

    /// Makes another node the leader, which drops uncommitted entries; with `None` this node leads
    /// again.
    pub fn set_other_leader(&self, node: Option<NodeId>) {
        self.0.borrow_mut().other_leader = node;
    }

    /// Puts a decision into the log before the first entry of the next leader.
    pub fn inherit(&self, records: Vec<Record>) {
        self.0.borrow_mut().inherited.push(records);
    }

    pub fn snapshot_every(&self, entries: usize) {
        self.0.borrow_mut().snapshot_every = Some(entries);
    }

    /// Number of flushes that committed entries.
    pub fn commits(&self) -> u32 {
        self.0.borrow().commits
    }
}

impl InstantQuorum {
    pub fn new(node: NodeId) -> (Self, Control) {
        let control = Control::default();
        let quorum = Self {
            me: VoterId { node, directory: DirectoryId([0; 16]) },
            script: control.0.clone(),
            term: 0,
            leader: None,
            log: Vec::new(),
            committed: 0,
            snapshot: None,
            has_failed: false,
        };
        (quorum, control)
    }

    fn is_leader(&self) -> bool {
        self.leader == Some(self.me.node)
    }

    /// Changes the leader if the test asked for it.
    fn follow_script(&mut self, actions: &mut Vec<QuorumAction>) {
        let wanted = self.script.borrow().other_leader.unwrap_or(self.me.node);
        if self.leader == Some(wanted) {
            return;
        }
        self.log.truncate(self.committed);
        let inherited = std::mem::take(&mut self.script.borrow_mut().inherited);
        for records in inherited {
            self.append(records);
        }
        self.term += 1;
        self.leader = Some(wanted);
        let (term, leader, is_leader) = (self.term, self.leader, self.is_leader());
        actions.push(QuorumAction::Role { term, leader, is_leader });
        if is_leader {
            self.append(Vec::new());
        }
    }

    fn append(&mut self, records: Vec<Record>) -> EntryId {
        let index = self.log.len() as u64;
        self.log.push(Committed { index, term: self.term, records });
        EntryId { index, term: self.term }
    }

    fn commit(&mut self, actions: &mut Vec<QuorumAction>) {
        let mut script = self.script.borrow_mut();
        if script.mode == Mode::Holds || self.committed == self.log.len() {
            return;
        }
        script.commits += 1;
        actions.extend(self.log[self.committed..].iter().cloned().map(QuorumAction::Committed));
        self.committed = self.log.len();
    }
}

impl Quorum for InstantQuorum {
    fn propose(&mut self, entry: &LogEntry) -> Result<EntryId, ProposeError> {
        match self.script.borrow().mode {
            Mode::Full => return Err(ProposeError::Full),
            Mode::Failed => return Err(ProposeError::Failed("injected failure".to_owned())),
            Mode::Commits | Mode::Holds => {}
        }
        if !self.is_leader() {
            return Err(ProposeError::NotLeader);
        }
        Ok(self.append(entry.records.clone()))
    }

    fn step(&mut self, _now_ms: u64, event: QuorumEvent, actions: &mut Vec<QuorumAction>) {
        if self.script.borrow().mode == Mode::Failed && !self.has_failed {
            self.has_failed = true;
            let error = QuorumError::new("write the metadata log", "injected failure");
            actions.push(QuorumAction::Failed { error });
        }
        match event {
            QuorumEvent::Tick => {
                self.follow_script(actions);
                self.commit(actions);
            }
            QuorumEvent::Flush => self.commit(actions),
            QuorumEvent::ChangeVoters(_) if self.is_leader() => {
                self.append(Vec::new());
            }
            _ => {}
        }
    }

    fn status(&self) -> QuorumStatus {
        let log_end_index = self.log.len() as u64;
        let me = VoterStatus {
            id: self.me,
            log_end_index: Some(log_end_index),
            is_alive: self.is_leader(),
        };
        QuorumStatus {
            me: self.me,
            term: self.term,
            leader: self.leader,
            is_leader: self.is_leader(),
            has_failed: self.has_failed,
            committed_index: self.committed as u64,
            log_end_index,
            voters: vec![me],
            learners: Vec::new(),
        }
    }

    fn wants_snapshot(&self) -> bool {
        let taken = self.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let every = self.script.borrow().snapshot_every;
        every.is_some_and(|every| self.committed as u64 - taken >= every as u64)
    }

    fn snapshot(&mut self, image: &Image) -> Result<(), QuorumError> {
        let index = image.metadata_index();
        assert_eq!(index, self.committed as u64, "of what is committed");
        let term = self.log[..self.committed].last().map_or(0, |entry| entry.term);
        self.snapshot =
            Some(LatestSnapshot { index, term, bytes: Bytes::from(image.to_snapshot()) });
        Ok(())
    }

    fn term_before(&self, index: u64) -> Option<u64> {
        Some(self.log.get(usize::try_from(index.checked_sub(1)?).ok()?)?.term)
    }

    fn latest_snapshot(&self) -> Option<LatestSnapshot> {
        self.snapshot.clone()
    }
}

impl fmt::Debug for InstantQuorum {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("InstantQuorum")
            .field("term", &self.term)
            .field("leader", &self.leader)
            .field("committed", &self.committed)
            .finish_non_exhaustive()
    }
}
