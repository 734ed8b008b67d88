//! Recovery of a single-voter quorum from power loss at every disk operation, bit rot, a full disk
//! and failed fsyncs.

mod corruption;

use std::path::{Path, PathBuf};

use tidemark_controller::{
    AccessChange, FeatureLevel, Image, LogEntry, ProposeError, Quorum, QuorumAction, QuorumConfig,
    QuorumError, QuorumEvent, RaftQuorum, Record, Topic,
};
use tidemark_protocol::{
    DirectoryId, TopicId,
    messages::{TopicSettings, VoterId},
};
use tidemark_storage::{
    Disk,
    testing::{Faults, SimDisk},
};

const DIR: &str = "/metadata";
const ME: VoterId = VoterId { node: 1, directory: DirectoryId([7; 16]) };

/// A quorum with the image of its committed entries.
struct Node {
    quorum: RaftQuorum<SimDisk>,
    image: Image,
}

/// Why a decision was not committed.
#[derive(Debug)]
enum Refused {
    Full,
    Failed,
}

impl Node {
    /// Opens a node, after starting its cluster if necessary, and makes it the leader.
    fn open(disk: &SimDisk) -> Result<Self, QuorumError> {
        let mut node = Self::open_idle(disk)?;
        node.step(QuorumEvent::Tick)?;
        assert!(node.quorum.status().is_leader, "a single voter leads at once");
        Ok(node)
    }

    fn open_idle(disk: &SimDisk) -> Result<Self, QuorumError> {
        let dir = Path::new(DIR);
        if !RaftQuorum::is_bootstrapped(disk, dir)? {
            RaftQuorum::bootstrap(disk.clone(), dir, ME, &[ME])?;
        }
        let (quorum, image) = RaftQuorum::open(disk.clone(), dir, ME, QuorumConfig::default())?;
        Ok(Self { quorum, image: image.raised_to_minimum() })
    }

    /// Handles an event and applies the committed entries; returns their number.
    fn step(&mut self, event: QuorumEvent) -> Result<usize, QuorumError> {
        let mut actions = Vec::new();
        self.quorum.step(1_000, event, &mut actions);
        let mut committed = 0;
        for action in actions {
            match action {
                QuorumAction::Committed(entry) => {
                    self.image.apply(entry.index, &entry.records).unwrap();
                    committed += 1;
                }
                QuorumAction::Failed { error } => return Err(error),
                QuorumAction::Role { .. } => {}
                other => panic!("unexpected for a single voter: {other:?}"),
            }
        }
        Ok(committed)
    }

    fn run(&mut self, decision: &[Record]) -> Result<(), Refused> {
        let id = match self.quorum.propose(&LogEntry::new(FeatureLevel::MINIMUM, decision.to_vec()))
        {
            Ok(id) => id,
            Err(ProposeError::Full) => return Err(Refused::Full),
            Err(ProposeError::Failed(_)) => return Err(Refused::Failed),
            Err(error) => panic!("{error}"),
        };
        assert_eq!(self.image.metadata_index(), id.index, "no other decision is pending");
        match self.step(QuorumEvent::Flush) {
            Ok(1) => Ok(()),
            Ok(committed) => panic!("{committed} entries committed"),
            Err(_) => Err(Refused::Failed),
        }
    }

    fn topics(&self) -> Vec<Topic> {
        topics(&self.image)
    }
}

/// The part of an image to compare: every start adds an entry without records.
fn topics(image: &Image) -> Vec<Topic> {
    image.topics().map(|topic| (**topic).clone()).collect()
}

fn id(number: u32, part: u32) -> TopicId {
    let mut id = [9; 16];
    id[..4].copy_from_slice(&number.to_be_bytes());
    id[4..8].copy_from_slice(&part.to_be_bytes());
    TopicId(id)
}

/// Creates topics of about a hundred bytes each.
fn create(number: u32, count: u32) -> Vec<Record> {
    let topic = |part| Record::TopicCreated {
        id: id(number, part),
        name: format!("topic-{number}-{part}-{}", "x".repeat(50)),
        settings: TopicSettings::new(),
        given: None,
    };
    (0..count).map(topic).collect()
}

fn delete(number: u32) -> Vec<Record> {
    vec![Record::TopicDeleted { topic_id: id(number, 0) }]
}

fn alter(number: u32, value: &str) -> Vec<Record> {
    let settings = TopicSettings::from([("retention_ms".to_owned(), value.to_owned())]);
    let topic_id = id(number, 0);
    vec![Record::TopicSettingsChanged { topic_id, settings, given: None }]
}

/// The workload: decisions, and whether a snapshot follows.
fn workload() -> Vec<(Vec<Record>, bool)> {
    vec![
        (create(1, 2), false),
        (create(2, 3), true),
        (alter(1, "86400000"), false),
        (delete(2), true),
        (create(3, 1), false),
        (alter(3, "3600000"), true),
        (create(4, 1), false),
    ]
}

/// The topics after each decision of the workload, beginning with none.
fn history() -> Vec<Vec<Topic>> {
    let mut image = Image::default();
    let mut history = vec![topics(&image)];
    for (decision, _) in workload() {
        image.apply(image.metadata_index(), &decision).unwrap();
        history.push(topics(&image));
    }
    history
}

/// Runs the workload until the disk stops it. Returns the number of acknowledged decisions.
fn run_workload(disk: &SimDisk) -> usize {
    let Ok(mut node) = Node::open(disk) else { return 0 };
    for (confirmed, (decision, snapshot)) in workload().into_iter().enumerate() {
        if node.run(&decision).is_err() {
            return confirmed;
        }
        if snapshot && node.quorum.snapshot(&node.image).is_err() {
            return confirmed + 1;
        }
    }
    workload().len()
}

/// Files below a directory with a given suffix.
fn files(disk: &SimDisk, dir: &str, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in disk.list(Path::new(dir)).unwrap() {
        let path = Path::new(dir).join(&entry.name);
        if entry.is_dir {
            found.extend(files(disk, path.to_str().unwrap(), suffix));
        } else if entry.name.ends_with(suffix) {
            found.push(path);
        }
    }
    found
}

/// A disk with the whole workload, closed.
fn finished() -> SimDisk {
    let disk = SimDisk::new(7);
    assert_eq!(run_workload(&disk), workload().len());
    disk.crash();
    disk
}

fn refusal(disk: &SimDisk) -> String {
    Node::open(disk).err().expect("opening should fail").to_string()
}

#[test]
fn committed_entries_survive_a_kill_and_a_power_loss() {
    for end in [SimDisk::crash, SimDisk::power_loss] {
        let disk = SimDisk::new(1);
        run_workload(&disk);
        end(&disk);
        let node = Node::open(&disk).unwrap();
        assert_eq!(Some(&node.topics()), history().last());
    }
}

#[test]
fn a_power_loss_at_any_operation_loses_no_acknowledged_decision() {
    let history = history();
    let whole = SimDisk::new(0);
    run_workload(&whole);
    for operation in 0..whole.operations() {
        for seed in 0..4 {
            let disk = SimDisk::new(seed);
            disk.stop_at(operation);
            let confirmed = run_workload(&disk);
            let at = disk.stopped();
            disk.power_loss();
            let mut node = Node::open(&disk)
                .unwrap_or_else(|error| panic!("stopped at {operation}, {at:?}: {error}"));
            let found = history.iter().position(|topics| *topics == node.topics());
            let found = found.unwrap_or_else(|| {
                panic!(
                    "{operation}, {at:?}: a decision was \
                                                        recovered in part"
                )
            });
            assert!(found >= confirmed && found <= confirmed + 1, "{operation}, {at:?}");
            // The node must still work.
            node.run(&create(9, 1)).unwrap();
            disk.power_loss();
            assert_eq!(Node::open(&disk).unwrap().topics(), node.topics(), "{operation}, {at:?}");
        }
    }
}

#[test]
fn recovered_entries_survive_a_power_loss_after_a_kill() {
    let whole = SimDisk::new(0);
    run_workload(&whole);
    for (operation, seed) in (0..whole.operations()).flat_map(|at| [(at, 1), (at, 2), (at, 3)]) {
        let disk = SimDisk::new(seed);
        disk.stop_at(operation);
        run_workload(&disk);
        let at = disk.stopped();
        // The process is killed with its last writes only in the page cache.
        disk.crash();
        let before = Node::open_idle(&disk).unwrap().topics();
        disk.power_loss();
        let found = Node::open_idle(&disk).unwrap().topics();
        assert_eq!(found, before, "{operation}, {at:?}");
    }
}

#[test]
fn a_flipped_bit_in_the_log_is_reported_or_harmless() {
    let disk = SimDisk::new(3);
    let mut node = Node::open(&disk).unwrap();
    for decision in [create(1, 2), create(2, 1), alter(1, "3600000"), delete(2)] {
        node.run(&decision).unwrap();
    }
    let (topics, size) = (node.topics(), node.quorum.size_bytes());
    disk.crash();
    let log = files(&disk, "/metadata/log", ".log").remove(0);
    for place in 0..size {
        let rotten = disk.fork(place);
        rotten.bit_rot(&log, place, u8::try_from(place % 8).unwrap());
        match Node::open(&rotten) {
            Err(error) => assert!(error.to_string().contains("entr"), "{error}"),
            Ok(node) => assert_eq!(node.topics(), topics, "byte {place}: silently lost"),
        }
    }
}

#[test]
fn one_damaged_page_of_the_vote_file_is_harmless_and_two_are_reported() {
    let disk = finished();
    let votes = &files(&disk, DIR, "vote")[0];
    for page in 0..5 {
        let rotten = disk.fork(page);
        rotten.bit_rot(votes, page * 4096 + 20, 3);
        let (before, after) = (Node::open_idle(&disk.fork(9)), Node::open_idle(&rotten));
        let (before, after) = (before.unwrap().quorum.status(), after.unwrap().quorum.status());
        assert_eq!(before.term, after.term);
        // Only the last page says that the last entry was committed; the next leader commits it
        // again.
        assert!(before.committed_index - after.committed_index <= u64::from(page == 4));
    }
    for page in 0..4 {
        disk.bit_rot(votes, page * 4096 + 20, 3);
    }
    assert!(refusal(&disk).contains("no copy of this node's last vote"), "{}", refusal(&disk));
}

#[test]
fn a_missing_vote_file_is_not_created_again() {
    let disk = finished();
    disk.unlink(&files(&disk, DIR, "vote")[0]).unwrap();
    let error = refusal(&disk);
    assert!(error.contains("the file `vote`"), "{error}");
}

#[test]
fn a_directory_cannot_be_opened_by_another_node() {
    let disk = finished();
    let other = VoterId { directory: DirectoryId([8; 16]), ..ME };
    let opened = RaftQuorum::open(disk.clone(), Path::new(DIR), other, QuorumConfig::default());
    let error = opened.expect_err("it belongs to another node").to_string();
    assert!(error.contains("belongs to node 1"), "{error}");
    let begun = RaftQuorum::bootstrap(disk.clone(), Path::new(DIR), ME, &[ME]);
    assert!(begun.err().unwrap().to_string().contains("already belongs to a cluster"));
}

#[test]
fn a_damaged_snapshot_is_replaced_by_an_older_one_and_the_log() {
    let disk = finished();
    let snapshots = files(&disk, DIR, ".snapshot");
    assert_eq!(snapshots.len(), 2, "two are kept");
    disk.bit_rot(&snapshots[1], 40, 3);
    let node = Node::open(&disk).unwrap();
    assert_eq!(Some(&node.topics()), history().last());
}

#[test]
fn a_gap_between_snapshot_and_log_is_reported() {
    let disk = finished();
    for snapshot in files(&disk, DIR, ".snapshot") {
        disk.bit_rot(&snapshot, 40, 3);
    }
    let error = refusal(&disk);
    assert!(error.contains("the log begins at") && error.contains(DIR), "{error}");
}

#[test]
fn a_log_that_ends_before_its_snapshot_is_reported() {
    let disk = finished();
    for file in files(&disk, "/metadata/log", "") {
        disk.unlink(&file).unwrap();
    }
    let error = refusal(&disk);
    assert!(error.contains("before the snapshot"), "{error}");
}

#[test]
fn a_log_that_ends_before_the_commit_index_is_reported() {
    let disk = SimDisk::new(4);
    let mut node = Node::open(&disk).unwrap();
    node.run(&create(1, 1)).unwrap();
    disk.crash();
    for file in files(&disk, "/metadata/log", ".log") {
        disk.unlink(&file).unwrap();
    }
    let error = refusal(&disk);
    assert!(error.contains("were committed"), "{error}");
}

#[test]
fn a_full_disk_refuses_decisions_until_there_is_space() {
    let disk = SimDisk::new(5);
    let mut node = Node::open(&disk).unwrap();
    node.run(&create(0, 1)).unwrap();
    disk.set_faults(Faults { capacity_bytes: Some(0), ..Faults::default() });
    let refused = (1..=u32::from(u8::MAX)).find(|number| {
        let before = node.topics();
        match node.run(&create(*number, 1_000)) {
            Ok(()) => false,
            Err(Refused::Full) => node.topics() == before,
            Err(Refused::Failed) => panic!("a full disk is not a failure"),
        }
    });
    let refused = refused.expect("the disk must become full");
    assert!(node.quorum.status().is_leader, "it still leads");
    disk.set_faults(Faults::default());
    node.run(&create(refused, 1_000)).unwrap();
    disk.power_loss();
    assert_eq!(Node::open(&disk).unwrap().topics(), node.topics());
}

/// Fills the disk completely: only space that is freed later can be used.
fn fill(disk: &SimDisk) {
    const PLENTY_BYTES: u64 = 1 << 40;
    disk.set_faults(Faults { capacity_bytes: Some(PLENTY_BYTES), ..Faults::default() });
    let used = PLENTY_BYTES - disk.space(Path::new(DIR)).unwrap().free_bytes;
    disk.set_faults(Faults { capacity_bytes: Some(used), ..Faults::default() });
}

#[test]
fn deletions_and_starts_succeed_on_a_full_disk() {
    let disk = SimDisk::new(7);
    let mut node = Node::open(&disk).unwrap();
    for number in 1..=200 {
        node.run(&create(number, 1)).unwrap();
    }
    fill(&disk);
    let refused = (201..300).find(|number| node.run(&create(*number, 1_000)).is_err());
    assert!(refused.is_some(), "a full disk refuses new topics");
    for number in 1..=200 {
        node.run(&delete(number)).unwrap();
    }
    disk.crash();
    Node::open(&disk).unwrap();

    disk.set_faults(Faults::default());
    Node::open(&disk).unwrap();
    let kept = disk.list(Path::new(DIR)).unwrap().into_iter().find(|entry| entry.name == "reserve");
    assert_eq!(kept.unwrap().bytes, 4 << 20, "the reserve is created again");
}

#[test]
fn a_node_can_start_on_a_full_disk_after_a_crash() {
    let disk = SimDisk::new(8);
    let mut node = Node::open(&disk).unwrap();
    for number in 1..=20 {
        node.run(&create(number, 1)).unwrap();
    }
    for number in 1..=20 {
        fill(&disk);
        disk.crash();
        node = Node::open(&disk).unwrap();
        node.run(&delete(number)).unwrap();
    }
    assert_eq!(node.image.topic_count(), 0);
}

#[test]
fn a_failed_flush_is_final_until_the_next_start() {
    let disk = SimDisk::new(6);
    let mut node = Node::open(&disk).unwrap();
    node.run(&create(1, 1)).unwrap();
    let kept = node.topics();
    disk.set_faults(Faults { failing_syncs: 1, ..Faults::default() });
    assert!(matches!(node.run(&create(2, 1)), Err(Refused::Failed)));
    assert!(matches!(node.run(&create(3, 1)), Err(Refused::Failed)), "the failure is final");
    for _ in 0..200 {
        assert_eq!(node.step(QuorumEvent::Tick).unwrap(), 0, "the failure is reported once");
        assert!(matches!(node.run(&create(3, 1)), Err(Refused::Failed)), "the failure is final");
    }
    assert_eq!(node.topics(), kept, "nothing is committed that may not be durable");
    let status = node.quorum.status();
    assert!(!status.is_leader && status.leader.is_none(), "others may lead by now");
    node.image.apply(node.image.metadata_index(), &create(2, 1)).unwrap();
    let attempted = node.topics();
    disk.power_loss();
    let found = Node::open(&disk).unwrap().topics();
    assert!(
        found == kept || found == attempted,
        "the last decision is kept completely or not at \
                                                  all"
    );
}

#[test]
fn a_node_that_cannot_store_its_vote_does_not_lead() {
    let disk = SimDisk::new(9);
    let mut node = Node::open_idle(&disk).unwrap();
    disk.set_faults(Faults { failing_syncs: 1, ..Faults::default() });
    let mut actions = Vec::new();
    for _ in 0..3 {
        node.quorum.step(1_000, QuorumEvent::Tick, &mut actions);
    }
    let leads =
        |action: &QuorumAction| matches!(action, QuorumAction::Role { is_leader: true, .. });
    assert!(matches!(actions.first(), Some(QuorumAction::Failed { .. })), "{actions:?}");
    assert!(!actions.iter().any(leads), "{actions:?}");
}

#[test]
fn a_single_voter_commits_only_durable_entries() {
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        let mut node = Node::open(&disk).unwrap();
        node.run(&create(1, 1)).unwrap();
        let topics = node.topics();
        disk.power_loss();
        assert_eq!(Node::open(&disk).unwrap().topics(), topics, "seed {seed}");
    }
}

#[test]
fn snapshots_limit_what_a_start_replays() {
    let disk = SimDisk::new(8);
    let mut node = Node::open(&disk).unwrap();
    let mut snapshots = 0;
    let throttled = "leader.replication.throttled.replicas".to_owned();
    let megabyte = TopicSettings::from([(throttled, "0:1,".repeat(1 << 18))]);
    for number in 1..20 {
        let mut decision = create(number, 1);
        if let Record::TopicCreated { given, .. } = &mut decision[0] {
            *given = Some(megabyte.clone());
        }
        node.run(&decision).unwrap();
        if node.quorum.wants_snapshot() {
            node.quorum.snapshot(&node.image).unwrap();
            assert!(!node.quorum.wants_snapshot());
            snapshots += 1;
        }
    }
    assert!(snapshots >= 3, "{snapshots}");
    let written = 19 << 20;
    assert!(node.quorum.size_bytes() < written, "the log was never trimmed");
    disk.crash();
    let reopened = Node::open(&disk).unwrap();
    assert_eq!(reopened.topics(), node.topics());
    assert!(!reopened.quorum.wants_snapshot(), "replayed more than a snapshot's worth");
}

#[test]
fn committed_entries_can_be_read_from_any_index_in_the_log() {
    let disk = SimDisk::new(2);
    run_workload(&disk);
    disk.crash();
    let node = Node::open(&disk).unwrap();
    let snapshot = node.quorum.latest_snapshot().unwrap();
    let mut image = Image::from_snapshot(&snapshot.bytes).unwrap();
    assert_eq!(image.metadata_index(), snapshot.index);
    let mut term = snapshot.term;
    loop {
        let entries =
            node.quorum.encoded_entries(image.metadata_index(), term, 1).expect("continues");
        let Some((entry, bytes)) = entries.first() else { break };
        assert_eq!(entries.len(), 1, "within the limit");
        image.apply(entry.index, &LogEntry::decode(bytes).unwrap().records).unwrap();
        term = entry.term;
    }
    assert_eq!(image, node.image);
    let end = node.image.metadata_index();
    assert_eq!(node.quorum.encoded_entries(0, 0, 1 << 20), None, "replaced by a snapshot");
    assert_eq!(node.quorum.encoded_entries(end + 1, term, 1 << 20), None, "beyond the end");
    assert_eq!(
        node.quorum.encoded_entries(end, term + 1, 1 << 20),
        None,
        "the term belongs to \
                                                                             another log"
    );
}

#[test]
fn a_cluster_has_its_first_records_from_its_first_moment_on() {
    let disk = SimDisk::new(1);
    let first = Record::AccessChanged { changes: vec![AccessChange::Enforce(true)] };
    RaftQuorum::bootstrap_with(disk.clone(), Path::new(DIR), ME, &[ME], &[first]).unwrap();
    assert!(Node::open_idle(&disk).unwrap().image.access().enforced, "before any election");
    let mut node = Node::open(&disk).unwrap();
    let throttled = Record::ReplicationThrottled { bytes_per_second: Some(1) };
    node.run(&[throttled]).unwrap();
    drop(node);
    let image = Node::open_idle(&disk).unwrap().image;
    assert_eq!((image.access().enforced, image.replication_throttle()), (true, Some(1)));
}
