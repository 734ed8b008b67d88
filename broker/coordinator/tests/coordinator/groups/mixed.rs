//! Randomized runs of a group with members of both protocols, including delayed duplicates of
//! classic requests. No partition is ever consumed by two members at once, and eventually all are
//! consumed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use tidemark_coordinator::{
    GroupConfig,
    groups::{
        ClassicHeartbeat, CommitOffsets, Committer, DeleteOffsets, GroupRequest, GroupResponse,
        Heartbeat, JOIN_EPOCH, JoinGroup, LeaveGroup, LeavingMember, OffsetToCommit, Subscription,
        SyncGroup,
    },
};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    kafka::{
        StrBytes, decode_assignment, encode_embedded,
        messages::{
            ConsumerProtocolSubscription, TopicName,
            consumer_protocol_subscription::TopicPartition as Owned,
        },
    },
};

use super::world::{World, cases, partition, topic};

const GROUP: &str = "g";
const SESSION_MS: u32 = 3_000;
const PARTITIONS: u32 = 6;

#[derive(Clone, Debug)]
enum Step {
    Beat(usize),
    /// The member joins and asks for its share.
    Join(usize),
    /// It joins, and the response is lost.
    JoinInVain(usize),
    /// It stops consuming what it has to revoke.
    Drop(usize),
    Leave(usize),
    Crash(usize),
    /// A copy of an earlier request arrives, and its response is lost.
    Repeat(prop::sample::Index),
    Modern(usize),
    /// Another process takes the place of a member of the new protocol.
    ModernCrash,
    Wait(u32),
    FailOver,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => (0..4_usize).prop_map(Step::Beat),
        12 => (0..4_usize).prop_map(Step::Join),
        2 => (0..4_usize).prop_map(Step::JoinInVain),
        8 => (0..4_usize).prop_map(Step::Drop),
        1 => (0..4_usize).prop_map(Step::Leave),
        1 => (0..4_usize).prop_map(Step::Crash),
        6 => any::<prop::sample::Index>().prop_map(Step::Repeat),
        12 => (0..2_usize).prop_map(Step::Modern),
        1 => Just(Step::ModernCrash),
        3 => (1..900_u32).prop_map(Step::Wait),
        1 => Just(Step::FailOver),
    ]
}

/// A client of the classic protocol. Every second one goes on with what it keeps while it joins.
#[derive(Clone, Debug, Default)]
struct Classic {
    number: usize,
    run: u32,
    is_member: bool,
    generation: i32,
    must_join: bool,
    owned: BTreeSet<TopicPartition>,
    dropping: BTreeSet<TopicPartition>,
    session_ends_ms: u64,
}

impl Classic {
    fn id(&self) -> String {
        format!("classic-{}-{}", self.number, self.run)
    }

    fn consumed(&self) -> impl Iterator<Item = &TopicPartition> {
        self.owned.iter().chain(&self.dropping)
    }

    fn lose(&mut self) {
        self.owned.clear();
        self.dropping.clear();
        self.must_join = true;
    }

    fn join(&mut self) -> JoinGroup {
        if self.number.is_multiple_of(2) {
            self.lose();
        }
        let owned = self.consumed().map(|one| {
            Owned::default()
                .with_topic(TopicName(StrBytes::from_static_str("a")))
                .with_partitions(vec![i32::try_from(one.partition).unwrap()])
        });
        let subscription = ConsumerProtocolSubscription::default()
            .with_topics(vec![StrBytes::from_static_str("a")])
            .with_owned_partitions(owned.collect());
        let metadata = encode_embedded(&subscription, 1).unwrap().to_vec();
        JoinGroup {
            group: GROUP.to_owned(),
            member: if self.is_member { self.id() } else { String::new() },
            new_member: self.id(),
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: 600,
            protocol_type: "consumer".to_owned(),
            protocols: vec![("range".to_owned(), metadata)],
            ..JoinGroup::default()
        }
    }
}

/// A client of the new protocol, over a network that loses nothing.
#[derive(Clone, Debug, Default)]
struct Modern {
    number: usize,
    run: u32,
    epoch: i32,
    sequence: u64,
    owned: BTreeSet<TopicPartition>,
}

struct Group {
    world: World,
    classics: Vec<Classic>,
    moderns: Vec<Modern>,
    sent: Vec<GroupRequest>,
}

impl Group {
    fn new() -> Self {
        let config = GroupConfig {
            session_timeout_ms: SESSION_MS.into(),
            initial_rebalance_delay_ms: 0,
            classic_session_timeout_ms: (1, 10_000),
            ..GroupConfig::default()
        };
        let mut group = Self {
            world: World::new(config, [topic(1, "a", PARTITIONS)].into_iter().collect()),
            classics: (0..4).map(|number| Classic { number, ..Classic::default() }).collect(),
            moderns: (0..2).map(|number| Modern { number, ..Modern::default() }).collect(),
            sent: Vec::new(),
        };
        // From here on there always is a member of the new protocol.
        group.beat_modern(0);
        group
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Beat(number) => self.beat(*number),
            Step::Join(number) => self.join(*number, true),
            Step::JoinInVain(number) => self.join(*number, false),
            Step::Drop(number) => self.drop_revoked(*number),
            Step::Leave(number) => self.leave(*number),
            Step::Crash(number) => self.restart(*number),
            Step::Repeat(index) if !self.sent.is_empty() => {
                let request = self.sent[index.index(self.sent.len())].clone();
                let token = self.world.send(request);
                drop(self.world.answer(token));
            }
            Step::Repeat(_) => {}
            Step::Modern(number) => self.beat_modern(*number),
            Step::ModernCrash => {
                let (number, run) = (1, self.moderns[1].run + 1);
                self.moderns[1] = Modern { number, run, ..Modern::default() };
            }
            Step::Wait(ms) => self.wait(*ms),
            Step::FailOver => {
                let before_ms = self.world.now.mono_ms;
                self.world.fail_over(false);
                for classic in &mut self.classics {
                    let left_ms = classic.session_ends_ms.saturating_sub(before_ms);
                    classic.session_ends_ms = self.world.now.mono_ms + left_ms;
                }
            }
        }
        self.check();
    }

    fn ask(&mut self, request: GroupRequest) -> super::world::Outcome {
        self.sent.push(request.clone());
        self.world.call(request)
    }

    fn beat(&mut self, number: usize) {
        let classic = &self.classics[number];
        if !classic.is_member || classic.must_join {
            return;
        }
        let beat = ClassicHeartbeat {
            group: GROUP.to_owned(),
            member: classic.id(),
            instance: None,
            generation: classic.generation,
        };
        let outcome = self.ask(GroupRequest::ClassicHeartbeat(beat));
        self.heard(number, outcome.map(drop));
    }

    fn heard(&mut self, number: usize, outcome: Result<(), Failure>) {
        let now_ms = self.world.now.mono_ms;
        let classic = &mut self.classics[number];
        match outcome.map_err(|failure| failure.code) {
            Ok(()) => classic.session_ends_ms = now_ms + u64::from(SESSION_MS),
            Err(ErrorCode::RebalanceInProgress) => {
                classic.session_ends_ms = now_ms + u64::from(SESSION_MS);
                classic.must_join = true;
            }
            Err(ErrorCode::IllegalGeneration) => classic.lose(),
            Err(ErrorCode::UnknownMember) => self.restart(number),
            Err(other) => panic!("{other:?}"),
        }
    }

    fn join(&mut self, number: usize, is_heard: bool) {
        let classic = &mut self.classics[number];
        if classic.is_member && !classic.must_join {
            return;
        }
        let join = classic.join();
        let outcome = self.ask(GroupRequest::JoinGroup(join));
        if !is_heard {
            return;
        }
        let Ok(GroupResponse::JoinGroup(joined)) = outcome else { panic!("{outcome:?}") };
        let classic = &mut self.classics[number];
        (classic.is_member, classic.generation) = (true, joined.generation);
        let sync = SyncGroup {
            group: GROUP.to_owned(),
            member: classic.id(),
            generation: joined.generation,
            ..SyncGroup::default()
        };
        let synced = match self.ask(GroupRequest::SyncGroup(sync)) {
            Ok(GroupResponse::SyncGroup(synced)) => synced,
            Ok(other) => panic!("{other:?}"),
            Err(failure) => return self.heard(number, Err(failure)),
        };
        self.heard(number, Ok(()));
        let read = decode_assignment(Bytes::from(synced.assignment)).unwrap();
        let indexes = read.assigned_partitions.iter().flat_map(|of| &of.partitions);
        let assigned: BTreeSet<_> =
            indexes.map(|index| partition(1, u32::try_from(*index).unwrap())).collect();
        let classic = &mut self.classics[number];
        let consumed: BTreeSet<_> = classic.consumed().copied().collect();
        classic.dropping = consumed.difference(&assigned).copied().collect();
        classic.owned = assigned;
        classic.must_join = false;
    }

    /// Who has revoked something joins again.
    fn drop_revoked(&mut self, number: usize) {
        let classic = &mut self.classics[number];
        if !classic.dropping.is_empty() {
            classic.dropping.clear();
            classic.must_join = true;
        }
    }

    fn leave(&mut self, number: usize) {
        self.classics[number].lose();
        let member = LeavingMember { member: self.classics[number].id(), instance: None };
        let leave = LeaveGroup { group: GROUP.to_owned(), members: vec![member] };
        self.ask(GroupRequest::LeaveGroup(leave)).unwrap();
        self.restart(number);
    }

    fn restart(&mut self, number: usize) {
        let run = self.classics[number].run + 1;
        self.classics[number] = Classic { number, run, ..Classic::default() };
    }

    fn beat_modern(&mut self, number: usize) {
        let modern = &mut self.moderns[number];
        modern.sequence += 1;
        let is_joining = modern.epoch == JOIN_EPOCH;
        let subscription = Subscription { topics: ["a".to_owned()].into(), regex: None };
        let heartbeat = Heartbeat {
            group: GROUP.to_owned(),
            member: format!("modern-{}-{}", modern.number, modern.run),
            epoch: modern.epoch,
            sequence: Some(modern.sequence),
            subscription: is_joining.then_some(subscription),
            rebalance_timeout_ms: is_joining.then_some(600),
            owned: Some(modern.owned.clone()),
            ..Heartbeat::default()
        };
        match self.world.call(GroupRequest::Heartbeat(heartbeat)) {
            Ok(GroupResponse::Heartbeat(answer)) => {
                let modern = &mut self.moderns[number];
                modern.epoch = answer.epoch;
                if let Some(assigned) = answer.assignment {
                    modern.owned = assigned;
                }
            }
            // The next one counts.
            Err(failure) if failure.code == ErrorCode::StaleRequest => {}
            other => panic!("{other:?}"),
        }
    }

    fn wait(&mut self, ms: u32) {
        for number in 0..2 {
            if self.moderns[number].epoch != JOIN_EPOCH {
                self.beat_modern(number);
            }
        }
        let now_ms = self.world.now.mono_ms + u64::from(ms);
        for classic in self.classics.iter_mut().filter(|it| it.session_ends_ms <= now_ms) {
            classic.lose();
        }
        self.world.wait(ms.into());
    }

    fn check(&self) {
        let classics = self.classics.iter().flat_map(|it| it.consumed().map(|one| (*one, it.id())));
        let moderns = self.moderns.iter().flat_map(|modern| {
            modern.owned.iter().map(|one| (*one, format!("modern-{}", modern.number)))
        });
        let mut consumers = BTreeMap::new();
        for (partition, member) in classics.chain(moderns) {
            let other = consumers.insert(partition, member.clone());
            assert_eq!(other, None, "{partition} is consumed twice, also by {member}");
        }
    }

    fn settle(&mut self) {
        for _ in 0..60 {
            for number in 0..2 {
                self.beat_modern(number);
            }
            for number in 0..4 {
                self.beat(number);
                self.join(number, true);
                self.drop_revoked(number);
                self.check();
            }
            self.wait(200);
        }
        let consumed = self.classics.iter().flat_map(Classic::consumed);
        let consumed = consumed.chain(self.moderns.iter().flat_map(|modern| &modern.owned));
        assert_eq!(consumed.count(), PARTITIONS as usize);
        self.world.check_compacted();
    }
}

proptest! {
    #![proptest_config(cases())]

    #[test]
    fn no_partition_is_consumed_twice_by_members_of_both_protocols(
        steps in prop::collection::vec(step(), 1..250),
    ) {
        let mut group = Group::new();
        for step in &steps {
            group.run(step);
        }
        group.settle();
    }
}

/// The copy gives the member partitions that it does not hear of. The next coordinator has to tell it.
#[test]
fn a_late_join_before_a_failover_leaves_no_partition_without_a_consumer() {
    let mut group = Group::new();
    for step in [
        Step::Modern(1),
        Step::Join(2),
        Step::Join(0),
        Step::Join(1),
        Step::Join(3),
        Step::Beat(2),
        Step::Join(2),
        Step::Beat(0),
        Step::Modern(0),
        Step::Modern(0),
    ] {
        group.run(&step);
    }
    let is_first = |request: &&GroupRequest| matches!(request, GroupRequest::JoinGroup(join) if join.new_member == group.classics[3].id());
    let copy = group.sent.iter().find(is_first).expect("it has joined").clone();
    let token = group.world.send(copy);
    drop(group.world.answer(token));
    group.run(&Step::FailOver);
    group.settle();
}

/// The member goes on with what it has, and must not lose its place for a request that it did not send
/// again.
#[test]
fn a_late_copy_of_the_first_join_takes_nothing() {
    let mut group = Group::new();
    for number in [3, 2, 0, 1] {
        group.run(&Step::Join(number));
    }
    group.settle();
    let first = group.sent[0].clone();
    let token = group.world.send(first);
    drop(group.world.answer(token));
    group.settle();
    assert!(group.classics.iter().all(|classic| classic.run == 0), "a member lost its place");
}

#[test]
fn only_the_offsets_that_a_classic_group_may_read_cannot_be_deleted() {
    let config = GroupConfig { initial_rebalance_delay_ms: 0, ..GroupConfig::default() };
    for (kind, expected) in [
        ("consumer", Ok(vec![Err(ErrorCode::GroupNotEmpty), Ok(())])),
        ("connect", Err(ErrorCode::GroupNotEmpty)),
    ] {
        let topics = [topic(1, "a", 1), topic(2, "b", 1)];
        let mut world = World::new(config.clone(), topics.into_iter().collect());
        let (group, protocol_type) = (GROUP.to_owned(), kind.to_owned());
        let offsets = [partition(1, 0), partition(2, 0)].map(|partition| OffsetToCommit {
            partition,
            offset: 7,
            leader_epoch: None,
            metadata: String::new(),
        });
        let partitions = offsets.iter().map(|offset| offset.partition).collect();
        let commit = CommitOffsets {
            group: group.clone(),
            committer: Committer::NonMember,
            offsets: offsets.into(),
        };
        world.call(GroupRequest::CommitOffsets(commit)).unwrap();
        let join =
            JoinGroup { protocol_type, session_timeout_ms: 6_000, ..Classic::default().join() };
        world.call(GroupRequest::JoinGroup(join)).unwrap();
        let deleted = world.call(GroupRequest::DeleteOffsets(DeleteOffsets { group, partitions }));
        assert_eq!(deleted.map_err(|it| it.code), expected.map(GroupResponse::DeleteOffsets));
    }
}
