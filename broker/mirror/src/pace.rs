//! Limits what the supervisor's rounds cost on the link to the source.
//!
//! Kafka has no request for what has changed, so each round reads everything again. A small source is
//! read in every round. A large one is read as often as a fixed number of bytes per second allows.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tidemark_controller::Image;
use tidemark_mirror_core::kafka::{Config, SourceCluster};
use tidemark_protocol::{TopicId, messages::TopicSettings};
use tokio::time::{Instant, sleep};

use crate::{State, client::Client};

/// Bytes per second for the metadata, for topic settings, and for the other requests of one loop.
const METADATA_RATE: u64 = 3_000;
const SETTINGS_RATE: u64 = 4_000;
const ROUND_RATE: u64 = 4_000;
/// Metadata that costs less than this many bytes is not reused.
const METADATA_BYTES_MIN: u64 = 6_000;
const METADATA_LIFETIME_MAX: Duration = Duration::from_mins(2);
/// For how long unused bytes for topic settings are saved up.
const SETTINGS_SAVED_MAX: Duration = Duration::from_mins(1);
/// How much more often a compacted topic is read. Its copy is compacted until the mirror learns otherwise.
const COMPACTED_WEIGHT: u32 = 16;
/// A loop may also spend this fraction of the bytes that this broker copies.
const COPIED_DIVISOR: u64 = 4;
const REST_MAX: Duration = Duration::from_mins(1);
const REST_STEP: Duration = Duration::from_millis(500);

fn time_for(bytes: u64, rate: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1000) / rate)
}

/// For how long metadata of this size is reused.
pub(super) fn metadata_lifetime(bytes: u64) -> Duration {
    let bytes = if bytes < METADATA_BYTES_MIN { 0 } else { bytes };
    time_for(bytes, METADATA_RATE).min(METADATA_LIFETIME_MAX)
}

/// Waits after a round: for `pause`, and then until its bytes are paid for.
pub(super) async fn rest(client: &mut Client, state: &State, pause: Duration) {
    let copied = || state.copied_bytes.load(Ordering::Relaxed);
    let (bytes, began, copied_before) = (client.take_traffic(), Instant::now(), copied());
    sleep(pause).await;
    let unpaid = || bytes.saturating_sub((copied() - copied_before) / COPIED_DIVISOR);
    while began.elapsed() < time_for(unpaid(), ROUND_RATE).min(REST_MAX) {
        sleep(REST_STEP).await;
    }
}

/// What a paced client remembers.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Whether the metadata of this round is from an earlier one.
    pub(super) is_reused: bool,
    /// Whether a response has contradicted the metadata.
    pub(super) is_outdated: bool,
    pub(super) settings: Settings,
}

impl Pace {
    /// Returns whether the round may reuse metadata.
    pub(super) fn begin_round(&mut self) -> bool {
        self.is_reused = false;
        !std::mem::take(&mut self.is_outdated)
    }
}

type Described = Vec<(String, Result<Vec<Config>, i16>)>;

/// The settings of the source's topics, which are read again in turn.
#[derive(Debug, Default)]
pub(super) struct Settings {
    topics: BTreeMap<Arc<str>, Entry>,
    /// Until when the requests so far are paid for.
    paid_at: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    configs: Arc<[Config]>,
    bytes: u64,
    read_at: Instant,
    context: Context,
}

/// Settings are reused only while this is unchanged, so they never undo what was copied later.
#[derive(Debug, PartialEq, Eq)]
struct Context {
    /// The id and the number of partitions at the source.
    source: Option<(Option<TopicId>, usize)>,
    copy: Option<(TopicId, TopicSettings)>,
}

impl Context {
    fn of(name: &str, image: &Image, cluster: &SourceCluster) -> Self {
        Self {
            source: cluster.topics.get(name).map(|it| (it.id, it.partitions.len())),
            copy: image.topic(name).map(|it| (it.id, it.given.clone())),
        }
    }
}

impl Settings {
    /// The settings that are reused, and the names of the topics that must be asked for.
    pub(super) fn split(
        &mut self,
        names: &[Arc<str>],
        image: &Image,
        cluster: &SourceCluster,
    ) -> (Described, Vec<Arc<str>>) {
        self.topics.retain(|name, it| it.context == Context::of(name, image, cluster));
        let now = Instant::now();
        let earliest = now.checked_sub(SETTINGS_SAVED_MAX);
        let mut paid_at = self.paid_at.map_or(now, |at| earliest.map_or(at, |it| it.max(at)));
        let mut names: Vec<_> = names.iter().map(|name| (self.topics.get(name), name)).collect();
        names.sort_by_cached_key(|(entry, name)| {
            let is_compacted = image.topic(name).is_some_and(|it| it.config.cleanup_policy.compact);
            let weight = if is_compacted { COMPACTED_WEIGHT } else { 1 };
            entry.map(|it| Reverse(weight * now.duration_since(it.read_at)))
        });
        let (mut reused, mut due) = (Vec::new(), Vec::new());
        for (entry, name) in names {
            match entry {
                Some(entry) if paid_at > now => {
                    reused.push((name.to_string(), Ok(entry.configs.to_vec())));
                }
                _ => {
                    paid_at += time_for(entry.map_or(0, |it| it.bytes), SETTINGS_RATE);
                    due.push(Arc::clone(name));
                }
            }
        }
        self.paid_at = Some(paid_at);
        (reused, due)
    }

    /// Takes a response of this size.
    pub(super) fn store(
        &mut self,
        described: &Described,
        bytes: u64,
        image: &Image,
        cluster: &SourceCluster,
    ) {
        let (bytes, read_at) = (bytes / described.len().max(1) as u64, Instant::now());
        let mut previous: Arc<[Config]> = Arc::default();
        for (name, configs) in described {
            let Some((name, _)) = cluster.topics.get_key_value(name.as_str()) else { continue };
            let Ok(configs) = configs else {
                self.topics.remove(name);
                continue;
            };
            // Most topics have the same settings.
            if *previous != **configs {
                previous = configs.as_slice().into();
            }
            let (configs, context) = (Arc::clone(&previous), Context::of(name, image, cluster));
            self.topics.insert(Arc::clone(name), Entry { configs, bytes, read_at, context });
        }
    }
}
