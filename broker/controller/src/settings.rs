//! Topic settings: their names, accepted values and parsed form.
//!
//! A topic stores `given`: what its owner configured, in canonical form, with bytes and milliseconds
//! as plain numbers and `unlimited` for no limit. A second map, `settings`, is derived from it for
//! records, snapshots and metadata responses, whose readers require it: the effective values,
//! restricted to the settings and values that release 0.1.0 had.

mod bucket;
mod kind;
mod quantity;
mod schemas;
mod table;

use std::{borrow::Cow, collections::BTreeMap};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    ErrorCode, Failure,
    batch::TimestampType,
    messages::{SettingValue, TopicSettings},
};

use self::table::{
    CLEANUP_POLICY, MAX_COMPACTION_LAG_MS, MIN_CLEANABLE_DIRTY_RATIO, MIN_COMPACTION_LAG_MS,
    ORIGINAL, RETENTION_BYTES, RETENTION_MS, SEGMENT_BYTES, TIMESTAMP_DIFFERENCE_MAX_MS,
};
pub(crate) use self::table::{
    LOG_APPEND_TIME, LONGEST, MAX_BATCH_BYTES, TIMESTAMP_AFTER_MAX_MS, TIMESTAMP_BEFORE_MAX_MS,
    TIMESTAMP_TYPE,
};
pub use self::{
    bucket::BucketConfig,
    kind::{NONE, UNLIMITED, ValueType},
    schemas::{SchemaRule, SchemaRules, SubjectStrategy},
    table::{
        BUCKET, COPY_TO_BUCKET, FORMER, LEADER_RACKS, MIN_INSYNC_REPLICAS, SCHEMAS, SETTINGS,
        Setting, WITHOUT_EFFECT,
    },
};
use crate::names::{did_you_mean, quote};

/// A topic's settings, parsed, as the rest of the broker uses them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    /// `None`: unlimited.
    pub retention_ms: Option<u64>,
    /// `None`: unlimited.
    pub retention_bytes: Option<u64>,
    pub cleanup_policy: CleanupPolicy,
    pub durability: TopicDurability,
    pub min_insync_replicas: u16,
    pub max_batch_bytes: u32,
    pub segment_bytes: u64,
    pub segment_ms: u64,
    pub delete_retention_ms: u64,
    pub min_compaction_lag_ms: u64,
    pub unclean_leader_election: bool,
    /// Whether producers or the broker date records.
    pub timestamp_type: TimestampType,
    /// How far back a record may be dated.
    pub timestamp_before_max_ms: u64,
    /// How far ahead a record may be dated. `None`: the topic's owner has not said it.
    pub timestamp_after_max_ms: Option<u64>,
    /// Records that are older than this are compacted in any case.
    pub max_compaction_lag_ms: u64,
    /// The part of a log, in millionths, that must not have been compacted yet for a compaction to
    /// be worth while.
    pub min_dirty_ppm: u32,
}

/// How old records are removed; at least one of the two is true.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanupPolicy {
    pub delete: bool,
    pub compact: bool,
}

/// When a record of the topic counts as stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicDurability {
    Disk,
    Memory,
}

impl Default for TopicConfig {
    fn default() -> Self {
        let none = TopicSettings::new();
        Self::new(&none, &none).expect("the table's defaults are valid")
    }
}

impl TopicConfig {
    /// Parses a topic's two maps; absent settings have their default. Refuses what is in neither
    /// the first release's table nor within its bounds with `InvalidConfig`, and passes over what a
    /// newer build may have added to `given`.
    pub fn new(settings: &TopicSettings, given: &TopicSettings) -> Result<Self, Failure> {
        for (name, value) in settings {
            let setting = SETTINGS[..ORIGINAL].iter().find(|setting| setting.name == name);
            setting.ok_or_else(|| unknown(name))?.canonical_as(name, value)?;
        }
        let values = Values { settings, given };
        let cleanup_policy = values.text(CLEANUP_POLICY)?;
        Ok(Self {
            retention_ms: values.bound(RETENTION_MS)?,
            retention_bytes: values.bound(RETENTION_BYTES)?,
            cleanup_policy: CleanupPolicy {
                delete: cleanup_policy.contains("delete"),
                compact: cleanup_policy.contains("compact"),
            },
            durability: match &*values.text("durability")? {
                "memory" => TopicDurability::Memory,
                _ => TopicDurability::Disk,
            },
            min_insync_replicas: values.number(MIN_INSYNC_REPLICAS)?,
            max_batch_bytes: values.number(MAX_BATCH_BYTES)?,
            segment_bytes: values.number(SEGMENT_BYTES)?,
            segment_ms: values.number("segment_ms")?,
            delete_retention_ms: values.number("delete_retention_ms")?,
            min_compaction_lag_ms: values.number(MIN_COMPACTION_LAG_MS)?,
            unclean_leader_election: values.text("unclean_leader_election")? == "true",
            timestamp_type: match &*values.text(TIMESTAMP_TYPE)? {
                LOG_APPEND_TIME => TimestampType::LogAppend,
                _ => TimestampType::Create,
            },
            timestamp_before_max_ms: match values.given_distance(TIMESTAMP_BEFORE_MAX_MS)? {
                Some(given) => given,
                None => values.number(TIMESTAMP_BEFORE_MAX_MS)?,
            },
            timestamp_after_max_ms: values.given_distance(TIMESTAMP_AFTER_MAX_MS)?,
            max_compaction_lag_ms: values.number(MAX_COMPACTION_LAG_MS)?,
            min_dirty_ppm: values.millionths(MIN_CLEANABLE_DIRTY_RATIO)?,
        })
    }
}

/// The default of `min_insync_replicas`: a majority of three or more replicas. With two replicas it
/// is 1, because one of them must be able to fail.
pub fn min_insync_replicas_for(replication_factor: usize) -> usize {
    if replication_factor < 3 { 1 } else { replication_factor / 2 + 1 }
}

/// [`min_insync_replicas_for`] as a setting, if it differs from the common default.
pub(crate) fn default_minimum(replication_factor: usize) -> Option<String> {
    let min = min_insync_replicas_for(replication_factor).to_string();
    (min != default_of(MIN_INSYNC_REPLICAS)).then_some(min)
}

/// The effective values of `given`, with `minimum` where no `min_insync_replicas` is given.
pub(crate) fn in_force(given: &TopicSettings, minimum: Option<String>) -> TopicSettings {
    let mut settings = understood(given);
    if let Some(minimum) = minimum {
        settings.entry(MIN_INSYNC_REPLICAS.to_owned()).or_insert(minimum);
    }
    settings
}

/// The effective values of settings in canonical form, as the map `settings` has them.
pub fn understood(given: &TopicSettings) -> TopicSettings {
    let original = |(name, value): (&String, &String)| {
        let setting = SETTINGS[..ORIGINAL].iter().find(|setting| setting.name == name)?;
        Some((name.clone(), setting.kind.in_force(value)))
    };
    let mut settings: TopicSettings = given.iter().filter_map(original).collect();
    // A batch must fit into a segment.
    let bytes = |name: &str| {
        let text = settings.get(name).map_or(default_of(name), String::as_str);
        text.parse::<u64>().ok()
    };
    if let Some((segment, batch)) = bytes(SEGMENT_BYTES).zip(bytes(MAX_BATCH_BYTES))
        && segment < batch
    {
        settings.insert(SEGMENT_BYTES.to_owned(), batch.to_string());
    }
    if settings.get(CLEANUP_POLICY).is_some_and(|policy| policy == NONE) {
        settings.insert(CLEANUP_POLICY.to_owned(), "delete".to_owned());
        settings.insert(RETENTION_MS.to_owned(), UNLIMITED.to_owned());
        settings.insert(RETENTION_BYTES.to_owned(), UNLIMITED.to_owned());
    }
    settings
}

/// Checks that settings do not contradict each other.
pub(crate) fn check_together(given: &TopicSettings) -> Result<(), Failure> {
    let lag = |name: &str| {
        let text = given.get(name).map_or(default_of(name), String::as_str);
        text.parse::<u64>().expect("spans of time are numbers in canonical form")
    };
    let (min, max) = (lag(MIN_COMPACTION_LAG_MS), lag(MAX_COMPACTION_LAG_MS));
    if min > max {
        return Err(refusal(format!(
            "max.compaction.lag.ms ({max} ms) must not be less than min.compaction.lag.ms ({min} \
             ms); raise the former or lower the latter"
        )));
    }
    let bucket = BucketConfig::of(given);
    if bucket.is_tiered && !bucket.may_offload {
        return Err(refusal(
            "remote.storage.enable cannot be true with copy_to_bucket=false, or for a compacted \
             topic, which is backed up but stays on local disks"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Checks settings, each by itself. Returns them under the names of the table and in canonical form.
pub fn canonical(written: &TopicSettings) -> Result<TopicSettings, Failure> {
    let one = |(name, value): (&String, &String)| {
        let setting = find(name)?;
        Ok((setting.name.to_owned(), setting.canonical_as(name, value)?))
    };
    written.iter().map(one).collect()
}

/// New values of settings by the names of the table, in canonical form. `None`: the default.
pub type SettingChanges = BTreeMap<String, Option<String>>;

/// Checks changes and converts them to canonical form.
pub fn changes(set: &TopicSettings, unset: &[String]) -> Result<SettingChanges, Failure> {
    let set = canonical(set)?.into_iter();
    let mut changes: SettingChanges = set.map(|(name, value)| (name, Some(value))).collect();
    for name in unset {
        if changes.insert(find(name)?.name.to_owned(), None).flatten().is_some() {
            return Err(refusal(format!("{name} is both set and unset")));
        }
    }
    Ok(changes)
}

/// Whether the map `settings` has the setting.
pub fn is_original(name: &str) -> bool {
    SETTINGS[..ORIGINAL].iter().any(|setting| setting.name == name)
}

/// The setting with that name, Tidemark's or Kafka's, or an error that suggests a similar one. Dots
/// and underscores are the same.
pub fn find(name: &str) -> Result<&'static Setting, Failure> {
    let (ours, kafkas) = (name.replace('.', "_"), name.replace('_', "."));
    let is_named = |it: &&Setting| it.name == ours || (it.kafka == kafkas && !kafkas.is_empty());
    let mut known =
        SETTINGS.iter().chain(BUCKET).chain(SCHEMAS).chain(WITHOUT_EFFECT).chain(FORMER);
    known.find(is_named).ok_or_else(|| unknown(name))
}

fn unknown(name: &str) -> Failure {
    let known = SETTINGS.iter().chain(BUCKET).chain(SCHEMAS);
    let names = known.flat_map(|setting| [setting.name, setting.kafka]);
    let suggestion = did_you_mean(name, names);
    refusal(format!("unknown topic setting {}.{suggestion}", quote(name)))
}

fn default_of(name: &str) -> &'static str {
    SETTINGS.iter().find(|setting| setting.name == name).expect("it is in the table").default
}

/// A topic's settings that differ from their default, as responses of the native protocol have
/// them: what is in force, and what only newer releases know.
pub fn shown(settings: &TopicSettings, given: &TopicSettings) -> TopicSettings {
    let added = given.iter().filter(|(name, _)| !is_original(name));
    let added = added.map(|(name, value)| (name.clone(), value.clone()));
    settings.clone().into_iter().chain(added).collect()
}

/// All [`SETTINGS`] with their effective values, for `topic describe`, and the others that
/// the topic's owner has set. `shown` is what [`shown`] returns.
pub fn describe(shown: &TopicSettings) -> Vec<SettingValue> {
    let describe_one = |setting: &Setting| {
        let own = shown.get(setting.name);
        SettingValue {
            name: setting.name.to_owned(),
            value: own.map_or_else(|| setting.default.to_owned(), Clone::clone),
            default: setting.default.to_owned(),
            source: if own.is_some() { "topic" } else { "default" }.to_owned(),
            doc: setting.doc.to_owned(),
        }
    };
    let others = BUCKET.iter().chain(SCHEMAS).chain(WITHOUT_EFFECT).chain(FORMER);
    let others = others.filter(|setting| shown.contains_key(setting.name));
    SETTINGS.iter().chain(others).map(describe_one).collect()
}

impl Setting {
    /// The type of its values.
    pub fn value_type(&self) -> ValueType {
        self.kind.value_type()
    }

    /// Its name as a cluster-wide default: Kafka's name of the broker setting, or else Tidemark's.
    pub fn broker_name(&self) -> &'static str {
        if self.server.is_empty() { self.name } else { self.server }
    }

    /// The values that it takes, in words.
    pub fn bounds(&self) -> String {
        self.kind.to_string()
    }

    /// Checks a value and converts it to the stored form. Refuses with `InvalidConfig`.
    pub fn canonical(&self, value: &str) -> Result<String, Failure> {
        self.canonical_as(self.name, value)
    }

    /// The same with `name` in an error: the one that the writer of the value knows.
    pub(crate) fn canonical_as(&self, name: &str, value: &str) -> Result<String, Failure> {
        self.kind.canonical(value.trim()).ok_or_else(|| {
            refusal(format!("{name} cannot be {}; {}", quote(value), self.kind.cure(value)))
        })
    }
}

/// Looks up settings, or their defaults. Converts to canonical form on reading, because an older
/// build may have stored another form.
struct Values<'a> {
    settings: &'a TopicSettings,
    given: &'a TopicSettings,
}

impl Values<'_> {
    /// Defaults are in force as they stand in the table. Nearly all settings of nearly all topics
    /// have them, and a node reads thousands of topics when it starts.
    fn text(&self, name: &'static str) -> Result<Cow<'static, str>, Failure> {
        let own = if is_original(name) { self.settings.get(name) } else { self.given.get(name) };
        let Some(value) = own else { return Ok(Cow::Borrowed(default_of(name))) };
        let setting = find(name)?;
        Ok(Cow::Owned(setting.kind.in_force(&setting.canonical_as(name, value)?)))
    }

    fn number<N: TryFrom<u64>>(&self, name: &'static str) -> Result<N, Failure> {
        number(name, &self.text(name)?)
    }

    /// How far back or ahead the topic's owner lets records be dated. As with Kafka, the former
    /// setting for both is in force where the newer one sets no bound.
    fn given_distance(&self, name: &'static str) -> Result<Option<u64>, Failure> {
        let has_bound = self.given.get(name).is_some_and(|value| value != LONGEST);
        let names = [name, TIMESTAMP_DIFFERENCE_MAX_MS];
        let mut names = names.into_iter().filter(|name| self.given.contains_key(*name));
        let named = if has_bound { names.next() } else { names.next_back() };
        named.map(|name| self.number(name)).transpose()
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a ratio is from 0 to 1"
    )]
    fn millionths(&self, name: &'static str) -> Result<u32, Failure> {
        let ratio: Option<f64> = self.text(name)?.parse().ok();
        let ratio = ratio.ok_or_else(|| refusal(format!("{name} is not a number")))?;
        Ok((ratio * 1e6).round() as u32)
    }

    fn bound(&self, name: &'static str) -> Result<Option<u64>, Failure> {
        let text = self.text(name)?;
        if text == UNLIMITED { Ok(None) } else { number(name, &text).map(Some) }
    }
}

fn number<N: TryFrom<u64>>(name: &str, text: &str) -> Result<N, Failure> {
    let number = text.parse().ok().and_then(|value: u64| N::try_from(value).ok());
    number.ok_or_else(|| refusal(format!("{name} is not a number")))
}

fn refusal(message: String) -> Failure {
    Failure::new(ErrorCode::InvalidConfig, message)
}

#[cfg(test)]
mod tests;
