//! Streams groups: the handover of tasks, the fencing of offsets, and changes of the group's type. Every
//! change is also replayed.

use std::{collections::BTreeSet, fs, path::Path};

use proptest::prelude::*;
use tidemark_coordinator::{
    GroupConfig, Record, Topics,
    groups::{
        CommitOffsets, Committer, DeleteOffsets, GroupRequest, GroupResponse, JoinGroup,
        LeaveGroup, LeavingMember, OffsetToCommit,
        streams::{StreamsHeartbeat, StreamsOutcome},
    },
};
use tidemark_protocol::{
    ErrorCode, Failure,
    kafka::streams::{
        DescribedGroup, Endpoint, KeyValue, Subtopology, TaskIds, TaskOffset, TopicInfo, Topology,
        status,
    },
    messagepack,
};

use super::world::{World, cases, partition, topic};

const GROUP: &str = "app";
const TOKEN: u64 = u64::MAX;

/// The partitions of active tasks and of standby tasks.
type Tasks = (Vec<i32>, Vec<i32>);

/// A client. Its id begins with the letter of its process.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) beat: StreamsHeartbeat,
    pub(super) topology: Topology,
    told: Tasks,
    running: Tasks,
}

impl Member {
    pub(super) fn new(id: &str) -> Self {
        let mut beat = StreamsHeartbeat::default();
        (beat.request.group_id, beat.request.member_id) = (GROUP.to_owned(), id.to_owned());
        beat.request.process_id = Some(id[..1].to_owned());
        beat.settings.assignment_interval_ms = Some(0);
        let mut one = Subtopology::default();
        (one.id, one.source_topics) = ("0".to_owned(), vec!["orders".to_owned()]);
        one.state_changelog_topics = vec![TopicInfo::new("changelog")];
        let mut topology = Topology::default();
        topology.subtopologies = vec![one];
        Self { beat, topology, told: Tasks::default(), running: Tasks::default() }
    }

    fn with_standby(id: &str) -> Self {
        let mut member = Self::new(id);
        member.beat.settings.standby_replicas = 1;
        member
    }

    /// Its group has the default assignment interval.
    fn batched(id: &str) -> Self {
        let mut member = Self::new(id);
        member.beat.settings.assignment_interval_ms = None;
        member
    }

    fn epoch(&self) -> i32 {
        self.beat.request.member_epoch
    }

    /// Reports the tasks that it runs, and remembers the response.
    pub(super) fn beat(&mut self, world: &mut World) -> Result<StreamsOutcome, Failure> {
        let ids = |partitions: &Vec<i32>| {
            let ids = (!partitions.is_empty()).then(|| TaskIds::new("0", partitions.clone()));
            Some(Vec::from_iter(ids))
        };
        let mut beat = self.beat.clone();
        beat.request.topology = (self.epoch() == 0).then(|| self.topology.clone());
        (beat.request.active_tasks, beat.request.standby_tasks) =
            (ids(&self.running.0), ids(&self.running.1));
        (beat.request.warmup_tasks, beat.request.rebalance_timeout_ms) = (Some(Vec::new()), 60_000);
        let outcome = send(world, &beat)?;
        let (request, response) = (&mut self.beat.request, &outcome.response);
        request.member_epoch = response.member_epoch;
        request.endpoint_information_epoch = response.endpoint_information_epoch;
        if let (Some(active), Some(standby)) = (&response.active_tasks, &response.standby_tasks) {
            let list = |ids: &[TaskIds]| ids.iter().flat_map(|it| it.partitions.clone()).collect();
            self.told = (list(active), list(standby));
        }
        Ok(outcome)
    }

    fn apply(&mut self) {
        self.running.clone_from(&self.told);
    }

    fn leave(&mut self, world: &mut World, epoch: i32) {
        (self.beat.request.member_epoch, self.running) = (epoch, Tasks::default());
        self.beat(world).unwrap();
        (self.beat.request.member_epoch, self.told) = (0, Tasks::default());
    }

    fn commit(&self, world: &mut World, epoch: i32, index: i32) -> Result<(), ErrorCode> {
        let member = self.beat.request.member_id.clone();
        let partition = partition(1, index.cast_unsigned());
        let offset =
            OffsetToCommit { partition, offset: 7, leader_epoch: None, metadata: String::new() };
        let committer = Committer::KafkaMember { member, epoch, instance: None };
        let commit = CommitOffsets { group: GROUP.to_owned(), committer, offsets: vec![offset] };
        match world.call(GroupRequest::CommitOffsets(commit)).map_err(|failure| failure.code)? {
            GroupResponse::CommitOffsets(outcomes) => outcomes[0],
            other => panic!("{other:?}"),
        }
    }
}

fn send(world: &mut World, beat: &StreamsHeartbeat) -> Result<StreamsOutcome, Failure> {
    let (decision, outcome) = world.coordinator.streams_heartbeat(world.now, TOKEN, beat);
    world.take(decision);
    world.answer(TOKEN).unwrap().map(|_| outcome.unwrap())
}

fn describe(world: &mut World) -> DescribedGroup {
    let (decision, described) = world.coordinator.describe_streams_group(world.now, TOKEN, GROUP);
    world.take(decision);
    world.answer(TOKEN).unwrap().unwrap();
    described.unwrap()
}

fn topics(partitions: u32) -> Topics {
    Topics::from_iter([topic(1, "orders", partitions), topic(2, "changelog", partitions)])
}

pub(super) fn world_with(topics: Topics) -> World {
    World::new(GroupConfig { initial_rebalance_delay_ms: 0, ..GroupConfig::default() }, topics)
}

/// Lets the members apply and report their assignments until nothing changes.
fn settle<'a>(world: &mut World, members: impl IntoIterator<Item = &'a mut Member>) {
    let mut members = Vec::from_iter(members);
    for _ in 0..6 {
        for member in &mut members {
            member.beat(world).unwrap();
            member.apply();
        }
    }
    assert_eq!(describe(world).group_state, "Stable");
}

fn classic_join() -> GroupRequest {
    GroupRequest::JoinGroup(JoinGroup {
        group: GROUP.to_owned(),
        new_member: "classic".to_owned(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![("stream".to_owned(), Vec::new())],
        ..JoinGroup::default()
    })
}

fn codes(outcome: &StreamsOutcome) -> Vec<i8> {
    outcome.response.status.iter().flatten().map(|status| status.code).collect()
}

#[test]
fn a_task_stays_with_a_member_that_may_be_about_to_start_it() {
    let (mut world, mut a, mut b) = (world_with(topics(2)), Member::new("a"), Member::new("b"));
    a.beat(&mut world).unwrap();
    b.beat(&mut world).unwrap();
    // The first member reports no tasks, because it is still starting both.
    a.beat(&mut world).unwrap();
    b.beat(&mut world).unwrap();
    assert_eq!((&a.told.0, &b.told.0), (&vec![0, 1], &vec![]));
    settle(&mut world, [&mut a, &mut b]);
    assert_eq!((a.running.0, b.running.0), (vec![0], vec![1]));
}

#[test]
fn a_member_that_never_reports_is_asked_to_and_then_removed() {
    let (mut world, mut a) = (world_with(topics(2)), Member::new("a"));
    a.beat(&mut world).unwrap();
    a.beat.request.rebalance_timeout_ms = -1;
    let mut codes = Vec::new();
    for _ in 0..40 {
        codes.push(send(&mut world, &a.beat).err().map(|failure| failure.code));
        world.wait(3_000);
    }
    assert_eq!(codes[..4], [None, None, Some(ErrorCode::CoordinatorLoading), None]);
    // Its session timeout and its rebalance timeout have passed.
    assert_eq!(codes.iter().position(|code| *code == Some(ErrorCode::UnknownMember)), Some(35));
}

#[test]
fn a_heartbeat_from_an_earlier_connection_releases_nothing() {
    let (mut world, mut a) = (world_with(topics(2)), Member::new("a"));
    let mut late = a.clone();
    a.beat.connected_ms = 5;
    settle(&mut world, [&mut a]);
    assert_eq!(late.beat(&mut world).unwrap_err().code, ErrorCode::NotCoordinator);
    world.fail_over(true);
    assert_eq!(late.beat(&mut world).unwrap_err().code, ErrorCode::CoordinatorLoading);
}

#[test]
fn an_earlier_epoch_commits_only_for_tasks_that_were_held_since() {
    let (mut world, mut a, mut b) = (world_with(topics(2)), Member::new("a"), Member::new("b"));
    settle(&mut world, [&mut a]);
    let first = a.epoch();
    settle(&mut world, [&mut a, &mut b]);
    b.leave(&mut world, -1);
    settle(&mut world, [&mut a]);
    world.fail_over(true);
    assert_eq!(a.commit(&mut world, first, 0), Ok(()));
    assert_eq!(a.commit(&mut world, first, 1), Err(ErrorCode::StaleMemberEpoch));
    assert_eq!(a.commit(&mut world, a.epoch(), 1), Ok(()));
    assert_eq!(a.commit(&mut world, a.epoch() + 1, 1), Err(ErrorCode::FencedMemberEpoch));
    assert_eq!(b.commit(&mut world, first + 1, 1), Err(ErrorCode::UnknownMember));
    let delete = DeleteOffsets { group: GROUP.to_owned(), partitions: vec![partition(1, 0)] };
    let refused = GroupResponse::DeleteOffsets(vec![Err(ErrorCode::GroupNotEmpty)]);
    assert_eq!(world.call(GroupRequest::DeleteOffsets(delete)), Ok(refused));
}

#[test]
fn a_standby_becomes_active_in_place_and_every_member_learns_the_endpoints() {
    let mut world = world_with(topics(2));
    let (mut a, mut b) = (Member::with_standby("a"), Member::with_standby("b"));
    b.beat.request.user_endpoint = Some(Endpoint::default());
    settle(&mut world, [&mut a, &mut b]);
    assert_eq!((&a.running, &b.running), (&(vec![0], vec![1]), &(vec![1], vec![0])));
    assert_eq!(a.beat(&mut world).unwrap().response.partitions_by_user_endpoint, None);
    world.fail_over(false);
    let endpoints = a.beat(&mut world).unwrap().response.partitions_by_user_endpoint.unwrap();
    let [one] = &endpoints[..] else { panic!("{endpoints:?}") };
    assert_eq!(
        (&*one.active_partitions[0].topic, &one.active_partitions[0].partitions),
        ("orders", &vec![1])
    );
    assert_eq!(one.standby_partitions[0].partitions, [0]);
    b.leave(&mut world, -1);
    let endpoints = a.beat(&mut world).unwrap().response.partitions_by_user_endpoint;
    assert_eq!((a.told, endpoints), ((vec![0, 1], vec![]), Some(Vec::new())));
}

#[test]
fn a_group_waits_for_its_topics_and_for_more_members() {
    let (mut world, mut a) =
        (World::new(GroupConfig::default(), Topics::default()), Member::new("a"));
    assert_eq!(codes(&a.beat(&mut world).unwrap()), [status::MISSING_SOURCE_TOPICS]);
    assert_eq!(describe(&mut world).group_state, "NotReady");
    world.set_topics(Topics::from_iter([topic(1, "orders", 2)]));
    let missing = a.beat(&mut world).unwrap().missing_topics;
    assert_eq!((&*missing[0].name, missing[0].partitions), ("changelog", 2));
    world.set_topics(topics(2));
    assert_eq!(codes(&a.beat(&mut world).unwrap()), [status::ASSIGNMENT_DELAYED]);
    world.wait(1_000);
    settle(&mut world, [&mut a]);
    world.set_topics(Topics::from_iter([topic(1, "orders", 3), topic(2, "changelog", 2)]));
    assert_eq!(codes(&a.beat(&mut world).unwrap()), [status::INCORRECTLY_PARTITIONED_TOPICS]);
    assert_eq!(a.told, Tasks::default());
    world.set_topics(topics(3));
    settle(&mut world, [&mut a]);
    assert_eq!(a.running.0, [0, 1, 2]);
}

/// The number of target records with tasks since that position in the log.
fn targets_written(world: &World, from: usize) -> usize {
    let is_target = |record: &Record| record.key.windows(13).any(|it| it == b"StreamsTarget");
    let has_tasks = |record: &Record| record.value.as_ref().is_some_and(|it| it.len() > 4);
    world.log[from..].iter().filter(|(_, record)| is_target(record) && has_tasks(record)).count()
}

#[test]
fn changes_of_members_within_an_interval_share_one_assignment() {
    let mut world = world_with(topics(20));
    let mut members: Vec<_> = (0..20).map(|it| Member::batched(&format!("a{it}"))).collect();
    members[0].beat(&mut world).unwrap();
    assert_eq!(members[0].told.0.len(), 20);
    let from = world.log.len();
    for member in &mut members[1..] {
        assert_eq!(member.beat(&mut world).unwrap().response.heartbeat_interval_ms, 200);
    }
    members[1].beat.request.process_id = Some("other".to_owned());
    members[1].beat(&mut world).unwrap();
    world.set_topics(topics(20));
    world.wait(999);
    assert_eq!(
        (targets_written(&world, from), &*describe(&mut world).group_state),
        (0, "Assigning")
    );
    world.wait(1);
    settle(&mut world, &mut members);
    assert_eq!(targets_written(&world, from), 20);

    let from = world.log.len();
    for member in &mut members[1..] {
        member.leave(&mut world, -1);
    }
    members[0].beat(&mut world).unwrap();
    assert_eq!(
        (targets_written(&world, from), &*describe(&mut world).group_state),
        (0, "Assigning")
    );
    world.wait(1_000);
    settle(&mut world, &mut members[..1]);
    assert_eq!((targets_written(&world, from), members[0].running.0.len()), (1, 20));
}

#[test]
fn a_pending_assignment_survives_a_failover() {
    let mut world = world_with(topics(2));
    let (mut a, mut b) = (Member::batched("a"), Member::batched("b"));
    settle(&mut world, [&mut a]);
    b.beat(&mut world).unwrap();
    b.beat(&mut world).unwrap();
    assert_eq!(describe(&mut world).group_state, "Assigning");
    world.fail_over(true);
    settle(&mut world, [&mut a, &mut b]);
    assert_eq!((a.running.0, b.running.0), (vec![0], vec![1]));
}

#[test]
fn a_member_that_returns_before_the_next_assignment_has_a_new_epoch() {
    let mut world = world_with(topics(2));
    let (mut a, mut b) = (Member::batched("a"), Member::batched("b"));
    settle(&mut world, [&mut a]);
    let first = a.epoch();
    b.beat(&mut world).unwrap();
    a.leave(&mut world, -1);
    a.beat(&mut world).unwrap();
    assert_eq!(a.commit(&mut world, first, 0), Err(ErrorCode::StaleMemberEpoch));
}

#[test]
fn a_large_group_limits_its_assignments_and_endpoint_lists_whatever_it_sets() {
    let (mut world, mut a, mut b) = (world_with(topics(1_500)), Member::new("a"), Member::new("b"));
    a.beat.request.user_endpoint = Some(Endpoint::default());
    a.beat(&mut world).unwrap();
    assert_eq!(b.beat(&mut world).unwrap().response.partitions_by_user_endpoint, None);
    assert_eq!(describe(&mut world).group_state, "Assigning");
    world.wait(30);
    settle(&mut world, [&mut a, &mut b]);
    assert_ne!(b.beat.request.endpoint_information_epoch, 0);
}

#[test]
fn a_missing_source_topic_does_not_shorten_the_interval() {
    let (mut world, mut a) = (world_with(topics(2)), Member::new("a"));
    settle(&mut world, [&mut a]);
    world.set_topics(Topics::from_iter([topic(2, "changelog", 2)]));
    let outcome = a.beat(&mut world).unwrap();
    assert_eq!(codes(&outcome), [status::MISSING_SOURCE_TOPICS]);
    assert_eq!((a.told, outcome.response.heartbeat_interval_ms), (Tasks::default(), 3_000));
}

#[test]
fn a_member_with_an_older_topology_learns_no_topic_names() {
    let (mut world, mut a, mut b) = (world_with(topics(2)), Member::new("a"), Member::new("b"));
    let mut endpoint = Endpoint::default();
    endpoint.host = "h".repeat(253);
    (a.topology.epoch, a.beat.request.user_endpoint) = (1, Some(endpoint));
    settle(&mut world, [&mut a]);
    for topics in [topics(2), Topics::from_iter([topic(1, "orders", 2)])] {
        world.set_topics(topics);
        let outcome = b.beat(&mut world).unwrap();
        let text = format!("{outcome:?}");
        assert!(!text.contains("orders") && !text.contains("changelog"), "{text}");
        assert_eq!(codes(&outcome), [status::STALE_TOPOLOGY]);
    }
}

#[test]
fn a_shutdown_survives_a_failover_and_ends_when_no_member_runs() {
    let (mut world, mut a, mut b) = (world_with(topics(2)), Member::new("a"), Member::new("b"));
    b.beat.request.instance_id = Some("instance".to_owned());
    settle(&mut world, [&mut a, &mut b]);
    a.beat.request.shutdown_application = true;
    a.leave(&mut world, -1);
    world.fail_over(true);
    assert_eq!(codes(&b.beat(&mut world).unwrap()), [status::SHUTDOWN_APPLICATION]);
    let mut restarted = Member::new("b2");
    restarted.beat.request.instance_id = Some("instance".to_owned());
    assert_eq!(restarted.beat(&mut world).unwrap_err().code, ErrorCode::UnreleasedInstance);
    b.leave(&mut world, -2);
    let epoch = describe(&mut world).group_epoch;
    assert_eq!(codes(&restarted.beat(&mut world).unwrap()), []);
    assert_eq!((restarted.epoch(), restarted.told.0), (epoch, vec![0, 1]));
}

#[test]
fn only_an_empty_group_changes_its_topology_or_its_type_and_it_keeps_its_offsets() {
    let (mut world, mut a, mut b) = (world_with(topics(2)), Member::new("a"), Member::new("b"));
    settle(&mut world, [&mut a]);
    a.commit(&mut world, a.epoch(), 0).unwrap();
    b.topology.subtopologies[0].state_changelog_topics.clear();
    assert_eq!(b.beat(&mut world).unwrap_err().code, ErrorCode::InvalidRequest);
    assert_eq!(world.call(classic_join()).unwrap_err().code, ErrorCode::GroupProtocolMismatch);
    a.leave(&mut world, -1);
    settle(&mut world, [&mut b]);
    let epoch = b.epoch();
    b.leave(&mut world, -1);

    world.send(classic_join());
    assert_eq!(a.beat(&mut world).unwrap_err().code, ErrorCode::GroupProtocolMismatch);
    let members = vec![LeavingMember { member: "classic".to_owned(), instance: None }];
    world.call(GroupRequest::LeaveGroup(LeaveGroup { group: GROUP.to_owned(), members })).unwrap();
    settle(&mut world, [&mut a]);
    assert!(a.epoch() > epoch);
    assert_eq!(world.coordinator.state().group(GROUP).unwrap().offsets.len(), 1);
    world.wait(45_000);
    world.call(GroupRequest::DeleteGroup { group: GROUP.to_owned() }).unwrap();
    assert_eq!(world.coordinator.take_memory_use().bytes, 0);
}

#[test]
fn a_new_group_needs_memory_for_its_tasks() {
    let mut world = world_with(topics(10_000));
    world.coordinator.limit_memory(1 << 20);
    assert_eq!(Member::new("a").beat(&mut world).unwrap_err().code, ErrorCode::GroupFull);
    world.coordinator.limit_memory(4 << 20);
    Member::new("a").beat(&mut world).unwrap();
    assert!(world.coordinator.take_memory_use().bytes > 2 << 20);
}

/// `streams-group-4.records` has a log with every kind of record, from the build that introduced them.
#[test]
fn the_records_of_the_fixture_load() {
    let mut world = world_with(topics(2));
    let (mut a, mut b) = (Member::with_standby("a"), Member::with_standby("b"));
    let request = &mut a.beat.request;
    (request.instance_id, request.rack_id) = (Some("i".to_owned()), Some("r".to_owned()));
    (request.user_endpoint, request.shutdown_application) = (Some(Endpoint::default()), true);
    request.client_tags = Some(vec![KeyValue::new("zone", "a")]);
    request.task_offsets = Some(vec![TaskOffset::new("0", 0, 42)]);
    settle(&mut world, [&mut a, &mut b]);
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/streams-group-4.records");
    if std::env::var_os("UPDATE_DOCS").is_some() && !path.exists() {
        let records: Vec<_> = world.log.iter().map(|(_, it)| (&it.key, &it.value)).collect();
        let mut bytes = Vec::new();
        messagepack::encode(&records, &mut bytes).unwrap();
        fs::write(&path, bytes).unwrap();
    }
    let expected = describe(&mut world);
    let stored: Vec<_> = messagepack::decode(&fs::read(path).unwrap(), 1_000).unwrap();
    world.log = (0..).zip(stored.into_iter().map(|(key, value)| Record { key, value })).collect();
    world.end_offset = world.log.len() as u64;
    world.load();
    assert_eq!(describe(&mut world), expected);
    assert_eq!(codes(&b.beat(&mut world).unwrap()), [status::SHUTDOWN_APPLICATION]);
}

/// No task is active on two members, or in one process twice.
fn check_exclusive(members: &[Member]) {
    let (mut active, mut of_processes) = (BTreeSet::new(), BTreeSet::new());
    for Member { beat, told, running, .. } in members {
        let actives: BTreeSet<_> = told.0.iter().chain(&running.0).collect();
        let all: BTreeSet<_> = told.1.iter().chain(&running.1).chain(actives.clone()).collect();
        let process = &beat.request.process_id;
        assert!(actives.into_iter().all(|task| active.insert(task)), "{members:?}");
        assert!(all.into_iter().all(|task| of_processes.insert((process, task))), "{members:?}");
    }
}

proptest! {
    #![proptest_config(cases())]

    #[test]
    fn tasks_are_exclusive_at_all_times_and_end_up_assigned(
        steps in prop::collection::vec((0..5_usize, 0..13_u8), 0..120),
        interval_ms in prop::sample::select(vec![0, 100]),
    ) {
        let mut world = world_with(topics(5));
        let mut members = ["a1", "a2", "b1", "b2", "c"].map(Member::with_standby);
        for member in &mut members {
            member.beat.settings.assignment_interval_ms = Some(interval_ms);
        }
        for (index, step) in steps {
            let member = &mut members[index];
            match step {
                0 if member.epoch() > 0 => member.leave(&mut world, -1),
                1 => world.fail_over(index % 2 == 0),
                2..6 => member.apply(),
                6 => world.wait(100),
                _ => match member.beat(&mut world).map_err(|failure| failure.code) {
                    Ok(_) | Err(ErrorCode::CoordinatorLoading) => {}
                    Err(code) => panic!("{code:?}"),
                },
            }
            check_exclusive(&members);
        }
        for member in &mut members {
            // A new coordinator may refuse the first one.
            drop(member.beat(&mut world));
        }
        world.wait(100);
        settle(&mut world, &mut members);
        check_exclusive(&members);
        prop_assert!(members.iter().all(|member| member.running.0.len() == 1));
        prop_assert_eq!(members.iter().map(|member| member.running.1.len()).sum::<usize>(), 5);
    }
}
