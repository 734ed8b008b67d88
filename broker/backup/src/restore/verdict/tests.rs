//! Tests of the verdict, on the backup of the plan's tests.

use tidemark_bucket::backup::{Backup, Uncataloged};

use super::*;
use crate::restore::plan::{
    Choice,
    tests::{CUT_MS, LATEST, TOLERANCE_MS, at, backup, plan, topic},
};

const KEPT: TopicPartition = TopicPartition { topic_id: TopicId([1; 16]), partition: 0 };
const LATER: TopicPartition = TopicPartition { topic_id: TopicId([4; 16]), partition: 0 };

fn lack(plan: &Plan, id: TopicPartition, end: Offset, reach: Reach) -> Option<Lack> {
    let reach = Extent { id, end, reach, has_manifest: true }.reach(plan, plan.cut.as_ref(), None);
    of_reaches(plan, plan.choice.at_ms, [reach].into_iter())
}

#[test]
fn a_manifest_or_a_cut_has_to_show_that_a_partition_reaches_the_time() {
    let (near, far) = (CUT_MS + TOLERANCE_MS, CUT_MS + TOLERANCE_MS + 1_000);
    let (near_plan, far_plan) = (plan(backup(), at(near)), plan(backup(), at(far)));
    let behind = Some(Duration::from_secs(16));
    for id in [KEPT, LATER] {
        assert_eq!(lack(&near_plan, id, 5, Reach::Copied(1)), None);
        assert_eq!(lack(&near_plan, id, 5, Reach::Before(1)), None);
        assert_eq!(lack(&near_plan, id, 5, Reach::Unknown), Some(Lack::Undated));
        assert_eq!(lack(&far_plan, id, 5, Reach::Copied(1)), Some(Lack::Uncopied(behind)));
        assert_eq!(lack(&far_plan, id, 5, Reach::Before(1)), Some(Lack::LeftOut(behind)));
        assert_eq!(lack(&far_plan, id, 5, Reach::Copied(near)), None);
    }
    // It ends before the cut's position.
    assert_eq!(lack(&near_plan, KEPT, 4, Reach::Copied(0)), Some(Lack::Uncopied(None)));
}

#[test]
fn a_later_cut_vouches_only_for_a_partition_that_leaves_out_nothing() {
    let plan = plan(backup(), at(CUT_MS - 1));
    assert_eq!(lack(&plan, KEPT, 5, Reach::Copied(1)), None);
    assert!(matches!(lack(&plan, KEPT, 5, Reach::Before(1)), Some(Lack::LeftOut(_))));
    assert!(matches!(lack(&plan, LATER, 5, Reach::Copied(1)), Some(Lack::Uncopied(_))));
}

#[test]
fn a_cut_does_not_vouch_for_a_topic_that_it_leaves_out() {
    let mut backup = backup();
    backup.cut.as_mut().unwrap().topics.insert(KEPT.topic_id.to_string(), Vec::new());
    let plan = plan(backup, LATEST);
    assert_eq!(lack(&plan, KEPT, 5, Reach::Copied(0)), Some(Lack::FirstUpload));
    assert_eq!(lack(&plan, KEPT, 5, Reach::Copied(1)), None);
    assert_eq!(lack(&plan, LATER, 0, Reach::Copied(0)), None);
}

#[test]
fn a_deleted_topic_is_whole_only_if_it_reaches_its_own_cut() {
    let (topic, cut) = (topic(1, "kept", "1"), backup().cut);
    assert_eq!(of_deleted(&topic, cut.as_ref(), &[5]), None);
    for (cut, ends) in [(None, &[5][..]), (cut.as_ref(), &[4]), (cut.as_ref(), &[5, 0])] {
        assert_eq!(of_deleted(&topic, cut, ends), Some(Lack::NotClosed));
    }
}

#[test]
fn records_without_a_catalog_are_a_shortfall_of_every_state_that_may_have_them() {
    let shortfalls = |is_missing, choice| {
        let uncataloged =
            vec![Uncataloged { topic: topic(9, "lost", "1"), is_missing, newest_ms: None }];
        of_cluster(&plan(Backup { uncataloged, ..backup() }, choice)).len()
    };
    let choices = [Choice { is_consistent: true, ..LATEST }, LATEST, at(CUT_MS)];
    assert_eq!(choices.map(|choice| shortfalls(true, choice)), [0, 1, 1]);
    assert_eq!(choices.map(|choice| shortfalls(false, choice)), [0, 0, 1]);
}

#[test]
fn a_backup_without_a_cut_is_incomplete() {
    assert_eq!(of_backup(&plan(backup(), LATEST)), []);
    assert_eq!(of_backup(&plan(Backup { cut: None, ..backup() }, LATEST)), [Shortfall::NoFirstCut]);
    assert_eq!(of_cluster(&plan(backup(), at(CUT_MS - 1))), [Shortfall::NoCutAtTime]);
}
