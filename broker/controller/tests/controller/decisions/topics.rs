//! Topics and their settings, and records that contradict the image.

use tidemark_controller::{
    AddPartitions, AlterTopic, Answer, CLUSTER_PARTITIONS_MAX, Command, CreateTopic, DeleteTopic,
    Partition, PartitionChange, Record, SetDraining, TopicDurability,
};
use tidemark_protocol::{
    BrokerId, ErrorCode, TopicId, TopicPartition, limits::TOPIC_PARTITIONS_MAX,
};

use super::cluster::{Cluster, create, register, settings_of as settings};

#[test]
fn a_topic_is_created_with_its_partitions_in_one_decision() {
    let mut cluster = Cluster::new(1);
    let mut command = create("orders", 3, 1);
    command.settings = settings(&[("durability", "memory"), ("segment_bytes", "1MiB")]);
    let (records, _) = cluster.image.decide(&Command::CreateTopic(command.clone())).unwrap();
    assert_eq!(records.len(), 2);
    let answer = cluster.run(&Command::CreateTopic(command.clone()));
    let Answer::TopicCreated(response) = answer else { panic!("{answer:?}") };
    assert_eq!((response.id, response.partitions), (command.id, 3));
    assert_eq!(response.settings["segment_bytes"], "1048576");

    let topic = cluster.image.topic("orders").unwrap();
    assert_eq!(topic.config.durability, TopicDurability::Memory);
    assert_eq!((topic.partition_count(), topic.replication_factor()), (3, 1));
    assert_eq!(cluster.image.topic_by_id(command.id), Some(topic));
    assert_eq!((cluster.image.topic_count(), cluster.image.partition_count()), (1, 3));
    let partition =
        cluster.image.partition(TopicPartition { topic_id: command.id, partition: 2 }).unwrap();
    assert_eq!((partition.leader, partition.leader_epoch), (Some(1), 0));
    assert_eq!((&*partition.replicas, &*partition.isr), (&[1][..], &[1][..]));
}

#[test]
fn min_insync_replicas_defaults_to_a_majority_of_three_or_more() {
    for (replicas, min) in [(1, 1), (2, 1), (3, 2), (4, 3), (5, 3)] {
        let mut cluster = Cluster::new(5);
        cluster.run(&Command::CreateTopic(create("orders", 1, replicas)));
        let in_force =
            |cluster: &Cluster| cluster.image.topic("orders").unwrap().config.min_insync_replicas;
        assert_eq!(in_force(&cluster), min, "of {replicas}");
        let alter = |set: &[(&str, &str)], unset: &[&str]| {
            Command::AlterTopic(AlterTopic {
                name: "orders".to_owned(),
                set: settings(set),
                unset: unset.iter().map(ToString::to_string).collect(),
                validate_only: false,
                given: None,
            })
        };
        cluster.run(&alter(&[("min_insync_replicas", "1")], &[]));
        assert_eq!(in_force(&cluster), 1, "an explicit setting counts");
        cluster.run(&alter(&[], &["min_insync_replicas"]));
        assert_eq!(in_force(&cluster), min, "unset restores the default");
    }
    let mut cluster = Cluster::new(3);
    let settings = settings(&[("min_insync_replicas", "3")]);
    cluster.run(&Command::CreateTopic(CreateTopic { settings, ..create("orders", 1, 3) }));
    assert_eq!(cluster.image.topic("orders").unwrap().config.min_insync_replicas, 3);
}

#[test]
fn invalid_topics_are_refused_with_the_reason() {
    let mut cluster = Cluster::new(1);
    cluster.run(&Command::CreateTopic(create("orders", 1, 1)));
    let check = |command: CreateTopic, code, hint: &str| {
        cluster.refused(&Command::CreateTopic(command), code, hint);
    };
    let another = CreateTopic { id: TopicId([9; 16]), ..create("orders", 1, 1) };
    check(another, ErrorCode::TopicExists, "already exists");
    check(create("or/ders", 1, 1), ErrorCode::InvalidTopicName, "'/'");
    check(create("a", 0, 1), ErrorCode::InvalidPartitions, "1 to 100000");
    check(create("a", TOPIC_PARTITIONS_MAX + 1, 1), ErrorCode::InvalidPartitions, "1 to 100000");
    check(create("a", 1, 0), ErrorCode::InvalidPartitions, "1 to 32");
    check(create("a", 1, 2), ErrorCode::InvalidPartitions, "there is 1");
    let mut command = create("a", 1, 1);
    command.settings = settings(&[("retention", "7d")]);
    check(command, ErrorCode::InvalidConfig, "unknown topic setting \"retention\"");
    let same_id = CreateTopic { name: "b".to_owned(), ..create("orders", 1, 1) };
    check(same_id, ErrorCode::InvalidRequest, "reserved or in use");
    check(CreateTopic { id: TopicId::ZERO, ..create("a", 1, 1) }, ErrorCode::InvalidRequest, "id");
}

#[test]
fn the_number_of_partitions_in_the_cluster_is_limited() {
    let mut cluster = Cluster::new(1);
    for name in ["a", "b"] {
        let command = create(name, TOPIC_PARTITIONS_MAX, 1);
        cluster.run(&Command::CreateTopic(command));
    }
    assert_eq!(cluster.image.partition_count(), CLUSTER_PARTITIONS_MAX);
    let one_more = Command::CreateTopic(create("c", 1, 1));
    cluster.refused(&one_more, ErrorCode::InvalidPartitions, "room for 0");
    cluster.run(&Command::DeleteTopic(DeleteTopic::by_name("a")));
    cluster.run(&one_more);
}

#[test]
fn validate_only_changes_nothing() {
    let mut cluster = Cluster::new(1);
    let create_only = CreateTopic { validate_only: true, ..create("orders", 1, 1) };
    let (records, answer) = cluster.image.decide(&Command::CreateTopic(create_only)).unwrap();
    let Answer::TopicCreated(response) = answer else { panic!("{answer:?}") };
    assert_eq!((records.len(), response.id), (0, TopicId::ZERO));
    cluster.run(&Command::CreateTopic(create("orders", 1, 1)));
    for command in [
        Command::AlterTopic(AlterTopic {
            name: "orders".to_owned(),
            set: settings(&[("durability", "memory")]),
            unset: Vec::new(),
            validate_only: true,
            given: None,
        }),
        Command::AddPartitions(AddPartitions {
            name: "orders".to_owned(),
            partitions: 5,
            seed: 0,
            validate_only: true,
            replicas: Vec::new(),
        }),
    ] {
        assert_eq!(cluster.image.decide(&command).unwrap().0, [], "{command:?}");
    }
}

#[test]
fn a_topic_is_deleted_by_name_but_not_a_newer_one_of_that_name() {
    let mut cluster = Cluster::new(1);
    cluster.run(&Command::CreateTopic(create("orders", 2, 1)));
    let id = cluster.image.topic("orders").unwrap().id;
    let by_id =
        |name: &str, id| Command::DeleteTopic(DeleteTopic { id, ..DeleteTopic::by_name(name) });
    let unknown = ErrorCode::UnknownTopicOrPartition;
    cluster.refused(&by_id("order", None), unknown, "there is no topic \"order\".");
    // A controller does not know who asks, and which names that client may see.
    let suggested = |may_see| cluster.image.unknown_topic("order", |_| may_see).message;
    assert!(suggested(true).ends_with("Did you mean \"orders\"?"), "{}", suggested(true));
    assert!(!suggested(false).contains("orders"), "{}", suggested(false));
    cluster.refused(&by_id("orders", Some(TopicId([9; 16]))), unknown, "created again");
    cluster.run(&by_id("orders", Some(id)));
    assert_eq!((cluster.image.topic_count(), cluster.image.partition_count()), (0, 0));
    assert_eq!((cluster.image.topic("orders"), cluster.image.topic_by_id(id)), (None, None));
}

/// The leader of the quorum failed before it answered the first attempt.
#[test]
fn a_repeated_command_succeeds_without_another_effect() {
    let mut cluster = Cluster::new(1);
    let creation = Command::CreateTopic(create("orders", 2, 1));
    let created = cluster.run(&creation);
    assert_eq!(cluster.image.decide(&creation).unwrap(), (Vec::new(), created));

    let known = Some(cluster.image.topic("orders").unwrap().id);
    let mut deletion =
        Command::DeleteTopic(DeleteTopic { known, ..DeleteTopic::by_name("orders") });
    let deleted = cluster.run(&deletion);
    cluster.refused(&deletion, ErrorCode::UnknownTopicOrPartition, "orders");
    deletion.mark_repeated();
    assert_eq!(cluster.image.decide(&deletion).unwrap(), (Vec::new(), deleted.clone()));

    // A topic with the same name is created before the command is repeated.
    let successor = CreateTopic { id: TopicId([9; 16]), ..create("orders", 1, 1) };
    cluster.run(&Command::CreateTopic(successor));
    assert_eq!(cluster.image.decide(&deletion).unwrap(), (Vec::new(), deleted));
}

#[test]
fn settings_change_all_or_none() {
    let mut cluster = Cluster::new(1);
    let mut command = create("orders", 1, 1);
    command.settings = settings(&[("retention_ms", "1d"), ("durability", "memory")]);
    cluster.run(&Command::CreateTopic(command));
    let alter = |set: &[(&str, &str)], unset: &[&str]| {
        Command::AlterTopic(AlterTopic {
            name: "orders".to_owned(),
            set: settings(set),
            unset: unset.iter().map(ToString::to_string).collect(),
            validate_only: false,
            given: None,
        })
    };
    let invalid = ErrorCode::InvalidConfig;
    cluster.refused(
        &alter(&[("segment_ms", "1h"), ("retention_ms", "x")], &[]),
        invalid,
        "retention_ms",
    );
    cluster.refused(&alter(&[], &["durabilty"]), invalid, "Did you mean \"durability\"?");
    cluster.refused(
        &alter(&[("durability", "disk")], &["durability"]),
        invalid,
        "both set and unset",
    );

    let answer = cluster.run(&alter(&[("retention_ms", "2d")], &["durability"]));
    let Answer::TopicAltered(response) = answer else { panic!("{answer:?}") };
    assert_eq!(response.settings, settings(&[("retention_ms", "172800000")]));
    let topic = cluster.image.topic("orders").unwrap();
    assert_eq!(topic.config.durability, TopicDurability::Disk);
    assert_eq!(topic.config.retention_ms, Some(172_800_000));
    let again = cluster.image.decide(&alter(&[("retention_ms", "48h")], &["durability"])).unwrap();
    assert_eq!(again.0, [], "nothing to change, nothing to commit");
}

#[test]
fn partitions_can_be_added_but_not_removed() {
    let mut cluster = Cluster::new(2);
    cluster.run(&Command::CreateTopic(create("orders", 2, 2)));
    let add = |partitions| {
        let name = "orders".to_owned();
        Command::AddPartitions(AddPartitions {
            name,
            partitions,
            seed: 5,
            validate_only: false,
            replicas: Vec::new(),
        })
    };
    cluster.refused(&add(1), ErrorCode::InvalidPartitions, "cannot be reduced to 1");
    cluster.refused(&add(100_001), ErrorCode::InvalidPartitions, "1 to 100000");
    assert_eq!(cluster.image.decide(&add(2)).unwrap().0, []);
    cluster.run(&add(5));
    let topic = cluster.image.topic("orders").unwrap();
    assert_eq!((topic.partition_count(), cluster.image.partition_count()), (5, 5));
    assert!(topic.partitions.iter().all(|partition| partition.replicas.len() == 2));
}

#[test]
fn records_that_contradict_the_image_are_refused() {
    let mut cluster = Cluster::new(1);
    cluster.run(&Command::CreateTopic(create("orders", 1, 1)));
    let topic_id = cluster.image.topic("orders").unwrap().id;
    let next = cluster.image.metadata_index();
    let change = |alter: &dyn Fn(&mut Partition)| {
        let mut state = cluster.image.topic("orders").unwrap().partitions[0].as_ref().clone();
        state.partition_epoch += 1;
        alter(&mut state);
        let changes = vec![PartitionChange { partition: 0, state, is_unclean: false }];
        Record::PartitionsChanged { topic_id, changes }
    };
    let deleted = Record::TopicDeleted { topic_id: TopicId([9; 16]) };
    let added = |first_partition, replicas: Vec<Vec<BrokerId>>| Record::PartitionsAdded {
        topic_id,
        first_partition,
        replicas,
    };
    let broker = |broker_id, broker_epoch| Record::BrokerChanged {
        broker_id,
        broker_epoch,
        fenced: false,
        in_controlled_shutdown: false,
        draining: false,
        read_only: false,
        supports_access: true,
    };
    for (index, record, problem) in [
        (next + 1, deleted.clone(), "expected entry"),
        (next, deleted, "does not exist"),
        (next, change(&|state| state.partition_epoch = 0), "out of order"),
        (next, change(&|state| state.partition_epoch = 2), "out of order"),
        (next, change(&|state| state.leader_epoch = 2), "does not follow"),
        (next, change(&|state| state.isr = vec![2]), "not among its replicas"),
        (next, change(&|state| state.isr = vec![1, 1]), "two replicas"),
        (next, change(&|state| state.leader = None), "same leader epoch"),
        (next, change(&|state| state.isr.clear()), "not among its replicas"),
        (next, change(&|state| state.elr = vec![1]), "overlaps its ISR"),
        (next, change(&|state| state.elr = vec![2]), "names other brokers"),
        (next, change(&|state| state.last_known_leader = Some(1)), "superfluous"),
        (next, change(&|state| state.adding = vec![2]), "inconsistent reassignment"),
        (next, change(&|state| state.removing = vec![1]), "inconsistent reassignment"),
        (next, added(0, vec![vec![1]]), "out of order"),
        (next, added(1, vec![vec![]]), "no replicas"),
        (next, added(1, vec![vec![1, 1]]), "two replicas"),
        (next, broker(1, 99), "earlier registration"),
        (next, broker(9, 0), "not registered"),
        (next, Record::BrokerUnregistered { broker_id: 9 }, "not registered"),
    ] {
        let error = cluster.image.clone().apply(index, &[record]).expect_err(problem).to_string();
        assert!(error.contains(problem), "{error:?} lacks {problem:?}");
    }
}

#[test]
fn an_entry_without_records_counts() {
    let mut cluster = Cluster::new(1);
    let index = cluster.image.metadata_index();
    cluster.image.apply(index, &[]).unwrap();
    assert_eq!(cluster.image.metadata_index(), index + 1);
    cluster.run(&register(2, 1));
    assert_eq!(cluster.image.broker(2).unwrap().epoch, index + 1);
}

#[test]
fn a_new_topic_avoids_fenced_stopping_and_draining_brokers() {
    let mut cluster = Cluster::new(4);
    cluster.fence(1);
    cluster.shut_down(2);
    cluster.run(&Command::SetDraining(SetDraining { broker_id: 3, draining: true }));
    cluster.run(&Command::CreateTopic(create("orders", 1, 1)));
    assert_eq!(cluster.partition().replicas, [4]);
    let four = Command::CreateTopic(create("payments", 1, 4));
    cluster.refused(&four, ErrorCode::InvalidPartitions, "there are 3");
    cluster.fence(4);
    let one = Command::CreateTopic(create("payments", 1, 1));
    cluster.refused(&one, ErrorCode::NotReady, "no broker can take new replicas");
    for broker_id in [1, 2, 4] {
        cluster.run(&Command::SetDraining(SetDraining { broker_id, draining: true }));
    }
    cluster.refused(&one, ErrorCode::InvalidPartitions, "no broker can take new replicas");
}

#[test]
fn a_topic_gets_all_its_replicas_although_a_broker_is_fenced() {
    let mut cluster = Cluster::new(3);
    cluster.fence(1);
    cluster.run(&Command::CreateTopic(create("orders", 3, 3)));
    let name = "orders".to_owned();
    let add =
        AddPartitions { name, partitions: 6, seed: 5, validate_only: false, replicas: Vec::new() };
    cluster.run(&Command::AddPartitions(add));
    for partition in &cluster.image.topic("orders").unwrap().partitions {
        assert_eq!(partition.replicas.len(), 3);
        assert!(!partition.isr.contains(&1) && partition.isr.len() == 2, "{partition:?}");
        assert!(partition.leader.is_some_and(|leader| leader != 1), "{partition:?}");
        assert!(partition.elr.is_empty(), "two replicas can commit records: {partition:?}");
    }
    cluster.unfence(1);
    cluster.in_sync(&[1, 2, 3]);
}

/// As `kafka-topics --replica-assignment` and kminion ask for it.
#[test]
fn a_request_can_place_the_replicas() {
    let mut cluster = Cluster::new(3);
    cluster.fence(3);
    let placed = |replicas: &[&[BrokerId]], replication_factor| CreateTopic {
        replicas: replicas.iter().map(|ids| ids.to_vec()).collect(),
        ..create("orders", u32::try_from(replicas.len()).unwrap(), replication_factor)
    };
    let refused = |replicas: &[&[BrokerId]], hint: &str| {
        let command = Command::CreateTopic(placed(replicas, 2));
        let failure = cluster.image.decide(&command).expect_err(hint);
        assert!(failure.message.contains(hint), "{failure}");
    };
    refused(&[&[1, 2], &[1]], "partition 1 has 1 replicas");
    refused(&[&[1, 1]], "twice");
    refused(&[&[1, 9]], "no broker 9");
    refused(&[&[1, 2], &[]], "not 0");
    cluster.refused(&Command::CreateTopic(placed(&[&[3]], 1)), ErrorCode::InvalidPartitions, "[3]");

    cluster.run(&Command::CreateTopic(placed(&[&[2, 1], &[3, 2]], 2)));
    let add = |partitions, replicas: &[&[BrokerId]]| {
        Command::AddPartitions(AddPartitions {
            name: "orders".to_owned(),
            partitions,
            seed: 0,
            validate_only: false,
            replicas: replicas.iter().map(|ids| ids.to_vec()).collect(),
        })
    };
    cluster.refused(&add(4, &[&[1, 2]]), ErrorCode::InvalidPartitions, "2 new partitions");
    cluster.run(&add(3, &[&[1, 3]]));
    let topic = cluster.image.topic("orders").unwrap();
    let replicas: Vec<_> = topic.partitions.iter().map(|it| it.replicas.clone()).collect();
    assert_eq!(replicas, [[2, 1], [3, 2], [1, 3]]);
    let leaders: Vec<_> = topic.partitions.iter().map(|it| it.leader).collect();
    assert_eq!(leaders, [Some(2), Some(2), Some(1)], "broker 3 is away");
}
