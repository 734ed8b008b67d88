//! The broker's metrics, in the Prometheus text format.
//!
//! [`Metrics`] is passed by value. There is no global recorder, so two brokers in one process stay
//! separate. The data path uses preregistered handles ([`RequestMetrics`], [`TopicMetrics`]);
//! everything else is read at scrape time ([`ScrapeSource`]). All names are in [`table`].

pub mod cluster;
pub mod connections;
pub mod disk;
mod histogram;
pub mod kafka;
mod process;
mod racks;
mod registry;
pub mod requests;
pub mod scrape;
pub mod subsystems;
pub mod table;
pub mod traffic;

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use tidemark_protocol::{api::Api, messages::DescribeHistoryResponse};

pub use self::traffic::IDLE_TOPICS_MAX;
use self::{
    cluster::ClusterMetrics,
    connections::ConnectionMetrics,
    kafka::KafkaMetrics,
    racks::RackMetrics,
    registry::Registry,
    subsystems::{
        AuditMetrics, BucketMetrics, GatewayMetrics, GroupMetrics, LoginMetrics, TransactionMetrics,
    },
    traffic::Topics,
};
pub use self::{
    disk::DiskMetrics,
    requests::{ApiMetrics, RequestMetrics, Stage},
    scrape::{Scrape, ScrapeDetail, ScrapeSource},
    subsystems::TransactionEnd,
    traffic::{Flow, Protocol, TopicMetrics},
};
pub use self::{
    racks::RackBytes,
    requests::{FlushStage, Timing},
};
use crate::{
    clock::Clock,
    health::{Health, Reason},
};

/// All metrics of a broker. Clones share them.
#[derive(Clone, Debug)]
pub struct Metrics {
    inner: Arc<Inner>,
}

/// Returns the samples of a group's lag, or else of the traffic.
type History = Arc<dyn Fn(Option<&str>) -> DescribeHistoryResponse + Send + Sync>;

struct Inner {
    clock: Clock,
    health: Health,
    registry: Arc<Registry>,
    requests: RequestMetrics,
    kafka: KafkaMetrics,
    logins: LoginMetrics,
    audit: AuditMetrics,
    connections: ConnectionMetrics,
    disk: DiskMetrics,
    api: GatewayMetrics,
    bucket: BucketMetrics,
    cluster: ClusterMetrics,
    racks: RackMetrics,
    groups: GroupMetrics,
    transactions: TransactionMetrics,
    topics: Topics,
    sources: Mutex<Vec<Weak<dyn ScrapeSource>>>,
    history: Mutex<Option<History>>,
}

impl fmt::Debug for Inner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Metrics").field("clock", &self.clock).finish_non_exhaustive()
    }
}

impl Metrics {
    /// Counters at zero.
    pub fn new(clock: Clock, health: Health) -> Self {
        let registry = Arc::new(Registry::new());
        let inner = Inner {
            clock,
            health,
            requests: RequestMetrics::new(&registry),
            kafka: KafkaMetrics::new(&registry),
            logins: LoginMetrics::new(&registry),
            audit: AuditMetrics::new(&registry),
            connections: ConnectionMetrics::new(&registry),
            disk: DiskMetrics::new(&registry),
            api: GatewayMetrics::new(&registry),
            bucket: BucketMetrics::new(&registry),
            cluster: ClusterMetrics::new(&registry),
            racks: RackMetrics::default(),
            groups: GroupMetrics::new(&registry),
            transactions: TransactionMetrics::new(&registry),
            topics: Topics::default(),
            sources: Mutex::default(),
            history: Mutex::default(),
            registry,
        };
        Self { inner: Arc::new(inner) }
    }

    pub fn requests(&self) -> &RequestMetrics {
        &self.inner.requests
    }

    /// Requests in Kafka's protocol.
    pub fn kafka(&self) -> &KafkaMetrics {
        &self.inner.kafka
    }

    pub fn audit(&self) -> &AuditMetrics {
        &self.inner.audit
    }

    pub fn logins(&self) -> &LoginMetrics {
        &self.inner.logins
    }

    pub fn connections(&self) -> &ConnectionMetrics {
        &self.inner.connections
    }

    pub fn disk(&self) -> &DiskMetrics {
        &self.inner.disk
    }

    pub fn api(&self) -> &GatewayMetrics {
        &self.inner.api
    }

    pub fn bucket(&self) -> &BucketMetrics {
        &self.inner.bucket
    }

    pub fn cluster(&self) -> &ClusterMetrics {
        &self.inner.cluster
    }

    pub fn racks(&self) -> &RackMetrics {
        &self.inner.racks
    }

    pub fn groups(&self) -> &GroupMetrics {
        &self.inner.groups
    }

    pub fn transactions(&self) -> &TransactionMetrics {
        &self.inner.transactions
    }

    /// The counters of a topic. Takes a lock: look them up when a partition is opened, and keep
    /// them.
    pub fn topic(&self, name: &str) -> Arc<TopicMetrics> {
        self.inner.topics.get(name)
    }

    /// Records of all topics since the start: those written by producers, and those sent to consumers.
    pub fn traffic(&self) -> (Flow, Flow) {
        self.inner.topics.total()
    }

    /// Produce requests answered since the start, and the microseconds that they took together.
    pub fn produce_time(&self) -> (u64, u64) {
        self.inner.requests.of(Api::Produce).total()
    }

    /// Removes the series of a deleted topic.
    pub fn forget_topic(&self, name: &str) {
        self.inner.topics.forget(name);
    }

    /// Asks `source` at every scrape. The caller keeps it alive.
    pub fn add_source<S: ScrapeSource + 'static>(&self, source: &Arc<S>) {
        let source: Weak<S> = Arc::downgrade(source);
        self.inner.sources.lock().unwrap_or_else(PoisonError::into_inner).push(source);
    }

    /// The groups that are coordinated here, with their unread records as last measured.
    pub fn group_lags(&self) -> impl Iterator<Item = (String, u64)> {
        self.sources().into_iter().flat_map(|source| source.group_lags())
    }

    /// Registers the keeper of the last hour's samples.
    pub fn set_history(&self, history: History) {
        *self.inner.history.lock().unwrap_or_else(PoisonError::into_inner) = Some(history);
    }

    /// The samples of a group's lag, or else of the traffic. An embedded broker keeps none.
    pub fn history(&self, group: Option<&str>) -> DescribeHistoryResponse {
        let history = self.inner.history.lock().unwrap_or_else(PoisonError::into_inner).clone();
        history.map_or_default(|history| history(group))
    }

    fn sources(&self) -> Vec<Arc<dyn ScrapeSource>> {
        let mut sources = self.inner.sources.lock().unwrap_or_else(PoisonError::into_inner);
        sources.retain(|source| source.strong_count() > 0);
        sources.iter().filter_map(Weak::upgrade).collect()
    }

    /// Renders all metrics in Prometheus' text format, families in alphabetical order. Blocks for
    /// milliseconds, to read `/proc` and to visit every topic.
    pub fn render(&self, detail: ScrapeDetail) -> String {
        let scrape = Scrape::new(detail);
        self.scrape_self(&scrape);
        process::scrape(&scrape);
        for source in self.sources() {
            source.scrape(&scrape);
        }

        let cpu = process::render_cpu().unwrap_or_default();
        let text = self.inner.registry.render() + &scrape.render() + &cpu;
        let mut families: Vec<&str> =
            text.split("\n\n").filter(|family| !family.trim().is_empty()).collect();
        families.sort_unstable();
        families.join("\n\n") + "\n"
    }

    fn scrape_self(&self, scrape: &Scrape) {
        let Inner { clock, health, connections, disk, cluster, topics, .. } = &*self.inner;
        scrape.gauge(&table::BUILD_INFO, &[tidemark_protocol::release::VERSION], 1);
        scrape.gauge_f64(&table::UPTIME, &[], clock.uptime().as_secs_f64());
        let started = u64::try_from(clock.started_wall_ms() / 1000).unwrap_or(0);
        scrape.gauge(&table::PROCESS_START, &[], started);
        let state = health.state();
        scrape.gauge(&table::READY, &[], state.is_ready().into());
        for reason in Reason::ALL {
            let stands = state.reasons.contains_key(reason);
            scrape.gauge(&table::HEALTH_REASON, &[reason.name()], stands.into());
        }
        connections.scrape(scrape);
        disk.scrape(scrape);
        cluster.scrape(scrape);
        topics.scrape(scrape);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidemark_protocol::ErrorCode;

    use super::*;

    fn metrics() -> Metrics {
        Metrics::new(Clock::start(), Health::starting())
    }

    #[test]
    fn what_was_counted_is_rendered_once_with_help_and_type() {
        let metrics = metrics();
        let produce = metrics.requests().of(Api::Produce);
        produce.received();
        produce.took(Stage::Total, Duration::from_millis(3));
        produce.failed(ErrorCode::NotLeader);
        let flow = Flow { batches: 1, records: 10, bytes: 1000 };
        metrics.topic("orders").produced(Protocol::Native, flow);
        metrics.topic("orders").produced(Protocol::Native, flow);

        let text = metrics.render(ScrapeDetail::default());
        for line in [
            "# TYPE tidemark_requests_total counter",
            "tidemark_requests_total{api=\"produce\"} 1",
            "tidemark_request_errors_total{api=\"produce\",error=\"NotLeader\"} 1",
            "tidemark_error_responses_total{error=\"NotLeader\"} 1",
            "tidemark_error_responses_total{error=\"DiskFull\"} 0",
            "tidemark_records_rejected_total{reason=\"DiskFull\"} 0",
            "# TYPE process_cpu_seconds_total counter",
            "tidemark_request_seconds_bucket{api=\"produce\",stage=\"total\",le=\"0.0025\"} 0",
            "tidemark_request_seconds_bucket{api=\"produce\",stage=\"total\",le=\"0.005\"} 1",
            "tidemark_records_in_total{topic=\"orders\",protocol=\"native\"} 20",
            "tidemark_ready 0",
            "tidemark_health_reason{reason=\"starting\"} 1",
        ] {
            assert!(text.lines().any(|known| known == line), "no `{line}` in:\n{text}");
        }
        let mut families: Vec<_> =
            text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
        let all = families.len();
        families.dedup();
        assert_eq!(families.len(), all, "a family is rendered twice");
        assert!(families.is_sorted());
    }

    #[test]
    fn a_deleted_topic_leaves_no_series() {
        let metrics = metrics();
        let topic = metrics.topic("gone");
        topic.consumed(Protocol::Native, Flow { batches: 1, records: 1, bytes: 1 });
        assert!(metrics.render(ScrapeDetail::default()).contains("\"gone\""));
        metrics.forget_topic("gone");
        assert!(!metrics.render(ScrapeDetail::default()).contains("\"gone\""));
    }

    #[test]
    fn among_many_topics_only_those_with_traffic_have_series() {
        let metrics = metrics();
        let topics: Vec<_> =
            (0..IDLE_TOPICS_MAX).map(|it| metrics.topic(&format!("t{it}"))).collect();
        assert!(metrics.render(ScrapeDetail::default()).contains("\"t1\""));
        metrics.topic("one more");
        topics[0].produced(Protocol::Native, Flow { batches: 1, records: 1, bytes: 1 });
        let text = metrics.render(ScrapeDetail::default());
        assert!(text.contains("\"t0\"") && !text.contains("\"t1\""));
    }

    #[test]
    fn unknown_apis_cannot_fill_the_memory() {
        let metrics = metrics();
        for number in 1000..2000 {
            metrics.requests().unsupported(number.to_string());
        }
        let text = metrics.render(ScrapeDetail::default());
        let series =
            text.lines().filter(|line| line.starts_with("tidemark_api_unsupported_total{"));
        assert_eq!(series.count(), 33);
        assert!(text.contains("tidemark_api_unsupported_total{api=\"other\"} 968"));
    }

    #[test]
    fn sources_are_asked_for_partitions_only_when_the_scrape_wants_them() {
        struct Logs;
        impl ScrapeSource for Logs {
            fn scrape(&self, scrape: &Scrape) {
                scrape.gauge(&table::PARTITIONS, &["leader"], 1);
                if scrape.wants_partitions() {
                    scrape.gauge(&table::LOG_END_OFFSET, &["orders", "0"], 42);
                }
            }
        }
        let metrics = metrics();
        let logs = Arc::new(Logs);
        metrics.add_source(&logs);
        let plain = metrics.render(ScrapeDetail::default());
        assert!(
            plain.contains("tidemark_partitions{role=\"leader\"} 1")
                && !plain.contains("log_end_offset")
        );
        let detailed = metrics.render(ScrapeDetail { partitions: true });
        assert!(detailed.contains("tidemark_log_end_offset{topic=\"orders\",partition=\"0\"} 42"));
        drop(logs);
        assert!(!metrics.render(ScrapeDetail::default()).contains("tidemark_partitions"));
    }
}
