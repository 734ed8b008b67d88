//! An image with helpers for cluster events.

use std::collections::BTreeMap;

use tidemark_controller::{
    AlterPartition, AlterPartitions, AlterTopic, Answer, BrokerRun, Command, CreateTopic, Image,
    IncarnationId, IsrMember, Partition, PartitionState, Record, RegisterBroker, Succession,
    election::{Choice, Comparison, ElectCompared, LogReport},
    moves::CompleteMoves,
};
use tidemark_protocol::{
    BrokerId, DirectoryId, ErrorCode, Failure, TopicId, TopicPartition,
    messages::{ReplicaLog, TopicSettings},
};

/// The topic that most tests use.
pub(crate) const TOPIC: &str = "orders";

pub(crate) struct Cluster {
    pub(crate) image: Image,
    runs: u8,
    /// The logs of [`TOPIC`], as far as they are not empty and clean.
    logs: BTreeMap<BrokerId, ReplicaLog>,
    /// Whether each command is followed by the comparison of logs that it calls for.
    pub(crate) elects: bool,
    pub(crate) has_elected_uncleanly: bool,
}

/// How a broker restarts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Restart {
    /// After a controlled shutdown.
    Clean,
    /// After it was killed.
    Killed,
    /// After it was killed, with an empty disk.
    Wiped,
    /// With a copy of its directory from before its last run.
    OlderCopy,
}

impl Cluster {
    /// `brokers` brokers, from 1 on, all alive.
    pub(crate) fn new(brokers: u32) -> Self {
        let mut cluster = Self {
            image: Image::default().raised_to_minimum(),
            runs: 0,
            logs: BTreeMap::new(),
            elects: true,
            has_elected_uncleanly: false,
        };
        for id in 1..=brokers {
            cluster.run(&register(id, 1));
            cluster.unfence(id);
        }
        cluster
    }

    /// With one partition on all brokers, led by the first. `min_insync_replicas` is 1 unless
    /// `settings` has another value.
    pub(crate) fn with_topic(brokers: u16, settings: &[(&str, &str)]) -> Self {
        let mut cluster = Self::new(brokers.into());
        let mut settings = settings_of(settings);
        settings.entry("min_insync_replicas".to_owned()).or_insert_with(|| "1".to_owned());
        let command = CreateTopic { settings, ..create(TOPIC, 1, brokers) };
        cluster.run(&Command::CreateTopic(command));
        cluster
    }

    /// Decides a command and applies its records. Moves that wait for a handover or a verification get it at once.
    pub(crate) fn try_run(&mut self, command: &Command) -> Result<Answer, Failure> {
        let (records, answer) = self.image.decide(command)?;
        self.image.apply(self.image.metadata_index(), &records).unwrap();
        for succession in handovers_of_moves(&self.image) {
            let (records, _) = self.image.decide(&hand_over(&self.image, succession)).unwrap();
            self.image.apply(self.image.metadata_index(), &records).unwrap();
        }
        let verified = verify_moves(&self.image);
        if !verified.is_empty() {
            self.image.apply(self.image.metadata_index(), &verified).unwrap();
        }
        if self.image.topic(TOPIC).is_some() {
            self.compare_logs();
        }
        Ok(answer)
    }

    fn compare_logs(&mut self) {
        let id = self.id();
        if self.elects
            && self.image.needs_comparison(id)
            && let Ok(choice) =
                Comparison::new(&self.image, id, &self.reports()).unwrap().automatic()
        {
            self.elect(choice);
        }
        for id in self.partition().isr.clone() {
            self.set_log(id, |log| log.is_clean = true);
        }
    }

    pub(crate) fn elect(&mut self, choice: Choice) {
        let records = self.image.decide_compared(&ElectCompared::new(vec![choice])).unwrap();
        self.image.apply(self.image.metadata_index(), &records).unwrap();
        self.has_elected_uncleanly |= choice.is_unclean;
    }

    /// What the replicas of [`TOPIC`] say about their logs.
    pub(crate) fn reports(&self) -> Vec<LogReport> {
        let report = |id: &BrokerId| {
            let mut log = self.log(*id);
            log.broker_epoch = self.broker_run(*id).broker_epoch;
            log.leader_epoch = self.partition().leader_epoch;
            (*id, Ok(log))
        };
        self.partition().replicas.iter().map(report).collect()
    }

    fn log(&self, id: BrokerId) -> ReplicaLog {
        let mut empty = ReplicaLog::default();
        empty.is_clean = true;
        self.logs.get(&id).copied().unwrap_or(empty)
    }

    pub(crate) fn set_log(&mut self, id: BrokerId, change: impl FnOnce(&mut ReplicaLog)) {
        let mut log = self.log(id);
        change(&mut log);
        self.logs.insert(id, log);
    }

    #[track_caller]
    pub(crate) fn run(&mut self, command: &Command) -> Answer {
        self.try_run(command).unwrap()
    }

    pub(crate) fn broker_run(&self, broker_id: BrokerId) -> BrokerRun {
        BrokerRun { broker_id, broker_epoch: self.image.broker(broker_id).unwrap().epoch }
    }

    pub(crate) fn fence(&mut self, id: BrokerId) {
        self.run(&Command::FenceBroker(self.broker_run(id)));
    }

    pub(crate) fn unfence(&mut self, id: BrokerId) {
        self.run(&Command::UnfenceBroker(self.broker_run(id)));
    }

    /// Reports that the broker's disk has failed.
    pub(crate) fn make_read_only(&mut self, id: BrokerId) {
        self.run(&Command::MakeReadOnly(self.broker_run(id)));
    }

    pub(crate) fn shut_down(&mut self, id: BrokerId) {
        self.run(&Command::BeginControlledShutdown(self.broker_run(id)));
    }

    /// Registers a new run of the broker, which starts fenced.
    pub(crate) fn restart(&mut self, id: BrokerId, restart: Restart) {
        self.runs += 1;
        let Command::RegisterBroker(mut command) = register(id, 100 + self.runs) else {
            unreachable!("`register` returns this command");
        };
        let known = self.image.broker(id).unwrap();
        command.directory = known.directory;
        match restart {
            Restart::Clean => command.previous_broker_epoch = Some(known.epoch),
            Restart::OlderCopy => command.previous_broker_epoch = Some(known.epoch - 1),
            Restart::Killed => {}
            Restart::Wiped => command.directory = DirectoryId([100 + self.runs; 16]),
        }
        self.set_log(id, |log| log.is_clean &= command.previous_broker_epoch.is_some());
        self.run(&Command::RegisterBroker(command));
    }

    /// The leader changes the in-sync set.
    pub(crate) fn alter(&mut self, isr: &[BrokerId]) -> Result<PartitionState, Failure> {
        let command = self.alter_command(isr);
        let Answer::PartitionsAltered(outcomes) =
            self.try_run(&Command::AlterPartitions(command))?
        else {
            panic!("another answer");
        };
        outcomes.into_iter().next().unwrap()
    }

    /// Like `alter`, but must succeed.
    #[track_caller]
    pub(crate) fn in_sync(&mut self, isr: &[BrokerId]) -> PartitionState {
        self.alter(isr).unwrap()
    }

    /// The command that a leader with current metadata would send.
    pub(crate) fn alter_command(&self, isr: &[BrokerId]) -> AlterPartitions {
        let partition = self.partition();
        let leader = partition.leader.unwrap();
        let member = |id: &BrokerId| IsrMember {
            id: *id,
            broker_epoch: self.image.broker(*id).map_or(0, |broker| broker.epoch),
        };
        AlterPartitions {
            broker_id: leader,
            broker_epoch: self.image.broker(leader).unwrap().epoch,
            changes: vec![AlterPartition {
                topic_id: self.id().topic_id,
                partition: 0,
                leader_epoch: partition.leader_epoch,
                partition_epoch: partition.partition_epoch,
                isr: isr.iter().map(member).collect(),
                successor: None,
            }],
        }
    }

    pub(crate) fn set(&mut self, pairs: &[(&str, &str)]) {
        self.run(&Command::AlterTopic(AlterTopic {
            name: TOPIC.to_owned(),
            set: settings_of(pairs),
            unset: Vec::new(),
            validate_only: false,
            given: None,
        }));
    }

    pub(crate) fn id(&self) -> TopicPartition {
        TopicPartition { topic_id: self.image.topic(TOPIC).unwrap().id, partition: 0 }
    }

    pub(crate) fn partition(&self) -> &Partition {
        &self.image.topic(TOPIC).unwrap().partitions[0]
    }

    /// Leader, in-sync and eligible replicas, and the last leader, as readable text.
    pub(crate) fn state(&self) -> String {
        let partition = self.partition();
        let text = |id: Option<BrokerId>| id.map_or("-".to_owned(), |id| id.to_string());
        format!(
            "leader {} isr {:?} elr {:?} last {}",
            text(partition.leader),
            partition.isr,
            partition.elr,
            text(partition.last_known_leader)
        )
    }

    #[track_caller]
    pub(crate) fn refused(&self, command: &Command, code: ErrorCode, hint: &str) {
        let failure = self.image.decide(command).expect_err("should be refused");
        assert_eq!(failure.code, code, "{failure}");
        assert!(failure.message.contains(hint), "{:?} lacks {hint:?}", failure.message);
    }
}

/// The command with which a leader hands over.
pub(crate) fn hand_over(image: &Image, succession: Succession) -> Command {
    let Succession { partition: id, successor } = succession;
    let partition = image.partition(id).unwrap();
    let member =
        |id: &BrokerId| IsrMember { id: *id, broker_epoch: image.broker(*id).unwrap().epoch };
    let leader = member(&partition.leader.unwrap());
    Command::AlterPartitions(AlterPartitions {
        broker_id: leader.id,
        broker_epoch: leader.broker_epoch,
        changes: vec![AlterPartition {
            topic_id: id.topic_id,
            partition: id.partition,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            isr: partition.isr.iter().map(member).collect(),
            successor: Some(successor),
        }],
    })
}

/// The handovers for which moves wait.
pub(crate) fn handovers_of_moves(image: &Image) -> Vec<Succession> {
    let due = |partition| {
        Some(Succession {
            partition,
            successor: image.partition(partition)?.successor_after_move()?,
        })
    };
    image.new_removals(&Image::default()).into_iter().filter_map(due).collect()
}

/// The records that complete all moves which wait only for the verification of their replicas.
pub(crate) fn verify_moves(image: &Image) -> Vec<Record> {
    let reducing = image.new_removals(&Image::default()).into_iter();
    let verified = reducing.filter_map(|id| image.reduction(id)).collect();
    image.decide_verified(&CompleteMoves::new(verified)).unwrap()
}

pub(crate) fn register(broker_id: BrokerId, run: u8) -> Command {
    Command::RegisterBroker(RegisterBroker {
        broker_id,
        incarnation: IncarnationId([run; 16]),
        directory: DirectoryId([u8::try_from(broker_id).unwrap(); 16]),
        host: format!("broker-{broker_id}"),
        port: 9092,
        rack: None,
        previous_broker_epoch: None,
        supports_access: true,
    })
}

pub(crate) fn create(name: &str, partitions: u32, replication_factor: u16) -> CreateTopic {
    // Every name gets a different id.
    let mut id = [1; 16];
    for (place, byte) in name.bytes().take(16).enumerate() {
        id[place] ^= byte;
    }
    CreateTopic {
        name: name.to_owned(),
        id: TopicId(id),
        partitions,
        replication_factor,
        settings: TopicSettings::new(),
        seed: 0,
        validate_only: false,
        given: None,
        replicas: Vec::new(),
    }
}

pub(crate) fn settings_of(pairs: &[(&str, &str)]) -> TopicSettings {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}
