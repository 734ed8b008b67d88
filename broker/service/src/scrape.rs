//! Gauges that are computed from partitions, metadata and coordinators when the metrics are scraped.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tidemark_controller::{Partition, Topic};
use tidemark_node::{bucket::status::Status, coordinators::Counts};
use tidemark_partitions::{problems::ProblemKind, view::PartitionView};
use tidemark_protocol::{BrokerId, messages::Verdict};
use tidemark_runtime::metrics::{IDLE_TOPICS_MAX, Scrape, ScrapeSource, table};

use crate::{broker::Broker, cluster::health, metadata::is_listed};

impl ScrapeSource for Broker {
    fn scrape(&self, scrape: &Scrape) {
        let mut segments = 0;
        let mut sizes: BTreeMap<&str, u64> = BTreeMap::new();
        let mut undecided: BTreeMap<&str, u64> = BTreeMap::new();
        let views = self.partitions.all();
        for view in &views {
            segments += view.reader.segment_count() as u64;
            *sizes.entry(&view.topic).or_default() += view.reader.size_bytes();
            if view.leader_epoch(None).is_ok() {
                // The last stable offset is read first, so that it cannot exceed the high watermark.
                let stable = view.last_stable_offset();
                let lacking = view.high_watermark().saturating_sub(stable);
                *undecided.entry(&view.topic).or_default() += lacking;
            }
            if scrape.wants_partitions() {
                let labels = [&*view.topic, &view.id.partition.to_string()];
                scrape.gauge(&table::LOG_START_OFFSET, &labels, view.log_start_offset());
                scrape.gauge(&table::LOG_END_OFFSET, &labels, view.reader.log_end_offset());
                scrape.gauge(&table::HIGH_WATERMARK, &labels, view.high_watermark());
            }
        }
        scrape.gauge(&table::SEGMENTS, &[], segments);
        if sizes.len() > IDLE_TOPICS_MAX {
            sizes.retain(|_, bytes| *bytes > 0);
            undecided.retain(|topic, _| sizes.contains_key(topic));
        }
        for (topic, bytes) in sizes {
            scrape.gauge(&table::LOG_SIZE, &[topic], bytes);
        }
        for (topic, records) in undecided {
            scrape.gauge(&table::UNDECIDED_RECORDS, &[topic], records);
        }
        let damage = self.damage();
        for kind in ProblemKind::ALL {
            let count = damage.iter().filter(|problem| problem.kind == kind).count();
            scrape.gauge(&table::DAMAGED_REPLICAS, &[kind.name()], count as u64);
        }
        self.scrape_lag(scrape, &views);
        self.scrape_moves(scrape, &views);
        self.scrape_cluster(scrape);
        self.scrape_health(scrape);
        self.scrape_coordinators(scrape);
        self.balancer.scrape(scrape, &self.image());
        self.metrics.racks().scrape(scrape, self.config.rack.as_deref().unwrap_or_default());
        self.memory.scrape(scrape);
        self.queues.scrape(scrape);
        if let Some(bucket) = &self.bucket {
            Status::of(bucket, &self.image(), &views, &self.clock).scrape(bucket, scrape);
        }
        let subscriptions = self.tasks.running().0.get("subscription").copied().unwrap_or(0);
        scrape.gauge(&table::SUBSCRIPTIONS, &[], subscriptions as u64);

        if let Some(tls) = &self.tls {
            scrape.gauge_f64(&table::CERTIFICATES_VALID, &[], tls.valid_seconds());
        }
        for keys in self.token_issuers().iter().flat_map(|issuers| issuers.status(&self.clock)) {
            scrape.gauge(&table::TOKEN_KEYS, &[keys.issuer], keys.usable as u64);
            scrape.gauge_f64(&table::TOKEN_KEYS_AGE, &[keys.issuer], keys.age_seconds);
        }

        let dir = self.disk_watch.dir().display().to_string();
        let space = self.disk_watch.space();
        scrape.gauge(&table::DISK_FREE, &[&dir], space.free_bytes);
        scrape.gauge(&table::DISK_TOTAL, &[&dir], space.total_bytes);
        scrape.gauge(&table::DISK_STATE, &[&dir], self.disk_watch.state() as u64);
    }

    fn group_lags(&self) -> Vec<(String, u64)> {
        self.lag.records()
    }
}

impl Broker {
    /// The lag of the slowest replicas of partitions led here.
    fn scrape_lag(&self, scrape: &Scrape, views: &[Arc<PartitionView>]) {
        let now_ms = self.clock.monotonic_ms();
        let (mut records, mut bytes, mut ms) = (0, 0, 0);
        for view in views.iter().filter(|view| view.leader_epoch(None).is_ok()) {
            for (_, lag) in view.follower_lags(now_ms) {
                records = records.max(lag.records);
                bytes = bytes.max(lag.bytes);
                ms = ms.max(lag.ms);
            }
        }
        scrape.gauge(&table::REPLICA_LAG_RECORDS, &[], records);
        scrape.gauge(&table::REPLICA_LAG_BYTES, &[], bytes);
        scrape.gauge_f64(&table::REPLICA_LAG_SECONDS, &[], Duration::from_millis(ms).as_secs_f64());
    }

    /// Bytes to copy to replicas that are being added to partitions led here.
    fn scrape_moves(&self, scrape: &Scrape, views: &[Arc<PartitionView>]) {
        let image = self.image();
        let (mut all, mut remaining) = (0, 0);
        for view in views.iter().filter(|view| view.leader_epoch(None).is_ok()) {
            let Some(partition) = image.partition(view.id) else { continue };
            if partition.adding.is_empty() {
                continue;
            }
            let followers = view.followers();
            let added = followers.iter().filter(|follower| partition.adding.contains(&follower.id));
            for follower in added {
                all += view.reader.size_bytes();
                remaining += view.lag_bytes(follower);
            }
        }
        scrape.gauge(&table::REASSIGNING_BYTES, &[], all);
        scrape.gauge(&table::REASSIGNING_REMAINING_BYTES, &[], remaining);
    }

    fn scrape_health(&self, scrape: &Scrape) {
        let verdict = Verdict::of(&health::findings(self));
        for one in [Verdict::Good, Verdict::Unknown, Verdict::Bad] {
            scrape.gauge(&table::CLUSTER_HEALTH, &[one.name()], u64::from(one == verdict));
        }
        let seconds = |ms| Duration::from_millis(ms).as_secs_f64();
        let offset_ms = self.clock.offset_ms().unwrap_or(0);
        let offset = seconds(offset_ms.unsigned_abs());
        scrape.gauge_f64(&table::CLOCK_OFFSET, &[], if offset_ms < 0 { -offset } else { offset });
        let paused = self.monitor.retention_paused.load(Ordering::Relaxed);
        scrape.gauge(&table::RETENTION_PAUSED, &[], paused);
        let wait_ms = self.monitor.evidence().disk.longest_wait_ms();
        scrape.gauge_f64(&table::DISK_WAIT, &[], seconds(wait_ms));
    }

    fn scrape_coordinators(&self, scrape: &Scrape) {
        self.lag.scrape(self, scrape);
        let kinds = [
            ("groups", self.coordinators.groups.counts()),
            ("transactions", self.coordinators.transactions.counts()),
            ("registry", self.coordinators.registry.counts()),
        ];
        for (kind, counts) in kinds {
            let Counts { serving, loading, broken, .. } = counts;
            for (state, count) in [("serving", serving), ("loading", loading), ("broken", broken)] {
                scrape.gauge(&table::COORDINATORS, &[kind, state], count.load(Ordering::Relaxed));
            }
        }
    }

    /// Reports the numbers of nodes and partitions in each state, according to the metadata.
    fn scrape_cluster(&self, scrape: &Scrape) {
        let image = self.image();
        scrape.gauge(&table::NODE_INFO, &[&self.cluster_id, &self.id.to_string()], 1);
        let controllers = self.config.controllers.keys().copied();
        self.metrics.cluster().scrape_voters(scrape, controllers.clone());
        let brokers = image.brokers().map(|broker| broker.id);
        let nodes: BTreeSet<_> = brokers.chain(controllers).chain([self.id]).collect();
        scrape.gauge(&table::CLUSTER_NODES, &[], nodes.len() as u64);
        scrape.gauge(&table::FEATURE_LEVEL, &[], u64::from(image.feature_level().number()));
        let fenced = image.brokers().filter(|broker| broker.fenced).count();
        let read_only = image.brokers().filter(|it| it.read_only && !it.fenced).count();
        let active = image.brokers().len() - fenced - read_only;
        for (state, count) in [("active", active), ("read_only", read_only), ("fenced", fenced)] {
            scrape.gauge(&table::CLUSTER_BROKERS, &[state], count as u64);
        }
        let mut counts = PartitionCounts::default();
        for topic in image.topics().filter(|topic| is_listed(&topic.name)) {
            for partition in &topic.partitions {
                counts.add(self.id, topic, partition);
                counts.offline += u64::from(!image.has_writable_leader(partition));
            }
        }
        counts.scrape(scrape);
        let applied = *self.assigned.borrow();
        scrape.gauge(&table::ACCESS_ENFORCED, &[], u64::from(image.access().enforced));
        scrape.gauge(&table::METADATA_APPLIED_INDEX, &[], applied);
        scrape.gauge_f64(&table::METADATA_LAG, &[], self.metadata_lag().as_secs_f64());
    }
}

/// Numbers of partitions in the metadata.
#[derive(Default)]
struct PartitionCounts {
    led: u64,
    followed: u64,
    under_replicated: u64,
    under_min_isr: u64,
    at_min_isr: u64,
    offline: u64,
    imbalanced: u64,
    reassigning: u64,
}

impl PartitionCounts {
    fn add(&mut self, me: BrokerId, topic: &Topic, partition: &Partition) {
        let (in_sync, replicas) = (partition.isr.len(), partition.target_replicas().count());
        let min = partition.min_insync_replicas(&topic.config);
        if partition.leader == Some(me) {
            self.led += 1;
            self.under_replicated += u64::from(in_sync < replicas);
            self.under_min_isr += u64::from(in_sync < min);
            self.at_min_isr += u64::from(in_sync == min && replicas > 1);
        } else if partition.replicas.contains(&me) {
            self.followed += 1;
        }
        self.imbalanced += u64::from(partition.leader != partition.replicas.first().copied());
        self.reassigning += u64::from(partition.is_reassigning());
    }

    fn scrape(&self, scrape: &Scrape) {
        scrape.gauge(&table::PARTITIONS, &["leader"], self.led);
        scrape.gauge(&table::PARTITIONS, &["follower"], self.followed);
        scrape.gauge(&table::UNDER_REPLICATED, &[], self.under_replicated);
        scrape.gauge(&table::UNDER_MIN_ISR, &[], self.under_min_isr);
        scrape.gauge(&table::AT_MIN_ISR, &[], self.at_min_isr);
        scrape.gauge(&table::OFFLINE_PARTITIONS, &[], self.offline);
        scrape.gauge(&table::PREFERRED_LEADER_IMBALANCE, &[], self.imbalanced);
        scrape.gauge(&table::REASSIGNING_PARTITIONS, &[], self.reassigning);
    }
}
