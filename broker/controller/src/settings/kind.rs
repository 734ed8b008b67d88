//! Value types of settings: the accepted input, the stored form and the effective value.
//!
//! Kafka accepts nonsensical numbers, and applications send them. They are therefore accepted and
//! stored as given, and the effective value is the nearest sensible one.

use std::fmt;

use tidemark_protocol::quantity::{DurationError, parse_duration_ms};

use super::quantity;

/// No limit, as Tidemark writes it. Kafka writes -1.
pub const UNLIMITED: &str = "unlimited";
/// An empty list of cleanup policies or racks, as Tidemark writes it.
pub const NONE: &str = "none";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Bytes,
    Milliseconds,
    Count,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// Taken from `low` to `high`; the nearest number from `min` to `max` is in force.
    Number {
        unit: Unit,
        low: u64,
        high: u64,
        min: u64,
        max: u64,
    },
    /// Taken from `lowest` on. What is negative or above `max` is no limit.
    Limit {
        unit: Unit,
        lowest: i64,
        min: u64,
        max: u64,
    },
    /// A whole number that may be negative.
    Plain {
        low: i64,
        high: i64,
    },
    /// A quantity, or Kafka's -1 or -2.
    LocalLimit(Unit),
    /// A number from 0 to 1.
    Ratio,
    OneOf(&'static [&'static str]),
    /// Cleanup policies, in any order.
    Policies,
    /// Replicas as `partition:broker`, or `*`.
    Replicas,
    /// Names of racks, in order.
    Racks,
    /// Any text of up to [`TEXT_BYTES_MAX`].
    Text,
}

const TEXT_BYTES_MAX: usize = 256;
const RACKS_MAX: usize = 16;
/// Enough for every replica of the largest topic that tools move at once.
const REPLICAS_BYTES_MAX: usize = 1 << 20;

/// The type of a value, as Kafka's clients are told it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    Boolean,
    String,
    Int,
    Long,
    Double,
    List,
}

impl Kind {
    pub(super) const SWITCH: Self = Self::OneOf(&["false", "true"]);

    /// The form in which a value is kept. `None`: it is not taken.
    pub(super) fn canonical(self, text: &str) -> Option<String> {
        let signed = |low: i64, high: i64| {
            let number = text.parse().ok()?;
            (low..=high).contains(&number).then(|| number.to_string())
        };
        match self {
            Self::Number { unit, low, high, .. } => {
                let number = quantity::parse(text, unit)?;
                (low..=high).contains(&number).then(|| number.to_string())
            }
            Self::Limit { lowest, .. } if text == UNLIMITED || signed(lowest, -1).is_some() => {
                Some(UNLIMITED.to_owned())
            }
            Self::LocalLimit(_) if text.starts_with('-') => signed(-2, 0),
            Self::Limit { unit, .. } | Self::LocalLimit(unit) => {
                let number = quantity::parse(text, unit)?;
                i64::try_from(number).ok().map(|number| number.to_string())
            }
            Self::Plain { low, high } => signed(low, high),
            Self::Ratio => {
                let ratio: f64 = text.parse().ok()?;
                (0.0..=1.0).contains(&ratio).then(|| format!("{ratio:?}"))
            }
            Self::OneOf(choices) => {
                let chosen = choices.iter().find(|choice| choice.eq_ignore_ascii_case(text));
                chosen.map(ToString::to_string)
            }
            Self::Policies => policies(text),
            Self::Racks => racks(text),
            Self::Replicas => {
                let is_replica = |one: &str| {
                    let pair = one.trim().split_once(':');
                    pair.is_some_and(|(partition, broker)| {
                        partition.parse::<u32>().is_ok() && broker.parse::<u32>().is_ok()
                    })
                };
                let fits = matches!(text, "" | "*") || text.split(',').all(is_replica);
                (fits && text.len() <= REPLICAS_BYTES_MAX).then(|| text.to_owned())
            }
            Self::Text => (text.len() <= TEXT_BYTES_MAX).then(|| text.to_owned()),
        }
    }

    /// What to write instead of a text that is not taken.
    pub(super) fn cure(self, text: &str) -> String {
        let is_duration = matches!(
            self,
            Self::Number { unit: Unit::Milliseconds, .. }
                | Self::Limit { unit: Unit::Milliseconds, .. }
                | Self::LocalLimit(Unit::Milliseconds)
        );
        match parse_duration_ms(text) {
            Err(error @ DurationError::AmbiguousUnit) if is_duration => error.to_string(),
            _ => format!("expected {self}"),
        }
    }

    /// What is in force of a value in canonical form. In the form of the first release, which nodes
    /// of that release read.
    pub(super) fn in_force(self, canonical: &str) -> String {
        let number = canonical.parse::<u64>();
        match (self, number) {
            (Self::Number { min, max, .. }, Ok(number)) => number.clamp(min, max).to_string(),
            (Self::Limit { max, .. }, Ok(number)) if number > max => UNLIMITED.to_owned(),
            (Self::Limit { min, .. }, Ok(number)) => number.max(min).to_string(),
            (Self::Policies, _) => {
                let mut words: Vec<_> = canonical.split(',').collect();
                words.sort_unstable();
                words.join(",")
            }
            _ => canonical.to_owned(),
        }
    }

    pub(super) fn value_type(self) -> ValueType {
        // The largest size of a segment is one more than an `int` holds.
        let fits_int = |high: u64| high <= 1 << 31;
        match self {
            Self::Number { high, .. } if fits_int(high) => ValueType::Int,
            Self::Plain { high, .. } if fits_int(high.unsigned_abs()) => ValueType::Int,
            Self::Number { .. } | Self::Limit { .. } | Self::LocalLimit(_) | Self::Plain { .. } => {
                ValueType::Long
            }
            Self::Ratio => ValueType::Double,
            Self::OneOf(["false", ..]) => ValueType::Boolean,
            Self::OneOf(_) | Self::Text => ValueType::String,
            Self::Policies | Self::Replicas | Self::Racks => ValueType::List,
        }
    }
}

/// Keeps the order and drops repetitions, as Kafka does.
fn policies(text: &str) -> Option<String> {
    if text == NONE {
        return Some(NONE.to_owned());
    }
    let mut words: Vec<String> = Vec::new();
    for word in text.split(',') {
        let word = word.trim().to_ascii_lowercase();
        if !matches!(word.as_str(), "compact" | "delete") {
            return None;
        }
        if !words.contains(&word) {
            words.push(word);
        }
    }
    Some(words.join(","))
}

/// Keeps the order and drops repetitions.
fn racks(text: &str) -> Option<String> {
    if text.is_empty() || text == NONE {
        return Some(NONE.to_owned());
    }
    let mut names = Vec::new();
    for name in text.split(',').map(str::trim) {
        if !names.contains(&name) {
            names.push(name);
        }
        let is_name =
            (1..=TEXT_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
        if !is_name || name == NONE || names.len() > RACKS_MAX {
            return None;
        }
    }
    Some(names.join(","))
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number { unit: Unit::Bytes, low, high, .. } => {
                write!(out, "a size from {low} to {high} bytes, as in 1048576 or 1MiB")
            }
            Self::Number { unit: Unit::Milliseconds, low, .. } => {
                write!(out, "a duration of at least {low} ms, as in 90s or 7d")
            }
            Self::Number { unit: Unit::Count, low, high, .. } => {
                write!(out, "a number from {low} to {high}")
            }
            Self::Limit { unit: Unit::Milliseconds, .. } => {
                out.write_str("a duration, as in 90s or 7d, or unlimited")
            }
            Self::Limit { .. } => out.write_str("a size, as in 10GiB, or unlimited"),
            Self::LocalLimit(Unit::Bytes) => out.write_str("a size, as in 10GiB, or -1 or -2"),
            Self::LocalLimit(_) => out.write_str("a duration, as in 90s or 7d, or -1 or -2"),
            Self::Plain { low, high } => write!(out, "a whole number from {low} to {high}"),
            Self::Ratio => out.write_str("a number from 0 to 1, as in 0.5"),
            Self::OneOf([only]) => out.write_str(only),
            Self::OneOf(choices) => {
                let (last, rest) = choices.split_last().expect("no setting has no choices");
                write!(out, "{} or {last}", rest.join(", "))
            }
            Self::Policies => out.write_str("delete, compact or compact,delete"),
            Self::Replicas => out.write_str("* or replicas as in 0:1,0:2 (partition:broker)"),
            Self::Racks => write!(out, "up to {RACKS_MAX} racks, as in zone-a,zone-b, or none"),
            Self::Text => write!(out, "a string of up to {TEXT_BYTES_MAX} bytes"),
        }
    }
}
