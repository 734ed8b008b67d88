//! Tests with well-formed but nonsensical messages. A node may ignore or accept them, but must
//! never panic. Also the largest entry that a node must accept.

use std::{collections::BTreeSet, path::Path};

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use tidemark_protocol::{DirectoryId, TopicId, messages::VoterId, random::Random};
use tidemark_storage::testing::SimDisk;

use super::{DiskState, RaftQuorum};
use crate::{
    definitions::CLUSTER_PARTITIONS_MAX,
    feature_level::FeatureLevel,
    image::{Image, Partition},
    quorum::{
        ProposeError, Quorum, QuorumAction, QuorumConfig, QuorumEvent, entry,
        membership::raft_id,
        wire::{self, Ack, Part},
    },
    record::{LogEntry, PartitionChange, Record},
};

const DIR: &str = "/metadata";

fn voter(node: u32) -> VoterId {
    VoterId { node, directory: DirectoryId([u8::try_from(node).unwrap(); 16]) }
}

/// One of three controllers; tests play the other two.
struct Node {
    quorum: RaftQuorum<SimDisk>,
    image: Image,
    actions: Vec<QuorumAction>,
}

impl Node {
    fn new() -> Self {
        Self::among(&[voter(1), voter(2), voter(3)])
    }

    fn among(all: &[VoterId]) -> Self {
        let disk = SimDisk::new(1);
        RaftQuorum::bootstrap(disk.clone(), Path::new(DIR), voter(1), all).unwrap();
        let opened = RaftQuorum::open(disk, Path::new(DIR), voter(1), QuorumConfig::default());
        let (quorum, image) = opened.unwrap();
        Self { quorum, image, actions: Vec::new() }
    }

    fn step(&mut self, event: QuorumEvent) {
        self.actions.clear();
        self.quorum.step(0, event, &mut self.actions);
        let failed =
            self.actions.iter().any(|action| matches!(action, QuorumAction::Failed { .. }));
        assert!(!failed || self.quorum.has_diverged(), "{:?}", self.actions);
    }

    fn receive(&mut self, from: u32, message: Bytes) {
        self.step(QuorumEvent::Received { from: voter(from), message });
    }

    fn hear(&mut self, from: u32, change: impl FnOnce(&mut Message)) {
        let mut message = Message { to: raft_id(&voter(1)), ..Message::default() };
        change(&mut message);
        for message in wire::encode(&message) {
            self.receive(from, message);
        }
    }

    /// Ticks until the node stands for election, wins it and writes the first entry of its term.
    fn elect(&mut self) {
        self.win();
        self.step(QuorumEvent::Flush);
    }

    fn win(&mut self) {
        for kind in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
            while self.quorum.node.raft.msgs.is_empty() && !self.asks_for_votes() {
                self.step(QuorumEvent::Tick);
            }
            let raft = &self.quorum.node.raft;
            let is_pre_vote = kind == MessageType::MsgRequestPreVoteResponse;
            let term = raft.term + u64::from(is_pre_vote);
            self.hear(2, |message| {
                message.set_msg_type(kind);
                message.term = term;
            });
        }
        assert!(self.quorum.status().is_leader);
    }

    fn asks_for_votes(&self) -> bool {
        self.actions.iter().any(|action| matches!(action, QuorumAction::Send { .. }))
    }

    fn last(&self) -> u64 {
        self.quorum.node.raft.raft_log.last_index()
    }

    fn term(&self) -> u64 {
        self.quorum.node.raft.term
    }

    /// Makes the node follow node 2, with some entries.
    fn follow(&mut self, entries: u64) {
        self.hear(2, |message| {
            message.set_msg_type(MessageType::MsgAppend);
            (message.term, message.index, message.log_term, message.commit) = (2, 1, 1, 1);
            let entries = (2..2 + entries).map(|index| plain(index, 2));
            message.set_entries(entries.collect::<Vec<_>>().into());
        });
        assert_eq!(self.last(), 1 + entries);
    }

    /// Commits some entries with node 2, takes snapshots, and deletes entries from the log.
    fn lead_far(&mut self) {
        self.elect();
        let mut image = self.image.clone().raised_to_minimum();
        for _ in 0..3 {
            for _ in 0..4 {
                self.quorum.propose(&LogEntry::default()).unwrap();
            }
            self.step(QuorumEvent::Flush);
            let (term, last) = (self.term(), self.last());
            self.hear(2, |message| {
                message.set_msg_type(MessageType::MsgAppendResponse);
                (message.term, message.index) = (term, last);
            });
            while image.metadata_index() < last {
                image.apply(image.metadata_index(), &[]).unwrap();
            }
            self.quorum.snapshot(&image).unwrap();
        }
        assert!(self.quorum.node.store().first() > 2);
    }
}

fn plain(index: u64, term: u64) -> Entry {
    entry::entry(index, term, entry::RECORDS, Bytes::new()).unwrap()
}

/// A number near the expected value, or an extreme one.
fn number(random: &mut Random, near: u64) -> u64 {
    match random.index(8) {
        0 => 0,
        1 => u64::MAX,
        2 => u64::MAX / 2,
        3 => u64::from(u32::MAX),
        _ => near.saturating_add(random.below(6)).saturating_sub(3),
    }
}

fn nonsense(random: &mut Random, node: &Node) -> Vec<Bytes> {
    let (term, last, to) = (node.term(), node.last(), raft_id(&voter(1)));
    // Terms only increase: after too many extreme ones nothing else could be tested.
    let term = if random.index(4) == 0 { number(random, term) } else { term };
    match random.index(12) {
        0 => {
            let part = Part {
                end: number(random, last),
                total_bytes: number(random, 10),
                at: number(random, 0),
                bytes: vec![7; random.index(12)],
            };
            return vec![wire::encode_part(to, term, part)];
        }
        1 => {
            let ack = Ack { end: number(random, last), bytes: number(random, 10) };
            return vec![wire::encode_ack(to, term, ack)];
        }
        _ => {}
    }
    let kinds = [
        MessageType::MsgAppend,
        MessageType::MsgAppendResponse,
        MessageType::MsgRequestVote,
        MessageType::MsgRequestVoteResponse,
        MessageType::MsgRequestPreVote,
        MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgHeartbeat,
        MessageType::MsgHeartbeatResponse,
        MessageType::MsgTimeoutNow,
    ];
    let mut message = Message::default();
    message.set_msg_type(kinds[random.index(kinds.len())]);
    (message.to, message.term) = (to, term);
    message.index = number(random, last);
    message.log_term = number(random, term);
    message.commit = number(random, last);
    message.commit_term = number(random, term);
    message.reject = random.index(2) == 0;
    message.reject_hint = number(random, last);
    if random.index(4) == 0 {
        message.context = Bytes::from_static(b"CampaignTransfer");
    }
    let first = message.index.wrapping_add(1);
    let terms: Vec<u64> = (0..random.index(4)).map(|_| number(random, term)).collect();
    let entries = terms.iter().zip(0_u64..).map(|(term, place)| {
        let mut entry = Entry::default();
        (entry.index, entry.term) = (first.wrapping_add(place), *term);
        entry
    });
    message.set_entries(entries.collect::<Vec<_>>().into());
    wire::encode(&message)
}

#[test]
fn invalid_messages_do_not_cause_a_panic() {
    for seed in 0..300 {
        let mut random = Random::new(seed);
        let mut node = if seed % 6 == 0 { Node::among(&[]) } else { Node::new() };
        match seed % 6 {
            1 => node.elect(),
            2 => node.follow(5),
            3 => (0..40).for_each(|_| node.step(QuorumEvent::Tick)),
            4 => node.lead_far(),
            _ => {}
        }
        for _ in 0..200 {
            for message in nonsense(&mut random, &node) {
                let from = u32::try_from(2 + random.index(3)).unwrap();
                node.receive(from, message);
                if node.quorum.has_lost_entries() || node.quorum.has_diverged() {
                    // It would ignore all further messages.
                    (node.quorum.disk_state, node.quorum.has_diverged) =
                        (DiskState::Working, false);
                }
            }
            match random.index(10) {
                0 => node.step(QuorumEvent::Tick),
                1 => drop(node.quorum.propose(&LogEntry::default())),
                _ => {}
            }
        }
    }
}

#[test]
fn a_voter_that_has_lost_acknowledged_state_does_not_vote() {
    // The log ends at 6, in term 2. A leader commits only what the voter has acknowledged to it.
    for (term, commit, is_lost) in [(2, 6, false), (3, 0, false), (2, 7, true), (3, 6, true)] {
        let mut node = Node::new();
        node.follow(5);
        node.hear(2, |message| {
            message.set_msg_type(MessageType::MsgHeartbeat);
            (message.term, message.commit) = (term, commit);
        });
        assert_eq!(node.quorum.has_lost_entries(), is_lost, "term {term}, commit {commit}");
        node.step(QuorumEvent::PeerLost { node: 2 });
        node.hear(3, |message| {
            message.set_msg_type(MessageType::MsgRequestVote);
            (message.term, message.index, message.log_term) = (4, 6, 2);
        });
        assert_eq!(node.quorum.node.raft.vote == raft_id(&voter(3)), !is_lost);
    }
}

#[test]
fn a_voter_stops_if_its_leader_contradicts_committed_entries() {
    // The log ends at 6, in term 2, and is committed up to 4. The leader's term 3 begins at `from`.
    for (previous, from, has_diverged) in [(4, 5, false), (2, 5, false), (3, 4, true), (4, 3, true)]
    {
        let mut node = Node::new();
        node.follow(5);
        node.hear(2, |message| {
            message.set_msg_type(MessageType::MsgHeartbeat);
            (message.term, message.commit) = (2, 4);
        });
        let term_at = |index| if index < from { 2 } else { 3 };
        node.hear(3, |message| {
            message.set_msg_type(MessageType::MsgAppend);
            (message.term, message.index, message.log_term) = (3, previous, term_at(previous));
            let entries = (previous + 1..=6).map(|index| plain(index, term_at(index)));
            message.set_entries(entries.collect::<Vec<_>>().into());
        });
        assert_eq!(node.quorum.has_diverged(), has_diverged, "after {previous}, from {from}");
        let has_responded = node.actions.iter().any(|it| matches!(it, QuorumAction::Send { .. }));
        assert_eq!(has_responded, !has_diverged);
    }
}

#[test]
fn a_voter_stops_if_a_second_leader_of_its_term_has_other_records() {
    let mut node = Node::new();
    node.follow(5);
    let append = |node: &mut Node, previous: u64, entries: Vec<Entry>| {
        node.hear(2, |message| {
            message.set_msg_type(MessageType::MsgAppend);
            (message.term, message.index, message.log_term, message.commit) = (2, previous, 2, 6);
            message.set_entries(entries.into());
        });
    };
    append(&mut node, 6, Vec::new());
    append(&mut node, 9, Vec::new());
    let [QuorumAction::Send { message, .. }] = &node.actions[..] else {
        panic!("{:?}", node.actions)
    };
    let received = wire::decode(message, raft_id(&voter(1)), raft_id(&voter(2))).unwrap();
    let wire::Inbound::Raft(rejection) = received else { panic!("it is not a rejection") };
    assert_eq!((rejection.reject, rejection.reject_hint), (true, 5), "it asks for entry 6");

    append(&mut node, 5, vec![plain(6, 2)]);
    assert!(!node.quorum.has_diverged());
    let record = Record::PartitionsChanged { topic_id: TopicId([1; 16]), changes: Vec::new() };
    let records = LogEntry::new(FeatureLevel::MINIMUM, vec![record]).encode().into();
    append(&mut node, 5, vec![entry::entry(6, 2, entry::RECORDS, records).unwrap()]);
    assert!(node.quorum.has_diverged());
}

#[test]
fn a_new_leader_sends_heartbeats_before_it_flushes() {
    let mut node = Node::new();
    node.win();
    let greeted = node.actions.iter().filter_map(|action| match action {
        QuorumAction::Send { to, is_sign_of_life: true, .. } => Some(to.node),
        QuorumAction::Role { is_leader: true, .. } => None,
        other => panic!("{other:?} is sent too early"),
    });
    assert_eq!(greeted.collect::<BTreeSet<_>>(), BTreeSet::from([2, 3]));
    assert_eq!(node.quorum.disk.wal.last(), node.last() - 1, "nothing is written");
    assert_eq!(
        node.quorum.propose(&LogEntry::default()),
        Err(ProposeError::NotLeader),
        "the term begins first"
    );
    node.step(QuorumEvent::Flush);
    assert_eq!(node.quorum.disk.wal.last(), node.last());
    node.quorum.propose(&LogEntry::default()).unwrap();
}

/// The broker forgets old keepalives when the leader changes, so the change has to come first.
#[test]
fn a_new_leader_is_reported_before_its_heartbeat_is_answered() {
    let mut node = Node::new();
    node.hear(2, |message| {
        message.set_msg_type(MessageType::MsgHeartbeat);
        message.term = 2;
    });
    let place = |is: fn(&QuorumAction) -> bool| node.actions.iter().position(is).unwrap();
    let known = place(|action| matches!(action, QuorumAction::Role { leader: Some(2), .. }));
    let answered =
        place(|action| matches!(action, QuorumAction::Send { is_sign_of_life: true, .. }));
    assert!(known < answered, "{:?}", node.actions);
}

#[test]
fn an_outdated_rejection_does_not_reset_a_follower() {
    let mut node = Node::new();
    node.elect();
    let term = node.term();
    for _ in 0..5 {
        node.quorum.propose(&LogEntry::default()).unwrap();
    }
    node.step(QuorumEvent::Flush);
    let last = node.last();
    let answer = |message: &mut Message| {
        message.set_msg_type(MessageType::MsgAppendResponse);
        message.term = term;
        message.index = last;
    };
    node.hear(2, answer);
    // A message is lost, and the leader starts to probe.
    node.step(QuorumEvent::PeerLost { node: 2 });
    let progress = |node: &Node| {
        let progress = node.quorum.node.raft.prs().get(raft_id(&voter(2))).unwrap();
        (progress.matched, progress.next_idx)
    };
    assert_eq!(progress(&node), (last, last + 1));
    // Rejections from before the follower had any entries arrive last.
    for (index, hint) in [(last, 0), (last, 1), (last + 1, 0), (last - 1, 0)] {
        node.hear(2, |message| {
            answer(message);
            (message.index, message.reject, message.reject_hint) = (index, true, hint);
            message.log_term = 1;
        });
        let (matched, next) = progress(&node);
        assert!(matched == last && next > matched, "{matched} {next}");
    }
}

#[test]
fn an_acknowledgement_of_unsent_entries_is_ignored() {
    let mut node = Node::new();
    node.elect();
    let (term, last, committed) =
        (node.term(), node.last(), node.quorum.node.raft.raft_log.committed);
    node.hear(2, |message| {
        message.set_msg_type(MessageType::MsgAppendResponse);
        (message.term, message.index) = (term, last + 100);
    });
    for _ in 0..10 {
        node.quorum.propose(&LogEntry::default()).unwrap();
    }
    node.step(QuorumEvent::Flush);
    assert_eq!(node.quorum.node.raft.raft_log.committed, committed);
}

#[test]
fn a_message_for_another_disk_of_this_node_is_refused() {
    let mut node = Node::new();
    let old = VoterId { node: 1, directory: DirectoryId([99; 16]) };
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgHeartbeat);
    (message.to, message.term) = (raft_id(&old), 7);
    for message in wire::encode(&message) {
        node.receive(2, message);
    }
    assert_eq!(node.term(), 1);
}

/// Fencing a broker takes a record for the broker and one for each of its topics.
#[test]
fn an_entry_that_changes_200_000_topics_is_committed() {
    let state = Partition { leader_epoch: 1_000, ..Partition::new((1_001..=1_005).collect()) };
    let changes = vec![PartitionChange { partition: 0, state, is_unclean: false }];
    let record = Record::PartitionsChanged { topic_id: TopicId([1; 16]), changes };
    let records = vec![record; CLUSTER_PARTITIONS_MAX as usize + 1];
    let mut node = Node::among(&[voter(1)]);
    node.step(QuorumEvent::Tick);
    node.quorum.propose(&LogEntry::new(FeatureLevel::MINIMUM, records.clone())).unwrap();
    node.step(QuorumEvent::Flush);
    let is_it = |action: &_| matches!(action, QuorumAction::Committed(it) if it.records == records);
    assert!(node.actions.iter().any(is_it));
}
