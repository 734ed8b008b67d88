//! Traffic of topics: batches, records and bytes, in and out.
//!
//! A partition keeps the `Arc` of its topic's counters, so the data path looks nothing up. The
//! register here only remembers which topics exist.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use super::{scrape::Scrape, table};

/// A broker with more topics than this has no series for one that is empty and has had no traffic.
pub const IDLE_TOPICS_MAX: usize = 1_000;

/// The protocol by which records came or left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Native,
    Kafka,
}

impl Protocol {
    const ALL: [Self; 2] = [Self::Native, Self::Kafka];

    /// The label's value.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Kafka => "kafka",
        }
    }
}

/// A number of batches, with their records and bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    pub batches: u64,
    pub records: u64,
    pub bytes: u64,
}

/// The counters of one topic.
#[derive(Debug, Default)]
pub struct TopicMetrics {
    produced: [FlowCounters; Protocol::ALL.len()],
    consumed: [FlowCounters; Protocol::ALL.len()],
}

#[derive(Debug, Default)]
struct FlowCounters {
    batches: AtomicU64,
    records: AtomicU64,
    bytes: AtomicU64,
}

impl TopicMetrics {
    /// Counts appended batches. Three relaxed additions.
    pub fn produced(&self, protocol: Protocol, flow: Flow) {
        self.produced[protocol as usize].add(flow);
    }

    /// Counts batches sent to a consumer.
    pub fn consumed(&self, protocol: Protocol, flow: Flow) {
        self.consumed[protocol as usize].add(flow);
    }
}

impl FlowCounters {
    fn add(&self, flow: Flow) {
        self.batches.fetch_add(flow.batches, Ordering::Relaxed);
        self.records.fetch_add(flow.records, Ordering::Relaxed);
        self.bytes.fetch_add(flow.bytes, Ordering::Relaxed);
    }

    fn read(&self) -> Flow {
        Flow {
            batches: self.batches.load(Ordering::Relaxed),
            records: self.records.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
        }
    }
}

/// The topics that have counters, by name.
#[derive(Debug, Default)]
pub(super) struct Topics {
    by_name: Mutex<BTreeMap<String, Arc<TopicMetrics>>>,
}

impl Topics {
    pub(super) fn get(&self, name: &str) -> Arc<TopicMetrics> {
        let mut by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(metrics) = by_name.get(name) {
            return Arc::clone(metrics);
        }
        Arc::clone(by_name.entry(name.to_owned()).or_default())
    }

    pub(super) fn forget(&self, name: &str) {
        self.by_name.lock().unwrap_or_else(PoisonError::into_inner).remove(name);
    }

    /// What all topics together have received from producers and sent to consumers.
    pub(super) fn total(&self) -> (Flow, Flow) {
        let topics = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        let sum = |flows: fn(&TopicMetrics) -> &[FlowCounters; Protocol::ALL.len()]| {
            let flows = topics.values().flat_map(|topic| flows(topic)).map(FlowCounters::read);
            flows.fold(Flow::default(), |sum, flow| Flow {
                batches: sum.batches + flow.batches,
                records: sum.records + flow.records,
                bytes: sum.bytes + flow.bytes,
            })
        };
        (sum(|topic| &topic.produced), sum(|topic| &topic.consumed))
    }

    pub(super) fn scrape(&self, scrape: &Scrape) {
        // Copied, so that creating a topic does not wait while a scrape is written.
        let topics = self.by_name.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let shows_idle = topics.len() <= IDLE_TOPICS_MAX;
        for (name, topic) in topics {
            for protocol in Protocol::ALL {
                let labels = [name.as_str(), protocol.name()];
                let produced = topic.produced[protocol as usize].read();
                let consumed = topic.consumed[protocol as usize].read();
                // Most topics never see a Kafka client, and get no series for it.
                if (protocol == Protocol::Kafka || !shows_idle)
                    && produced.batches + consumed.batches == 0
                {
                    continue;
                }
                scrape.counter(&table::BATCHES_IN, &labels, produced.batches);
                scrape.counter(&table::RECORDS_IN, &labels, produced.records);
                scrape.counter(&table::BYTES_IN, &labels, produced.bytes);
                scrape.counter(&table::BATCHES_OUT, &labels, consumed.batches);
                scrape.counter(&table::RECORDS_OUT, &labels, consumed.records);
                scrape.counter(&table::BYTES_OUT, &labels, consumed.bytes);
            }
        }
    }
}
