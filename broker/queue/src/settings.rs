//! The settings of a share group: their defaults and bounds, and their meaning for a queue.

use std::{collections::BTreeMap, ops::RangeInclusive};

use tidemark_protocol::{
    ErrorCode, Failure,
    limits::TOPIC_NAME_BYTES_MAX,
    messages::{Isolation, QueuePolicy},
    quantity::parse_duration_ms,
    queue::setting as name,
};

const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;
/// The shortest and the longest lock.
pub const LOCK_MS: RangeInclusive<u64> = 1_000..=12 * HOUR_MS;

/// One setting.
#[derive(Debug)]
pub struct Setting {
    pub name: &'static str,
    /// Empty if there is none, or if it is a setting of the broker.
    pub default: &'static str,
    pub kind: Kind,
    pub doc: &'static str,
}

/// The values of a setting.
#[derive(Debug)]
pub enum Kind {
    Number(RangeInclusive<u64>),
    Switch,
    OneOf(&'static [&'static str]),
    Start,
    Topic,
    /// Words with commas between them.
    List,
}

/// A row of a table of settings.
pub const fn row(
    name: &'static str,
    default: &'static str,
    kind: Kind,
    doc: &'static str,
) -> Setting {
    Setting { name, default, kind, doc }
}

/// Kafka's settings, then Tidemark's.
#[rustfmt::skip]
pub const SETTINGS: &[Setting] = &[
    row(name::LOCK_DURATION, "30000", Kind::Number(LOCK_MS),
        "How long a worker may hold a record without renewing its lock."),
    row(name::DELIVERY_LIMIT, "5", Kind::Number(1..=32_767),
        "A record has failed after this many deliveries."),
    row(name::LOCKS_MAX, "100000", Kind::Number(1..=1_000_000),
        "Most acquired records in one partition."),
    row(name::OFFSET_RESET, "latest", Kind::Start,
        "Where the group starts in a topic that is new to it."),
    row(name::ISOLATION, "read_committed", Kind::OneOf(&["read_uncommitted", "read_committed"]),
        "`read_uncommitted` also delivers the records of open and aborted transactions."),
    row(name::RENEW, "true", Kind::Switch,
        "Whether workers may renew locks."),
    row(name::SESSION_TIMEOUT, "", Kind::Number(1_000..=HOUR_MS),
        "A member is removed after this long without a heartbeat. Default: `group_session_timeout`."),
    row(name::HEARTBEAT_INTERVAL, "", Kind::Number(100..=60_000),
        "At most a third of the session timeout is used. Default: `group_heartbeat_interval`."),
    row(name::ASSIGNMENT_INTERVAL, "1000", Kind::Number(0..=15_000),
        "Accepted for compatibility with Kafka; has no effect."),
    row(name::DEAD_LETTER_TOPIC, "", Kind::Topic,
        "The topic for dead letters. Without one, failed records are kept in place."),
    row(name::DEAD_LETTER_COPIES, "false", Kind::Switch,
        "Whether a dead letter has the key, value and headers of its record."),
    row(name::BACKOFF, "1000", Kind::Number(0..=YEAR_MS),
        "The wait before the first retry. It doubles with each further one."),
    row(name::BACKOFF_MAX, "300000", Kind::Number(0..=YEAR_MS),
        "The doubling ends at this wait."),
    row(name::ORDER, "none", Kind::OneOf(&["none", "key"]),
        "`key` delivers a record only when all earlier ones with its key are finished."),
    row(name::ON_DEAD, "continue", Kind::OneOf(&["continue", "block"]),
        "With key order, `block` parks a failed record, which stops its key until a redrive or skip."),
    row(name::DELAY, "0", Kind::Number(0..=YEAR_MS),
        "Every record is delivered no sooner than this long after its timestamp."),
    row(name::DELAY_HEADER, "false", Kind::Switch,
        "Whether the header `tidemark-deliver-at` delays a record."),
    row(name::WAITING_MAX, "1000000", Kind::Number(1..=10_000_000),
        "With more delayed, blocked, archiving and parked records in a partition, later ones wait too."),
    row(name::FETCH_RECORDS_MAX, "", Kind::Number(1..=1_000_000),
        "A strict limit on the records of one fetch, whatever the client asks for."),
];

/// Where a group starts in a topic that is new to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    Earliest,
    Latest,
    /// At the first record that is at most this many milliseconds old.
    Ago(u64),
}

/// A group's settings, parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a setting")]
pub struct Settings {
    pub lock_ms: u64,
    pub delivery_limit: u16,
    pub locks_max: u64,
    /// `None` if it is not set.
    pub start: Option<Start>,
    pub isolation: Isolation,
    pub may_renew: bool,
    pub session_timeout_ms: Option<u64>,
    pub heartbeat_interval_ms: Option<u64>,
    pub dead_letter_topic: Option<String>,
    pub copies_records: bool,
    pub backoff_ms: u64,
    pub backoff_max_ms: u64,
    pub orders_keys: bool,
    /// Whether a failed record blocks its key. It needs key order.
    pub parks: bool,
    pub delay_ms: u64,
    pub honours_delay_header: bool,
    pub waiting_max: u64,
    pub fetch_records_max: Option<u64>,
}

impl Default for Settings {
    fn default() -> Self {
        Self::of(&BTreeMap::new())
    }
}

impl Settings {
    /// Takes values in [canonical](Setting::canonical) form.
    pub fn of(given: &BTreeMap<String, String>) -> Self {
        let default = |name: &str| find(name).expect("the table has every name").default;
        let text = |name: &str| given.get(name).map_or_else(|| default(name), String::as_str);
        let optional = |name: &str| text(name).parse::<u64>().ok();
        let number = |name: &str| optional(name).unwrap_or_default();
        let is_committed = text(name::ISOLATION) == "read_committed";
        let orders_keys = text(name::ORDER) == "key";
        Self {
            lock_ms: number(name::LOCK_DURATION),
            delivery_limit: u16::try_from(number(name::DELIVERY_LIMIT)).unwrap_or(u16::MAX),
            locks_max: number(name::LOCKS_MAX),
            start: given.get(name::OFFSET_RESET).and_then(|text| parse_start(text)),
            isolation: if is_committed {
                Isolation::ReadCommitted
            } else {
                Isolation::ReadUncommitted
            },
            may_renew: text(name::RENEW) == "true",
            session_timeout_ms: optional(name::SESSION_TIMEOUT),
            heartbeat_interval_ms: optional(name::HEARTBEAT_INTERVAL),
            dead_letter_topic: given
                .get(name::DEAD_LETTER_TOPIC)
                .filter(|it| !it.is_empty())
                .cloned(),
            copies_records: text(name::DEAD_LETTER_COPIES) == "true",
            backoff_ms: number(name::BACKOFF),
            backoff_max_ms: number(name::BACKOFF_MAX),
            orders_keys,
            parks: orders_keys && text(name::ON_DEAD) == "block",
            delay_ms: number(name::DELAY),
            honours_delay_header: text(name::DELAY_HEADER) == "true",
            waiting_max: number(name::WAITING_MAX),
            fetch_records_max: optional(name::FETCH_RECORDS_MAX),
        }
    }

    /// What workers are told.
    pub fn policy(&self) -> QueuePolicy {
        let mut policy = QueuePolicy::default();
        policy.delivery_limit = self.delivery_limit;
        policy.has_dead_letters = self.dead_letter_topic.is_some();
        policy.orders_keys = self.orders_keys;
        policy.parks = self.parks;
        policy.keeps = true;
        policy
    }
}

/// The setting of that name.
pub fn find(name: &str) -> Result<&'static Setting, Failure> {
    SETTINGS.iter().find(|setting| setting.name == name).ok_or_else(|| {
        let names: Vec<_> = SETTINGS.iter().map(|setting| setting.name).collect();
        let name = &name[..name.floor_char_boundary(100)];
        let message = format!("{name:?} is not a setting of share groups: {}", names.join(", "));
        Failure::new(ErrorCode::InvalidConfig, message)
    })
}

impl Setting {
    /// The valid values, in words.
    pub fn bounds(&self) -> String {
        match &self.kind {
            Kind::Number(bounds) => format!("{} to {}", bounds.start(), bounds.end()),
            Kind::Switch => "true or false".to_owned(),
            Kind::OneOf(words) => words.join(" or "),
            Kind::Start => "earliest, latest, or a duration such as by_duration:PT1H".to_owned(),
            Kind::Topic => "the name of a topic that does not start with __".to_owned(),
            Kind::List => {
                format!("names with commas between them, of {TOPIC_NAME_BYTES_MAX} bytes in all")
            }
        }
    }

    /// The value as it is stored, if it is valid.
    pub fn canonical(&self, value: &str) -> Result<String, Failure> {
        let (value, lower) = (value.trim(), value.trim().to_ascii_lowercase());
        let canonical = match &self.kind {
            _ if value.len() > TOPIC_NAME_BYTES_MAX => None,
            Kind::Number(bounds) => {
                value.parse().ok().filter(|it| bounds.contains(it)).map(|it: u64| it.to_string())
            }
            Kind::Switch => ["true", "false"].contains(&&*lower).then_some(lower),
            Kind::OneOf(words) => words.contains(&&*lower).then_some(lower),
            Kind::Start => parse_start(value).map(|_| value.to_owned()),
            Kind::Topic => (!value.starts_with("__")).then(|| value.to_owned()),
            Kind::List => {
                let words: Vec<_> = value.split(',').map(str::trim).collect();
                (value.is_empty() || !words.contains(&"")).then(|| words.join(","))
            }
        };
        canonical.ok_or_else(|| {
            let value = &value[..value.floor_char_boundary(100)];
            let message = format!("{} must be {}, not {value:?}", self.name, self.bounds());
            Failure::new(ErrorCode::InvalidConfig, message)
        })
    }
}

fn parse_start(text: &str) -> Option<Start> {
    match &*text.to_ascii_lowercase() {
        "earliest" => Some(Start::Earliest),
        "latest" => Some(Start::Latest),
        other => parse_iso_duration_ms(other.strip_prefix("by_duration:")?).map(Start::Ago),
    }
}

/// Parses `pNdtNhNmN.Ns`, the subset of ISO 8601 that Java's `Duration` reads, in lower case.
fn parse_iso_duration_ms(text: &str) -> Option<u64> {
    let text = text.strip_prefix('p')?;
    let (days, time) = text.split_once('t').unwrap_or((text, ""));
    let has_only = |text: &str, allowed: &str| {
        text.chars().all(|it| it.is_ascii_digit() || allowed.contains(it))
            && !text.ends_with(|it: char| it.is_ascii_digit())
    };
    let is_valid = has_only(days, "d") && has_only(time, "hms.") && !time.contains("ms");
    is_valid.then(|| parse_duration_ms(&format!("{days}{time}")).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid() {
        for setting in SETTINGS.iter().filter(|setting| !setting.default.is_empty()) {
            assert_eq!(setting.canonical(setting.default).as_deref(), Ok(setting.default));
        }
    }

    #[test]
    fn durations_are_those_of_java() {
        let ago = |text: &str| parse_start(&format!("by_duration:{text}"));
        assert_eq!(ago("P1DT2H3M4.5S"), Some(Start::Ago(93_784_500)));
        assert_eq!(ago("PT5M"), Some(Start::Ago(300_000)));
        for malformed in
            ["", "P", "P1M", "PT", "PT0", "PT5MS", "-PT1S", "P1T1H", "P99999999999999D"]
        {
            assert_eq!(ago(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn a_refusal_names_the_bounds() {
        let refusal = find(name::DELIVERY_LIMIT).unwrap().canonical("0").unwrap_err();
        assert_eq!(refusal.message, "share.delivery.count.limit must be 1 to 32767, not \"0\"");
    }
}
