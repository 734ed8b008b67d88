//! The parameters drawn from a seed before the run starts: cluster size, limits, client workloads
//! and enabled faults.

mod classes;
mod features;
mod lasting;
mod levels;
mod planned;
mod swarm;
mod topics;

use tidemark_protocol::NodeId;

use self::topics::draw_topic;
pub use self::{
    classes::FaultClass,
    features::Selection,
    swarm::{Damage, Script},
};
use super::{
    bucket::{BucketShape, has_bucket},
    core::{MS, Micros, SECOND},
    network::Delays,
};
use crate::random::Random;

/// The topic that transactional producers write to, and that groups read.
pub const LEDGER: &str = "ledger";
/// The topic to which copiers copy the ledger.
pub const COPIES: &str = "copies";
/// A compacted user topic.
pub const KEYED: &str = "keyed";
/// A user topic with trims, and usually with retention by time or size.
pub const TRIMMED: &str = "trimmed";
/// A topic with trims and usually retention, to which transactional producers also write.
pub const EXPIRING: &str = "expiring";
pub const TRANSACTIONS: &str = "__transactions";
pub const GROUPS: &str = "__groups";

/// Whether this is a plain topic, which is used without groups, transactions, compaction or
/// retention.
pub fn is_plain(topic: &str) -> bool {
    topic.starts_with("topic-")
}

/// The settings with which a topic is created.
#[derive(Clone, Debug)]
pub struct TopicShape {
    pub name: String,
    pub partitions: u32,
    pub replication_factor: u16,
    pub min_insync_replicas: u16,
    /// Whether the topic has `durability=disk`.
    pub durable: bool,
    /// The size limit of a batch, and the size at which a segment is rolled.
    pub max_bytes: usize,
    /// The age at which a segment is rolled.
    pub segment_ms: u64,
    /// The age at which a record may be deleted, or `None` for longer than any run.
    pub retention_ms: Option<u64>,
    /// The size limit of a partition, or `None` for no limit.
    pub retention_bytes: Option<u64>,
    /// If set, the topic is compacted, and keeps tombstones for this long.
    pub delete_retention_ms: Option<u64>,
    /// With tiered storage: the setting that limits what disks keep, and its value.
    pub local_retention: Option<(&'static str, u64)>,
}

/// The configuration of a run, which is drawn from its seed before it starts.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is drawn independently")]
pub struct Shape {
    pub controllers: Vec<NodeId>,
    /// The time after which the replicas of a fenced broker are moved. Zero disables that.
    pub dead_broker_ms: u64,
    pub levels: levels::LevelShape,
    /// All nodes; every one is a broker.
    pub nodes: Vec<NodeId>,
    pub shards: usize,
    pub queue_max: usize,
    pub topics: Vec<TopicShape>,
    pub producers: u32,
    pub consumers: u32,
    /// The longest delay between two operations of a producer.
    pub think_us: Micros,
    pub delays: Delays,
    pub replica_lag_ms: u64,
    pub session_timeout_ms: u64,
    pub stall_timeout_ms: u64,
    /// The size limit of one partition's records in a push to a follower.
    pub push_bytes: usize,
    pub fetch_bytes: usize,
    /// Scales the thresholds of the commit rule down. With `None`, hardly any commit is large.
    pub quiet_log_bytes: Option<u64>,
    /// Scales the steps of large flushes down. With `None`, no flush has any.
    pub flush_step_bytes: Option<u64>,
    pub snapshot_every: u64,
    pub faults: Vec<FaultClass>,
    /// The longest time between two faults.
    pub fault_pause_us: Micros,
    /// The longest delay of metadata from the controller to a broker.
    pub metadata_lag_us: Micros,
    pub flush_us: Micros,
    /// This many of a thousand flushes of metadata stall the controller.
    pub stalls_per_mille: u64,
    /// The user topics with compaction or retention. Most runs have none.
    pub kept: Vec<TopicShape>,
    /// The number of producers that write only to those topics.
    pub keepers: u32,
    /// The topics of groups and transactions. Half of all runs have none.
    pub coordinated: Vec<TopicShape>,
    /// The number of transactional producers. Each pair shares a transactional id.
    pub transactors: u32,
    /// The number of members that use the new group protocol, with up to three in a group.
    pub members: u32,
    /// The number of members that use the classic protocol, with up to three in a group.
    pub classics: u32,
    /// Whether members of both protocols share the same groups.
    pub mixes_protocols: bool,
    /// Whether a Streams application runs.
    pub has_streams: bool,
    /// Whether a client uses the schema registry.
    pub has_registry: bool,
    /// The number of copiers, which copy the ledger in transactions. Each pair shares a
    /// transactional id and a group.
    pub copiers: u32,
    /// Whether transactional producers also commit offsets for a group without members, and
    /// concurrently change or delete them outside their transactions.
    pub has_loose_offsets: bool,
    /// Whether group members restart frequently, and break their connections with requests in
    /// flight.
    pub members_restart_often: bool,
    /// The skew of each node's wall clock, in the order of `nodes`.
    pub skews_ms: Vec<i64>,
    /// After this many epochs, a transactional producer gets a new producer id.
    pub epoch_max: i16,
    /// A coordinator with more transactional ids than this expires idle ones. If there is such a
    /// limit, some producers switch to another id now and then.
    pub transactional_ids_max: usize,
    pub bucket: Option<BucketShape>,
    /// Every topic and the quorum must survive any damage to one node, and scripts inflict it.
    pub survives_damage: bool,
    /// The enabled scripts. The more often one is listed, the more often it runs.
    pub scripts: Vec<Script>,
    /// The kinds of damage that scripts do to a file. It is never empty.
    pub damages: Vec<Damage>,
}

impl Shape {
    /// The configuration of a run with one cluster, and the random source of its events.
    pub fn of_seed(seed: u64, random: &mut Random) -> (Self, Random) {
        let mut shape = Self::draw(random);
        let events = random.fork();
        shape.bucket = has_bucket(seed).then(|| BucketShape::draw(&mut shape, random));
        shape.draw_damage(seed);
        let apart = &mut random.clone().fork();
        shape.draw_swarm(apart);
        shape.has_streams = !shape.coordinated.is_empty() && apart.one_in(2);
        shape.has_registry = !shape.coordinated.is_empty() && apart.one_in(2);
        shape.stall_timeout_ms = *apart.pick(&[2_000, 5_000, 5_000]);
        if seed % 96 == 5 {
            BucketShape::throttle_compacted_topic(&mut shape);
        }
        (shape, events)
    }

    /// Draws a configuration. The order of the draws determines what each seed does, so add new
    /// ones at the end.
    pub fn draw(random: &mut Random) -> Self {
        let (controllers, brokers) = match *random.pick(&[0, 1, 3, 3, 3, 3, 3, 5]) {
            0 => (1, 1),
            voters => (voters, voters.max(3) + *random.pick(&[0, 1, 2])),
        };
        let nodes: Vec<NodeId> = (1..=brokers).collect();
        let topics =
            (0..random.between(1, 4)).map(|at| draw_topic(random, at, nodes.len())).collect();
        let faults = FaultClass::ALL.iter().copied().filter(|_| random.one_in(2)).collect();
        let max_us = random.between(300, 3 * MS);
        let mut shape = Self {
            controllers: (1..=controllers).collect(),
            dead_broker_ms: 0,
            levels: levels::LevelShape::default(),
            nodes,
            shards: usize::try_from(random.between(1, 3)).expect("the number is small"),
            queue_max: usize::try_from(random.between(2, 64)).expect("the number is small"),
            topics,
            producers: u32::try_from(random.between(1, 5)).expect("the number is small"),
            consumers: u32::try_from(random.between(1, 3)).expect("the number is small"),
            think_us: random.between(20 * MS, 400 * MS),
            delays: Delays {
                min_us: 50,
                max_us,
                spikes_per_mille: random.between(0, 20),
                spike_us: random.between(MS, 300 * MS),
            },
            replica_lag_ms: random.between(300, 3_000),
            session_timeout_ms: random.between(300, 2_000),
            push_bytes: usize::try_from(random.between(100, 8_000)).expect("the number is small"),
            fetch_bytes: usize::try_from(random.between(100, 8_000)).expect("the number is small"),
            quiet_log_bytes: None,
            flush_step_bytes: None,
            snapshot_every: random.between(3, 100),
            faults,
            fault_pause_us: random.between(500 * MS, 8 * SECOND),
            metadata_lag_us: random.between(MS, 2 * SECOND),
            flush_us: random.between(100, 20 * MS),
            stalls_per_mille: 0,
            stall_timeout_ms: 5_000,
            kept: Vec::new(),
            keepers: 0,
            coordinated: Vec::new(),
            transactors: 0,
            members: 0,
            classics: 0,
            mixes_protocols: false,
            has_streams: false,
            has_registry: false,
            copiers: 0,
            has_loose_offsets: false,
            members_restart_often: false,
            skews_ms: Vec::new(),
            epoch_max: i16::MAX,
            transactional_ids_max: usize::MAX,
            bucket: None,
            survives_damage: false,
            scripts: Vec::new(),
            damages: Damage::ALL.into(),
        };
        let mut apart = random.clone().fork();
        if random.one_in(2) {
            shape.coordinate(random);
        }
        shape.draw_extras(&mut apart);
        shape.draw_changes(&mut apart);
        shape.quiet_log_bytes = *apart.pick(&[None, None, None, Some(40), Some(150), Some(400)]);
        shape.flush_step_bytes = shape.quiet_log_bytes.map(|bytes| 64 * bytes);
        shape
    }

    /// Draws from a separate random source, so that an addition here does not change the rest of a
    /// seed.
    fn draw_extras(&mut self, apart: &mut Random) {
        if apart.one_in(4) {
            self.faults.push(FaultClass::LeadershipReturns);
        }
        for class in [FaultClass::Corruption, FaultClass::LateResponse] {
            if apart.one_in(3) {
                self.faults.push(class);
            }
        }
        if apart.one_in(2) {
            // This class is listed twice, because it takes many steps and other faults disrupt most
            // attempts.
            self.faults.extend([FaultClass::LateChange; 2]);
        }
        if apart.one_in(3) {
            self.keep(apart);
        }
        self.mixes_protocols = apart.one_in(2);
        if apart.one_in(3) {
            // The limit allows as many ids as are in use at once. With fewer, the producers would
            // keep expiring each other's ids.
            let users = (self.transactors + self.copiers).max(1);
            self.transactional_ids_max = usize::try_from(users).expect("the number is small");
        }
        if apart.one_in(2) {
            self.faults.push(FaultClass::Rules);
        }
        self.stalls_per_mille = *apart.pick(&[0, 10, 30]);
        for class in [
            FaultClass::PowerLossAtVote,
            FaultClass::PowerLossAtCommit,
            FaultClass::AlternatingLeaders,
            FaultClass::UnseenAbsence,
        ] {
            if apart.one_in(3) {
                self.faults.push(class);
            }
        }
        if self.transactors > 0 && apart.one_in(2) {
            self.faults.push(FaultClass::LateMarker);
        }
        if self.transactors >= 2 && self.transactional_ids_max < usize::MAX {
            self.faults.push(FaultClass::ForgottenId);
        }
        if let Some(copies) = self.coordinated.iter_mut().find(|topic| topic.name == COPIES)
            && !apart.one_in(3)
        {
            // These times are so short that markers are removed while a replica is down for a few
            // seconds.
            copies.delete_retention_ms = Some(apart.between(0, 500));
            (copies.segment_ms, copies.retention_ms) = (apart.between(1_000, 2_000), None);
        }
        if apart.one_in(3) {
            // This class is listed twice, because it has an effect only if a consumer is behind.
            self.faults.extend([FaultClass::Eviction; 2]);
        }
        if apart.one_in(3) {
            // This class is listed twice, because a level rises only after a downgrade and an
            // upgrade.
            self.faults.extend([FaultClass::Release; 2]);
        }
        if apart.one_in(3) {
            self.faults.push(FaultClass::AddressChange);
        }
        if apart.one_in(4) {
            self.dead_broker_ms = apart.between(500, 4_000);
        }
        if apart.one_in(3) {
            // This class is listed twice, because few writes are torn where it matters.
            self.faults.extend([FaultClass::TornFlush; 2]);
        }
    }

    /// Draws what changes while the cluster runs, from the same source as [`Self::draw_extras`].
    fn draw_changes(&mut self, apart: &mut Random) {
        // A cluster that starts at the latest level can neither be downgraded nor raised.
        let is_upgraded = self.faults.contains(&FaultClass::Release);
        if apart.one_in(3) || (is_upgraded && !apart.one_in(4)) {
            self.levels = levels::LevelShape::draw_earlier(apart);
        }
        if apart.one_in(4) {
            self.faults.push(FaultClass::TopicDefaults);
        }
        self.faults.extend(apart.one_in(3).then_some([FaultClass::Placement; 2]).iter().flatten());
        self.faults.extend(apart.one_in(2).then_some(FaultClass::RefusedOperations));
        self.faults.extend(apart.one_in(3).then_some(FaultClass::CleanupPolicy));
        if self.transactors > 0 && !apart.one_in(3) {
            self.expire_transactions(apart);
        }
        if self.nodes.len() == 1 {
            self.adapt_to_single_node(apart);
        }
    }

    /// Adds a topic from which trims and retention delete transactions.
    fn expire_transactions(&mut self, random: &mut Random) {
        let ledger = self.coordinated.iter().find(|topic| topic.name == LEDGER);
        self.coordinated.push(TopicShape {
            name: EXPIRING.to_owned(),
            partitions: 2,
            segment_ms: random.between(1_000, 8_000),
            retention_ms: random.one_in(2).then(|| random.between(1_000, 6_000)),
            ..ledger.expect("transactional producers have a ledger").clone()
        });
    }

    /// A single node has no replication to test, so it gets more compaction and retention. It loses
    /// power only if no topic has `durability=memory`.
    fn adapt_to_single_node(&mut self, random: &mut Random) {
        if self.kept.is_empty() {
            self.keep(random);
        }
        if !random.one_in(4) {
            for topic in self.topics.iter_mut().chain(&mut self.kept) {
                topic.durable = true;
            }
        }
    }

    /// Draws whether files are damaged. If so, every topic gets `durability=disk`, at least three
    /// replicas and a minimum ISR of at least 2.
    fn draw_damage(&mut self, seed: u64) {
        let random = &mut Random::new(!seed);
        self.survives_damage = self.controllers.len() >= 3 && random.one_in(2);
        if !self.survives_damage {
            return;
        }
        // Brokers of an earlier release cannot take part in the comparison of logs.
        self.faults.retain(|class| *class != FaultClass::Release);
        if self.kept.is_empty() && random.one_in(2) {
            self.keep(random);
        }
        for topic in self.topics.iter_mut().chain(&mut self.kept) {
            topic.durable = true;
            topic.replication_factor = topic.replication_factor.max(3);
            topic.min_insync_replicas = topic.min_insync_replicas.max(2);
            if topic.name == TRIMMED && random.one_in(2) {
                (topic.retention_ms, topic.retention_bytes) = (None, None);
            }
        }
    }

    /// Draws the topics with compaction and retention, and the number of their producers.
    pub(super) fn keep(&mut self, random: &mut Random) {
        let mut topic = |name: &str| TopicShape {
            name: name.to_owned(),
            segment_ms: random.between(1_000, 4_000),
            ..draw_topic(random, 0, self.nodes.len())
        };
        let (mut keyed, mut trimmed) = (topic(KEYED), topic(TRIMMED));
        let most_ms = *random.pick(&[500, 20_000]);
        keyed.delete_retention_ms = Some(random.between(0, most_ms));
        if random.one_in(2) {
            trimmed.retention_bytes = Some(random.between(1_000, 50_000));
        }
        if trimmed.retention_bytes.is_none() || random.one_in(2) {
            trimmed.retention_ms = Some(random.between(1_000, 6_000));
        }
        self.kept = vec![keyed, trimmed];
        self.keepers = u32::try_from(random.between(1, 4)).expect("the number is small");
    }

    /// Draws the topics and clients of groups and transactions.
    fn coordinate(&mut self, random: &mut Random) {
        let replication_factor =
            u16::try_from(self.nodes.len().min(3)).expect("the number is small");
        let topic = |name: &str, partitions| TopicShape {
            name: name.to_owned(),
            partitions,
            replication_factor,
            min_insync_replicas: if replication_factor < 3 { 1 } else { 2 },
            durable: true,
            max_bytes: TopicShape::SMALL_BYTES,
            segment_ms: 20_000,
            retention_ms: None,
            retention_bytes: None,
            delete_retention_ms: None,
            local_retention: None,
        };
        self.coordinated = vec![topic(TRANSACTIONS, 2), topic(GROUPS, 2), topic(LEDGER, 3)];
        self.transactors = u32::try_from(random.between(0, 5)).expect("the number is small");
        self.members = u32::try_from(random.between(0, 5)).expect("the number is small");
        self.epoch_max = *random.pick(&[3, 10, i16::MAX]);
        // A separate random source keeps these draws from changing the rest of a seed.
        let mut apart = random.clone().fork();
        if apart.one_in(2) {
            self.commit_in_transactions(&mut apart);
            let short = apart.one_in(2);
            let segment_ms = if short { apart.between(1_000, 4_000) } else { 20_000 };
            let retention_ms = short.then(|| apart.between(1_000, 6_000));
            let is_compacted = apart.one_in(2);
            // The time is often so short that a replica that is down for a second misses a
            // tombstone.
            let most_ms = *apart.pick(&[500, 500, 20_000]);
            let delete_retention_ms = apart.between(0, most_ms);
            for log in self.coordinated.iter_mut().take(2).filter(|_| is_compacted) {
                log.delete_retention_ms = Some(delete_retention_ms);
                log.segment_ms = apart.between(1_000, 4_000);
            }
            let copies = TopicShape { segment_ms, retention_ms, ..topic(COPIES, 2) };
            self.coordinated.extend((self.copiers > 0).then_some(copies));
            self.members_restart_often = apart.one_in(2);
        }
        if apart.one_in(2) {
            self.classics = u32::try_from(apart.between(2, 6)).expect("the number is small");
        }
    }

    /// Draws the clients that commit offsets in transactions, and the clock skews.
    fn commit_in_transactions(&mut self, random: &mut Random) {
        self.copiers = u32::try_from(random.between(0, 5)).expect("the number is small");
        self.has_loose_offsets = self.copiers == 0 || random.one_in(2);
        self.transactors = self.transactors.max(2);
        let most = *random.pick(&[1, 50, 5_000]);
        let mut skew = |_: &NodeId| i64::try_from(random.between(0, most)).expect("seconds");
        self.skews_ms = self.nodes.iter().map(&mut skew).collect();
    }

    /// Raises the fault rate of a run that is shorter than a minute, so that it has as many faults
    /// as a full one.
    pub fn condense(&mut self, seconds: u64) {
        self.fault_pause_us = (self.fault_pause_us * seconds.min(60) / 60).max(100 * MS);
    }

    /// Whether the pauses between faults are in the lower third of their range.
    fn has_frequent_faults(&self) -> bool {
        self.fault_pause_us < 3 * SECOND
    }

    /// Whether some topic drops tombstones so early that a replica that is down may miss them.
    pub fn forgets_removals(&self) -> bool {
        self.coordinated
            .iter()
            .chain(&self.kept)
            .filter_map(|topic| topic.delete_retention_ms)
            .any(|ms| ms < 5_000)
    }

    pub fn has(&self, class: FaultClass) -> bool {
        self.faults.contains(&class)
    }

    /// The first node in the rack of this one. Nodes share racks only where placement is tested.
    pub fn rack_of(&self, node: NodeId) -> NodeId {
        if self.faults.contains(&FaultClass::Placement) { (node + 2) % 3 + 1 } else { node }
    }
}
