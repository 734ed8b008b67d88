//! Elections that compare logs: after a crash of all replicas, with corrupt ones, and unclean.

use tidemark_controller::{
    AlterTopic, Command,
    election::{Choice, Comparison, ElectCompared},
};
use tidemark_protocol::{BrokerId, ErrorCode, Failure, Offset, messages::ReplicaLog};

use super::cluster::{Cluster, Restart, TOPIC, settings_of};

const MIN_ISR_2: (&str, &str) = ("min_insync_replicas", "2");

/// Three replicas with 40 records each, of which all have failed. Brokers 2 and 3 were last in sync.
fn failed_in_turn(settings: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::with_topic(3, settings);
    for id in [1, 2, 3] {
        cluster.fence(id);
        cluster.set_log(id, |log| (log.last_epoch, log.log_end_offset) = (Some(0), 40));
    }
    cluster
}

/// Like [`failed_in_turn`], but all three are candidates.
fn all_candidates() -> Cluster {
    failed_in_turn(&[("min_insync_replicas", "3")])
}

fn come_back(cluster: &mut Cluster, ids: &[BrokerId]) {
    for id in ids {
        cluster.restart(*id, Restart::Killed);
        cluster.unfence(*id);
    }
}

fn ends_at(end: Offset) -> impl FnOnce(&mut ReplicaLog) {
    move |log| log.log_end_offset = end
}

fn compared<T>(cluster: &Cluster, choose: impl FnOnce(&Comparison<'_>) -> T) -> T {
    choose(&Comparison::new(&cluster.image, cluster.id(), &cluster.reports()).unwrap())
}

fn why_offline(cluster: &Cluster) -> String {
    assert_eq!(cluster.partition().leader, None);
    compared(cluster, |it| it.clean().unwrap_err().message)
}

fn unclean(cluster: &Cluster) -> Result<Choice, Failure> {
    Comparison::new(&cluster.image, cluster.id(), &cluster.reports())?.unclean()
}

#[test]
fn whichever_disk_has_lost_records_and_in_any_order_of_return_a_complete_replica_leads() {
    for short in 1..=3 {
        for order in [[1, 2], [2, 1], [1, 3], [3, 1], [2, 3], [3, 2]] {
            let mut cluster = all_candidates();
            cluster.set_log(short, ends_at(12));
            come_back(&mut cluster, &order[..1]);
            assert!(why_offline(&cluster).contains("must be compared"));
            come_back(&mut cluster, &order[1..]);
            let leader = cluster.partition().leader.unwrap();
            assert!(leader != short && order.contains(&leader), "{leader} of {order:?}");
            assert!(!cluster.has_elected_uncleanly);
        }
    }
}

#[test]
fn a_higher_epoch_wins_over_a_longer_log() {
    let mut cluster = all_candidates();
    cluster.set_log(1, ends_at(50));
    cluster.set_log(2, |log| log.last_epoch = Some(1));
    come_back(&mut cluster, &[1, 2]);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [1, 3] last -");
}

#[test]
fn an_epoch_above_the_partitions_neither_wins_nor_deletes_records() {
    let mut cluster = all_candidates();
    cluster.elects = false;
    cluster.set_log(3, |log| (log.last_epoch, log.log_start_offset) = (Some(64), 16));
    come_back(&mut cluster, &[3]);
    assert!(unclean(&cluster).unwrap_err().message.contains("on broker 3 is above"));
    come_back(&mut cluster, &[1]);
    let missed = |it: &Comparison<'_>| it.clean().map(|won| (won.leader, it.missed_deletion(&won)));
    assert_eq!(compared(&cluster, missed), Ok((1, None)));
}

#[test]
fn metadata_that_is_older_than_two_logs_leaves_the_choice_to_an_operator() {
    let mut cluster =
        failed_in_turn(&[("min_insync_replicas", "3"), ("unclean_leader_election", "true")]);
    cluster.elects = false;
    for id in [2, 3] {
        cluster.set_log(id, |log| (log.last_epoch, log.log_end_offset) = (Some(9), 70));
    }
    come_back(&mut cluster, &[1, 2, 3]);
    let refusal = compared(&cluster, |it| it.automatic().unwrap_err());
    assert!(refusal.message.contains("on brokers 2, 3 is above"), "{refusal}");
    assert_eq!(compared(&cluster, |it| it.unclean_to(2)).unwrap().leader, 2);
}

/// Recovery leaves an empty log without a leader epoch.
#[test]
fn a_candidate_whose_records_have_all_been_deleted_wins_over_stale_logs() {
    // The stale log ends below the deleted records, or has diverged and is longer.
    for stale_end in [11, 70] {
        let mut cluster = failed_in_turn(&[("min_insync_replicas", "1"), ("durability", "memory")]);
        cluster.set_log(1, ends_at(stale_end));
        cluster.set_log(3, |log| {
            (log.log_start_offset, log.log_end_offset, log.last_epoch) = (56, 56, None);
        });
        come_back(&mut cluster, &[1, 3]);
        assert_eq!(cluster.partition().leader, Some(3), "beside a log that ends at {stale_end}");
    }
}

#[test]
fn a_replica_that_had_left_the_isr_is_no_second_candidate() {
    let mut cluster = failed_in_turn(&[MIN_ISR_2]);
    come_back(&mut cluster, &[1, 2]);
    let why = "broker 2 may have lost records, and its log must be compared with that of broker 3";
    assert_eq!(why_offline(&cluster), why);
    cluster.restart(3, Restart::Wiped);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [] last -", "the only candidate now");
}

#[test]
fn a_corrupt_candidate_leads_only_if_it_has_more_and_can_be_repaired() {
    for (corrupt, end, leader) in [
        ((12, 13), 45, 1),
        ((12, 13), 40, 2),
        ((41, 43), 45, 2),
        ((20, 45), 45, 2),
        ((45, 45), 45, 1),
    ] {
        let mut cluster = all_candidates();
        cluster.set_log(1, |log| (log.corrupt, log.log_end_offset) = (Some(corrupt), end));
        come_back(&mut cluster, &[1, 2]);
        assert_eq!(cluster.partition().leader, Some(leader), "{corrupt:?} of {end}");
    }
}

#[test]
fn two_corrupt_candidates_wait_for_the_third_unless_the_longer_has_its_end() {
    let mut cluster = all_candidates();
    cluster.set_log(1, |log| (log.corrupt, log.log_end_offset) = (Some((42, 45)), 45));
    cluster.set_log(2, |log| log.corrupt = Some((12, 13)));
    cluster.set_log(3, ends_at(45));
    come_back(&mut cluster, &[1, 2]);
    assert_eq!(why_offline(&cluster), "the newest records are corrupt or missing on brokers 1, 2");
    come_back(&mut cluster, &[3]);
    assert_eq!(cluster.partition().leader, Some(3));
}

#[test]
fn the_only_candidate_does_not_lead_with_a_log_that_it_knows_to_be_short() {
    let mut cluster = failed_in_turn(&[]);
    cluster.set_log(3, |log| (log.corrupt, log.log_end_offset) = (Some((0, 0)), 0));
    come_back(&mut cluster, &[1, 2, 3]);
    assert_eq!(why_offline(&cluster), "the newest records are corrupt or missing on broker 3");
    assert_eq!(unclean(&cluster).unwrap().leader, 1);
}

#[test]
fn no_candidate_leads_without_the_records_that_any_replica_knows_to_be_committed() {
    let mut cluster = failed_in_turn(&[MIN_ISR_2]);
    cluster.set_log(1, |log| log.committed_offset = 38);
    cluster.set_log(2, ends_at(30));
    cluster.set_log(3, ends_at(20));
    come_back(&mut cluster, &[1, 2, 3]);
    assert!(why_offline(&cluster).starts_with("records were committed up to offset 38"));
    assert_eq!(unclean(&cluster).unwrap().leader, 1);
}

#[test]
fn the_winner_applies_the_deletions_of_intact_candidates() {
    let mut cluster = all_candidates();
    cluster.elects = false;
    cluster.set_log(1, ends_at(41));
    cluster.set_log(2, |log| log.log_start_offset = 10);
    cluster.set_log(3, |log| (log.log_start_offset, log.corrupt) = (30, Some((30, 31))));
    come_back(&mut cluster, &[1, 2, 3]);
    let missed = |it: &Comparison<'_>| it.clean().map(|won| (won.leader, it.missed_deletion(&won)));
    assert_eq!(compared(&cluster, missed), Ok((1, Some(10))));
    cluster.set_log(1, |log| log.log_start_offset = 10);
    assert_eq!(compared(&cluster, missed), Ok((1, None)));
}

#[test]
fn reports_from_an_earlier_epoch_or_run_do_not_count() {
    let mut cluster = all_candidates();
    cluster.elects = false;
    come_back(&mut cluster, &[1, 2]);
    let changes: [fn(&mut ReplicaLog); 2] = [|it| it.leader_epoch -= 1, |it| it.broker_epoch -= 1];
    for make_stale in changes {
        let mut reports = cluster.reports();
        make_stale(reports[0].1.as_mut().unwrap());
        Comparison::new(&cluster.image, cluster.id(), &reports).unwrap().clean().unwrap_err();
    }
    let choice = compared(&cluster, |it| it.clean().unwrap());
    come_back(&mut cluster, &[choice.leader]);
    let late = cluster.image.decide_compared(&ElectCompared::new(vec![choice]));
    assert_eq!(late, Ok(Vec::new()), "its log may have changed with the restart");
}

#[test]
fn a_copy_from_an_earlier_clean_shutdown_is_not_trusted() {
    let mut cluster = failed_in_turn(&[MIN_ISR_2]);
    cluster.set_log(2, ends_at(12));
    cluster.restart(2, Restart::OlderCopy);
    cluster.unfence(2);
    assert_eq!(cluster.state(), "leader - isr [] elr [3] last 3");
}

#[test]
fn without_fsync_all_candidates_are_awaited_and_the_loss_is_recorded() {
    let mut cluster = failed_in_turn(&[("min_insync_replicas", "3"), ("durability", "memory")]);
    cluster.set_log(3, ends_at(12));
    come_back(&mut cluster, &[1, 3]);
    assert_eq!(cluster.state(), "leader - isr [] elr [2] last 3");
    come_back(&mut cluster, &[2]);
    assert_eq!(cluster.state(), "leader 1 isr [1] elr [] last -");
    assert!(cluster.has_elected_uncleanly);
}

#[test]
fn an_unclean_election_takes_the_most_complete_replica() {
    // Broker 1 is no candidate. With a higher epoch it may still lack committed records.
    for (last_epoch, end, leader) in [(0, 20, 2), (0, 50, 1), (1, 30, 2)] {
        let mut cluster = failed_in_turn(&[MIN_ISR_2]);
        cluster.set_log(1, |log| (log.last_epoch, log.log_end_offset) = (Some(last_epoch), end));
        come_back(&mut cluster, &[1, 2]);
        let choice = unclean(&cluster).unwrap();
        assert_eq!((choice.leader, choice.is_unclean), (leader, true));
    }
    let mut cluster = failed_in_turn(&[]);
    cluster.set_log(1, ends_at(20));
    come_back(&mut cluster, &[1, 2]);
    assert_eq!(unclean(&cluster).unwrap().leader, 2, "neither is a candidate");
    let one_report =
        Comparison::new(&cluster.image, cluster.id(), &cluster.reports()[..1]).unwrap();
    assert_eq!(one_report.unclean().unwrap_err().code, ErrorCode::NotReady, "2 may have more");
}

#[test]
fn an_unclean_election_is_skipped_if_a_replica_has_returned_since_the_comparison() {
    let mut cluster = failed_in_turn(&[]);
    cluster.set_log(1, ends_at(20));
    come_back(&mut cluster, &[1]);
    let outdated = unclean(&cluster).unwrap();
    assert!(outdated.applies_to(&cluster.image));
    come_back(&mut cluster, &[2]);
    assert_eq!(cluster.partition().partition_epoch, outdated.partition_epoch);
    assert!(!outdated.applies_to(&cluster.image));
    assert_eq!(unclean(&cluster).unwrap().leader, 2);
}

#[test]
fn a_leader_is_replaced_uncleanly_only_if_a_follower_refuses_to_truncate() {
    for (to, state) in
        [(1, "leader 1 isr [1, 2] elr [] last -"), (3, "leader 3 isr [3] elr [] last -")]
    {
        let mut cluster = Cluster::with_topic(3, &[MIN_ISR_2]);
        cluster.in_sync(&[1, 2]);
        compared(&cluster, |it| it.unclean_to(to)).unwrap_err();
        cluster.set_log(3, |log| log.refuses_truncation = true);
        cluster.elect(compared(&cluster, |it| it.unclean_to(to)).unwrap());
        assert_eq!((cluster.state(), cluster.partition().leader_epoch), (state.to_owned(), 1));
        assert!(cluster.has_elected_uncleanly);
    }
}

#[test]
fn durability_is_raised_only_after_the_crashed_replicas_are_compared() {
    let mut cluster = failed_in_turn(&[MIN_ISR_2, ("durability", "memory")]);
    let raise = Command::AlterTopic(AlterTopic {
        name: TOPIC.to_owned(),
        set: settings_of(&[("durability", "disk")]),
        unset: Vec::new(),
        validate_only: false,
        given: None,
    });
    cluster.refused(&raise, ErrorCode::InvalidConfig, "has no leader");
    cluster.set(&[("retention_ms", "1d")]);
    come_back(&mut cluster, &[1, 2, 3]);
    cluster.run(&raise);
}
