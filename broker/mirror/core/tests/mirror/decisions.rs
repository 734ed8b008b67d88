//! Findings, the start of share groups, and the commands that grant missing rights.

use bytes::Bytes;
use tidemark_mirror_core::{
    Audit, Halt, PartitionCopy, Standing,
    kafka::Fetched,
    rights::{MissingRights, Right},
    shares::ShareState,
};
use tidemark_protocol::{batch::BatchHeader, findings::Findings};

use crate::batch;

fn resumed(end: u64, last: &Bytes) -> PartitionCopy {
    PartitionCopy::new(end, Some(BatchHeader::parse(last).unwrap()))
}

#[test]
fn a_new_leader_continues_the_check_of_keys_that_its_predecessor_has_reported() {
    let standing = Standing::new(Some(0), Some(1_000_000));
    let (first, later) = (batch(0, 1, "a"), batch(5, 1, "b"));
    let mut copy = resumed(1, &first);
    copy.fetched(1, Fetched::new(0, 6, [first, later.clone()].concat().into()), (0, 0), standing)
        .unwrap();
    let stored = Findings::default().after(copy.reconcile(Findings::default()).unwrap());
    assert_eq!(copy.reconcile(stored), None);

    let mut successor = resumed(6, &later);
    assert_eq!(successor.reconcile(stored), None);
    successor.fetched(1, Fetched::new(0, 6, later), (0, 0), standing).unwrap();
    assert_eq!(successor.audit(6), Some(Audit::PurgedKeys));
    successor.keys_checked(6);
    assert_eq!(stored.after(successor.reconcile(stored).unwrap()), Findings::default());
    assert!(!successor.is_suspect());
}

#[test]
fn a_copy_with_nothing_to_compare_has_a_finding_that_can_be_accepted() {
    let mut copy = PartitionCopy::new(6, None);
    let fetched = Fetched::new(0, 7, batch(6, 1, "g"));
    copy.fetched(1, fetched, (0, 0), Standing::new(Some(0), None)).unwrap();
    let stored = Findings::default().after(copy.reconcile(Findings::default()).unwrap());
    assert_eq!(stored.unverified_at, Some(5));
    assert_eq!((copy.reconcile(stored), copy.reconcile(stored.accepted())), (None, None));
}

#[test]
fn a_second_gap_does_not_hide_the_first() {
    let (mut copy, mut stored) = (PartitionCopy::new(10, None), Findings::default());
    for start in [20, 125] {
        let emptied = Fetched::new(start, start, Bytes::new());
        copy.fetched(1, emptied, (0, 0), Standing::new(Some(0), None)).unwrap();
        stored = stored.after(copy.reconcile(stored).unwrap());
    }
    assert_eq!((stored.missed, copy.reconcile(stored)), (Some((10, 125)), None));
}

#[test]
fn a_source_that_ends_at_the_last_copied_offset_has_diverged_unless_its_log_is_longer() {
    let (mut copy, standing) = (resumed(2, &batch(1, 1, "b")), Standing::new(None, None));
    let empty = || Fetched::new(0, 1, Bytes::new());
    assert_eq!(copy.fetched(1, empty(), (0, 0), standing), Ok(None));
    assert_eq!(copy.fetch_offset(1), 2);
    assert_eq!(copy.clone().out_of_range(1, 0, standing), Err(Halt::Diverged(2)));
    assert_eq!(copy.fetched(1, empty(), (0, 0), standing), Ok(None));
    assert_eq!((copy.fetch_offset(1), copy.is_verified_in(1)), (1, false));
}

/// Tries every set of finished jobs in a short log, with every start offset that Kafka may have stored.
#[test]
fn a_share_group_skips_no_job_and_repeats_none_without_a_doubt() {
    const END: u64 = 6;
    for finished in 0..1_u32 << END {
        let is_finished = |offset: &u64| finished >> offset & 1 == 1;
        let first_unfinished = (0..END).find(|it| !is_finished(it)).unwrap_or(END);
        let lag = END - u64::from(finished.count_ones());
        for start in (0..=first_unfinished).map(Some).chain([None]) {
            for lag in [start.and(Some(lag)), None] {
                let state = ShareState { start, lag };
                assert!((0..=END).all(|end| state.frontier(end) <= first_unfinished), "{state:?}");
                let repeated = (state.frontier(END)..END).filter(is_finished).count() as u64;
                let announced = state.doubt(0..END).map_or(Some(0), |it| it.finished);
                assert!(announced.is_none_or(|it| it == repeated), "{state:?}");
                assert!(lag != Some(0) || repeated == 0, "{state:?}");
            }
        }
    }
}

#[test]
fn a_command_quotes_the_names_of_the_source() {
    let mut rights = MissingRights::default();
    for group in ["a'; reboot #", "\x1b[2J"] {
        rights.add(Right::DescribeGroup, group);
    }
    rights.add(Right::DescribeCluster, "");
    let commands = rights.commands("k:9092", Some("mirror"));
    assert!(commands[0].ends_with(r"'User:mirror' --operation Describe --group='a'\''; reboot #'"));
    assert!(commands[1].ends_with("--operation Describe --cluster"), "{commands:?}");
}

#[test]
fn a_response_without_a_start_offset_never_lowers_copied_progress() {
    let silent = ShareState::default().or_copied(Some(99));
    assert_eq!(silent.frontier(105), 99);
    assert_eq!(silent.doubt(0..105).map(|it| (it.jobs, it.finished)), Some((99..105, None)));
    let rewound = ShareState { start: Some(7), lag: Some(98) };
    assert_eq!(rewound.or_copied(Some(99)).frontier(105), 7);
}
