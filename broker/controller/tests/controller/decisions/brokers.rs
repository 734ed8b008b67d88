//! Brokers register, stop, fail and come back: the effect on the partitions that they led.

use tidemark_controller::{
    Answer, BrokerRun, Command, ElectLeaders, Election, Image, Record, SetDraining,
    UnregisterBroker, election::Comparison,
};
use tidemark_protocol::ErrorCode;

use super::cluster::{Cluster, Restart, create, register, settings_of};

#[test]
fn a_broker_registers_once_per_run_and_starts_fenced() {
    let mut cluster = Cluster::new(0);
    let index = cluster.image.metadata_index();
    let first = cluster.run(&register(1, 1));
    assert_eq!(first, Answer::BrokerRegistered { broker_epoch: index });
    assert!(cluster.image.broker(1).unwrap().fenced);
    cluster.unfence(1);
    let again = cluster.image.decide(&register(1, 1)).unwrap();
    assert_eq!(again, (Vec::new(), first), "the same run");
    let epoch = cluster.image.metadata_index();
    assert_eq!(cluster.run(&register(1, 2)), Answer::BrokerRegistered { broker_epoch: epoch });
    assert!(cluster.image.broker(1).unwrap().fenced);
}

#[test]
fn commands_of_an_earlier_run_are_refused() {
    let mut cluster = Cluster::with_topic(2, &[]);
    let old = cluster.broker_run(1);
    let alter = cluster.alter_command(&[1]);
    cluster.restart(1, Restart::Killed);
    for command in [
        Command::FenceBroker(old),
        Command::UnfenceBroker(old),
        Command::MakeReadOnly(old),
        Command::BeginControlledShutdown(old),
        Command::AlterPartitions(alter),
    ] {
        cluster.refused(&command, ErrorCode::StaleBrokerEpoch, "has restarted");
    }
    let cluster_down = BrokerRun { broker_id: 9, broker_epoch: 0 };
    cluster.refused(
        &Command::FenceBroker(cluster_down),
        ErrorCode::UnknownBroker,
        "brokers are [1, 2]",
    );
}

#[test]
fn when_the_leader_is_fenced_the_next_in_sync_replica_leads() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.fence(1);
    assert_eq!(cluster.state(), "leader 2 isr [2, 3] elr [] last -");
    assert_eq!((cluster.partition().leader_epoch, cluster.partition().partition_epoch), (1, 1));
    cluster.fence(3);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [] last -");
    assert_eq!(cluster.partition().leader_epoch, 1, "the same leader");
    cluster.unfence(1);
    assert_eq!(
        cluster.state(),
        "leader 2 isr [2] elr [] last -",
        "only the leader can add 1 to \
                                                                   the ISR"
    );
    let idle = cluster.image.decide(&Command::UnfenceBroker(cluster.broker_run(1))).unwrap();
    assert_eq!(idle, (Vec::new(), Answer::BrokerUnfenced));
}

#[test]
fn only_replicas_with_every_committed_record_are_eligible() {
    let mut cluster = Cluster::with_topic(3, &[("min_insync_replicas", "2")]);
    cluster.in_sync(&[1, 2]);
    assert_eq!(
        cluster.state(),
        "leader 1 isr [1, 2] elr [] last -",
        "records are committed \
                                                                      without 3"
    );
    cluster.fence(2);
    assert_eq!(cluster.state(), "leader 1 isr [1] elr [2] last -");
    cluster.fence(1);
    assert_eq!(cluster.state(), "leader - isr [] elr [1, 2] last 1");
    cluster.restart(3, Restart::Killed);
    cluster.unfence(3);
    assert_eq!(cluster.state(), "leader - isr [] elr [1, 2] last 1", "3 lacks records");
    cluster.unfence(2);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [1] last -");
    cluster.in_sync(&[2, 3]);
    assert_eq!(
        cluster.state(),
        "leader 2 isr [2, 3] elr [] last -",
        "records are committed \
                                                                      without 1"
    );
}

#[test]
fn an_unclean_restart_ends_a_brokers_eligibility_for_records_without_fsync() {
    let mut cluster =
        Cluster::with_topic(3, &[("min_insync_replicas", "2"), ("durability", "memory")]);
    cluster.in_sync(&[1, 2]);
    cluster.restart(1, Restart::Killed);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [] last -", "not fenced before");
    cluster.unfence(1);
    cluster.in_sync(&[1, 2]);
    cluster.fence(1);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [1] last -");
    cluster.restart(1, Restart::Killed);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [] last -", "fenced before");
    cluster.fence(2);
    cluster.unfence(1);
    assert_eq!(cluster.state(), "leader - isr [] elr [2] last 2", "1 waits for 2");
}

#[test]
fn a_clean_restart_keeps_a_broker_eligible() {
    let mut cluster = Cluster::with_topic(3, &[("min_insync_replicas", "2")]);
    cluster.in_sync(&[1, 2]);
    for id in [2, 1] {
        cluster.shut_down(id);
        cluster.fence(id);
    }
    assert_eq!(cluster.state(), "leader - isr [] elr [1, 2] last 1");
    cluster.restart(2, Restart::Clean);
    cluster.unfence(2);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [1] last -");
}

#[test]
fn the_only_replica_leads_again_however_it_stopped() {
    for restart in [Restart::Clean, Restart::Killed] {
        for is_fenced_before in [true, false] {
            let mut cluster = Cluster::with_topic(1, &[]);
            if is_fenced_before {
                cluster.fence(1);
                assert_eq!(cluster.state(), "leader - isr [] elr [1] last 1");
            }
            cluster.restart(1, restart);
            let elr = if restart == Restart::Clean { "[1]" } else { "[]" };
            assert_eq!(cluster.state(), format!("leader - isr [] elr {elr} last 1"));
            cluster.unfence(1);
            assert_eq!(cluster.state(), "leader 1 isr [1] elr [] last -");
            let partition = cluster.partition();
            assert_eq!((partition.leader_epoch, partition.partition_epoch >= 2), (2, true));
        }
    }
}

#[test]
fn a_broker_with_a_wiped_disk_is_not_eligible() {
    for is_fenced_before in [true, false] {
        let mut cluster = Cluster::with_topic(2, &[]);
        cluster.in_sync(&[1]);
        if is_fenced_before {
            cluster.fence(1);
        }
        cluster.restart(1, Restart::Wiped);
        assert_eq!(cluster.state(), "leader - isr [] elr [] last -");
        cluster.unfence(1);
        assert_eq!(cluster.state(), "leader - isr [] elr [] last -", "only an unclean election");
        cluster.restart(1, Restart::Killed);
        cluster.unfence(1);
        assert_eq!(cluster.state(), "leader - isr [] elr [] last -", "nor later");
    }
    let mut cluster = Cluster::with_topic(1, &[]);
    cluster.restart(1, Restart::Killed);
    cluster.restart(1, Restart::Wiped);
    assert_eq!(cluster.state(), "leader - isr [] elr [] last -", "nor as the last leader");
}

#[test]
fn the_last_leader_may_lead_again_after_an_unclean_restart() {
    let mut cluster = Cluster::with_topic(3, &[]);
    for id in [3, 2, 1] {
        cluster.fence(id);
    }
    for id in [1, 2, 3] {
        cluster.restart(id, Restart::Killed);
        assert_eq!(cluster.partition().last_known_leader, Some(1));
    }
    for id in [2, 3] {
        cluster.unfence(id);
        assert_eq!(cluster.state(), "leader - isr [] elr [1] last 1");
    }
    cluster.unfence(1);
    assert_eq!(cluster.state(), "leader 1 isr [1] elr [] last -");
}

#[test]
fn a_stopping_broker_hands_over_and_does_not_rejoin() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.shut_down(1);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [] last -");
    let failure = cluster.alter(&[1, 2]).unwrap_err();
    assert_eq!(failure.code, ErrorCode::IneligibleReplica);
    cluster.fence(1);
    cluster.unfence(1);
    assert!(cluster.image.broker(1).unwrap().fenced, "this run cannot be unfenced");
    cluster.shut_down(2);
    assert_eq!(cluster.state(), "leader - isr [] elr [2] last 2", "no other replica is eligible");
}

#[test]
fn a_read_only_broker_leads_only_what_no_other_broker_can() {
    let mut cluster = Cluster::with_topic(3, &[("min_insync_replicas", "2")]);
    cluster.make_read_only(1);
    assert_eq!(cluster.state(), "leader 2 isr [2, 3] elr [] last -");
    assert_eq!(cluster.alter(&[2, 3, 1]).unwrap_err().code, ErrorCode::IneligibleReplica);
    let idle = Command::MakeReadOnly(cluster.broker_run(1));
    assert_eq!(cluster.image.decide(&idle).unwrap(), (Vec::new(), Answer::BrokerMadeReadOnly));

    cluster.fence(3);
    let epoch = cluster.partition().leader_epoch;
    cluster.make_read_only(2);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [3] last -", "1 lacks records");
    assert_eq!(cluster.partition().leader_epoch, epoch, "consumers can continue");
    cluster.unfence(3);
    assert_eq!(cluster.state(), "leader 3 isr [3] elr [2] last -", "without another command");

    let mut alone = Cluster::with_topic(2, &[]);
    alone.in_sync(&[1]);
    alone.make_read_only(1);
    assert_eq!(alone.state(), "leader 1 isr [1] elr [] last -");
    let copied = alone.in_sync(&[1, 2]);
    assert_eq!((copied.leader, copied.isr), (Some(2), vec![2]), "as soon as it is in sync");

    alone.fence(2);
    alone.fence(1);
    alone.unfence(1);
    assert_eq!(alone.state(), "leader - isr [] elr [2] last 2", "1 was not in sync when 2 wrote");
    alone.restart(2, Restart::Killed);
    alone.unfence(2);
    assert_eq!(alone.state(), "leader 2 isr [2] elr [] last -", "it led last");
    alone.restart(1, Restart::Killed);
    assert!(!alone.image.broker(1).unwrap().read_only, "the disk may have been replaced");
}

/// Otherwise the last leader, which has every record, would have to copy from a failing disk.
#[test]
fn a_read_only_broker_does_not_replace_the_last_leader() {
    let mut cluster = Cluster::with_topic(2, &[("min_insync_replicas", "2")]);
    cluster.make_read_only(1);
    cluster.fence(2);
    assert_eq!(cluster.state(), "leader - isr [] elr [1, 2] last 2");
    cluster.restart(2, Restart::Killed);
    cluster.unfence(2);
    cluster.restart(1, Restart::Wiped);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [] last -");

    let mut gone = Cluster::with_topic(2, &[("min_insync_replicas", "2")]);
    gone.make_read_only(1);
    gone.restart(2, Restart::Wiped);
    assert_eq!(gone.state(), "leader 1 isr [1] elr [] last -", "2 has lost its data for good");
}

#[test]
fn an_unclean_election_replaces_a_read_only_leader() {
    let elect =
        Command::ElectLeaders(ElectLeaders { election: Election::Unclean, partitions: None });
    let mut by_hand = Cluster::with_topic(2, &[]);
    by_hand.in_sync(&[1]);
    by_hand.make_read_only(1);
    by_hand.run(&elect);
    assert_eq!(by_hand.state(), "leader 2 isr [2] elr [] last -");
    let mut by_setting = Cluster::with_topic(2, &[("unclean_leader_election", "true")]);
    by_setting.in_sync(&[1]);
    by_setting.make_read_only(1);
    assert_eq!(by_setting.state(), "leader 2 isr [2] elr [] last -");
    let mut later = Cluster::with_topic(2, &[]);
    later.in_sync(&[1]);
    later.make_read_only(1);
    later.set(&[("unclean_leader_election", "true")]);
    assert_eq!(later.state(), "leader 2 isr [2] elr [] last -");
}

#[test]
fn an_unclean_election_can_choose_a_read_only_broker() {
    let mut cluster = Cluster::with_topic(2, &[("min_insync_replicas", "2")]);
    cluster.make_read_only(1);
    cluster.fence(2);
    assert_eq!(cluster.state(), "leader - isr [] elr [1, 2] last 2");
    let comparison = Comparison::new(&cluster.image, cluster.id(), &cluster.reports()).unwrap();
    cluster.elect(comparison.unclean().unwrap());
    assert_eq!(cluster.state(), "leader 1 isr [1] elr [2] last -");
    cluster.unfence(2);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [1] last -", "it has every record, too");
}

#[test]
fn an_unclean_election_prefers_the_last_leader() {
    let mut cluster = Cluster::with_topic(3, &[("min_insync_replicas", "2")]);
    let elect =
        Command::ElectLeaders(ElectLeaders { election: Election::Unclean, partitions: None });
    cluster.fence(1);
    cluster.unfence(1);
    cluster.fence(3);
    cluster.restart(2, Restart::Killed);
    cluster.unfence(2);
    assert_eq!(cluster.state(), "leader - isr [] elr [2, 3] last 2");
    cluster.run(&elect);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [] last -", "not 1, which lacks records");
}

#[test]
fn an_unclean_election_needs_a_command_or_a_setting() {
    let lost = |settings: &[(&str, &str)]| {
        let mut cluster = Cluster::with_topic(2, settings);
        cluster.in_sync(&[1]);
        cluster.fence(1);
        cluster
    };
    let elect = |partitions| {
        Command::ElectLeaders(ElectLeaders { election: Election::Unclean, partitions })
    };
    let mut by_hand = lost(&[]);
    assert_eq!(by_hand.state(), "leader - isr [] elr [1] last 1");
    let id = by_hand.id();
    let Answer::LeadersElected(elected) = by_hand.run(&elect(Some(vec![id]))) else { panic!() };
    assert_eq!((elected.partitions, elected.remaining), (vec![(id, Ok(2))], 0));
    assert_eq!(by_hand.state(), "leader 2 isr [2] elr [] last -", "its log counts from now on");
    let idle = by_hand.image.decide(&elect(None)).unwrap();
    assert_eq!(idle.0, [], "only partitions without a leader");

    let by_setting = lost(&[("unclean_leader_election", "true")]);
    assert_eq!(by_setting.state(), "leader 2 isr [2] elr [] last -");

    let mut later = lost(&[]);
    later.set(&[("unclean_leader_election", "true")]);
    assert_eq!(later.state(), "leader 2 isr [2] elr [] last -");

    let mut cluster_down = lost(&[]);
    cluster_down.fence(2);
    let answer = cluster_down.run(&elect(Some(vec![cluster_down.id()])));
    let Answer::LeadersElected(elected) = answer else { panic!() };
    assert_eq!(elected.partitions[0].1.as_ref().unwrap_err().code, ErrorCode::IneligibleReplica);
    cluster_down.unfence(1);
    assert_eq!(cluster_down.state(), "leader 1 isr [1] elr [] last -");
}

#[test]
fn the_preferred_leader_is_elected_when_it_is_in_sync() {
    let mut cluster = Cluster::with_topic(2, &[]);
    cluster.fence(1);
    cluster.unfence(1);
    let id = cluster.id();
    let elect = |partitions| {
        Command::ElectLeaders(ElectLeaders { election: Election::Preferred, partitions })
    };
    let answer = cluster.run(&elect(Some(vec![id, id])));
    let Answer::LeadersElected(elected) = answer else { panic!() };
    let codes: Vec<_> =
        elected.partitions.iter().map(|(_, outcome)| outcome.as_ref().unwrap_err().code).collect();
    assert_eq!(codes, [ErrorCode::IneligibleReplica, ErrorCode::InvalidRequest]);
    assert_eq!(cluster.state(), "leader 2 isr [2] elr [] last -");
    cluster.in_sync(&[1, 2]);
    let Answer::LeadersElected(elected) = cluster.run(&elect(None)) else { panic!() };
    assert_eq!(elected.partitions, [(id, Ok(1))]);
    assert_eq!(cluster.state(), "leader 1 isr [1, 2] elr [] last -");
}

#[test]
fn leadership_can_be_transferred_to_an_in_sync_replica() {
    let mut cluster = Cluster::with_topic(3, &[]);
    cluster.in_sync(&[1, 3]);
    let id = cluster.id();
    let mut transfer = |to| {
        let (election, partitions) = (Election::Transfer { to }, Some(vec![id]));
        let answer = cluster.run(&Command::ElectLeaders(ElectLeaders { election, partitions }));
        let Answer::LeadersElected(mut elected) = answer else { panic!() };
        (elected.partitions.remove(0).1.map_err(|failure| failure.code), cluster.state())
    };
    let unchanged = "leader 1 isr [1, 3] elr [] last -".to_owned();
    assert_eq!(transfer(2), (Err(ErrorCode::IneligibleReplica), unchanged.clone()));
    assert_eq!(transfer(9), (Err(ErrorCode::IneligibleReplica), unchanged.clone()));
    assert_eq!(transfer(1), (Ok(1), unchanged));
    assert_eq!(transfer(3), (Ok(3), "leader 3 isr [1, 3] elr [] last -".to_owned()));
}

#[test]
fn a_broker_is_unregistered_when_it_is_stopped_and_empty() {
    let mut cluster = Cluster::new(2);
    let unregister =
        Command::UnregisterBroker(UnregisterBroker { broker_id: 2, is_repeated: false });
    cluster.refused(&unregister, ErrorCode::InvalidRequest, "alive");
    cluster.run(&Command::CreateTopic(create("orders", 1, 2)));
    cluster.fence(2);
    cluster.refused(&unregister, ErrorCode::InvalidRequest, "holds 1 replicas");
    cluster.run(&Command::DeleteTopic(tidemark_controller::DeleteTopic::by_name("orders")));
    cluster.run(&unregister);
    assert_eq!(cluster.image.broker(2), None);
    cluster.refused(&unregister, ErrorCode::UnknownBroker, "no broker 2");
    let mut repeated = unregister;
    repeated.mark_repeated();
    assert_eq!(cluster.run(&repeated), Answer::BrokerUnregistered, "the first attempt has done it");
}

#[test]
fn draining_outlives_the_process() {
    let mut cluster = Cluster::new(1);
    let set = |draining| Command::SetDraining(SetDraining { broker_id: 1, draining });
    cluster.run(&set(true));
    cluster.restart(1, Restart::Killed);
    assert!(cluster.image.broker(1).unwrap().draining);
    assert_eq!(cluster.image.decide(&set(true)).unwrap().0, []);
    cluster.run(&set(false));
    assert!(!cluster.image.broker(1).unwrap().draining);
}

#[test]
fn a_new_min_insync_replicas_takes_effect_at_once() {
    let mut cluster = Cluster::with_topic(3, &settings_pairs());
    cluster.in_sync(&[1, 2]);
    cluster.in_sync(&[1]);
    assert_eq!(cluster.state(), "leader 1 isr [1] elr [2] last -");
    let stale = Command::AlterPartitions(cluster.alter_command(&[1, 2]));
    cluster.set(&[("min_insync_replicas", "1")]);
    assert_eq!(cluster.state(), "leader 1 isr [1] elr [] last -", "1 can commit alone now");
    let Answer::PartitionsAltered(outcomes) = cluster.run(&stale) else { panic!() };
    let failure = outcomes[0].as_ref().unwrap_err();
    assert_eq!(failure.code, ErrorCode::InvalidUpdateVersion, "made under the old minimum");
    let epoch = cluster.partition().partition_epoch;
    cluster.set(&[("min_insync_replicas", "3")]);
    assert_eq!(cluster.partition().partition_epoch, epoch + 1);
    cluster.set(&[("retention_ms", "1h"), ("min_insync_replicas", "32")]);
    assert_eq!(
        cluster.partition().partition_epoch,
        epoch + 1,
        "the minimum is still three of \
                                                                three replicas"
    );
    assert_eq!(settings_of(&settings_pairs()).len(), 1);
}

fn settings_pairs() -> [(&'static str, &'static str); 1] {
    [("min_insync_replicas", "2")]
}

#[test]
fn producer_ids_are_never_allocated_twice() {
    let mut cluster = Cluster::new(2);
    let mut next = 0;
    for id in [1, 2, 1, 1] {
        let allocate = Command::AllocateProducerIds(cluster.broker_run(id));
        let Answer::ProducerIdsAllocated { first, end } = cluster.run(&allocate) else { panic!() };
        assert_eq!(first, next, "blocks are consecutive");
        assert!(end > first);
        next = end;
        let snapshot = cluster.image.to_snapshot();
        assert_eq!(Image::from_snapshot(&snapshot).unwrap(), cluster.image);
    }
    let stale = Command::AllocateProducerIds(cluster.broker_run(1));
    cluster.restart(1, Restart::Killed);
    cluster.refused(&stale, ErrorCode::StaleBrokerEpoch, "has restarted");
    // Allocating the same ids again means that the log does not belong to this image.
    let index = cluster.image.metadata_index();
    for wrong in [next, 1, u64::MAX] {
        let record = Record::ProducerIdsAllocated { next: wrong };
        assert!(cluster.image.clone().apply(index, &[record]).is_err(), "{wrong}");
    }
}
