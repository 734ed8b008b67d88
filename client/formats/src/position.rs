//! The grammar of positions (offsets and times), the same for `consume`, `topic trim`,
//! `group seek` and the HTTP and gRPC API.
//!
//! Pure: the current time is an argument, and the caller looks up the offsets of times between
//! parsing and resolving.

use tidemark_protocol::{
    Offset, TimestampMs,
    quantity::{DurationError, parse_duration_ms},
};

/// Why a text is not a position or a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PositionError {
    pub message: String,
    pub hint: Option<&'static str>,
}

impl PositionError {
    fn new(message: String) -> Self {
        Self { message, hint: None }
    }

    /// The error for a text that has a duration with an ambiguous unit.
    fn of_ambiguous(text: &str) -> Option<Self> {
        let cure = DurationError::AmbiguousUnit;
        let is_ambiguous = text.split(['@', '-', ':']).any(|it| parse_duration_ms(it) == Err(cure));
        is_ambiguous.then(|| Self::new(format!("`{text}` is not a position; {cure}")))
    }
}

/// Single positions, for `--help` and for parse errors.
pub const POSITIONS: &str = "  start               the first record (also earliest, beginning)
  end                 after the last record (also latest)
  47                  offset 47
  +10                 10 records after the start
  -10                 10 records before the end
  @2026-02-14         the first record of that day, UTC
  @2026-02-14T10:30:00Z   the first record at that time or later (RFC 3339; UTC without a zone)
  @1771065000000      the same in Unix milliseconds (10 digits: seconds)
  @-1h                one hour ago (ms, s, m, h, d, w; also 1h30m)";

/// Ranges, for `consume`.
pub const RANGES: &str = "\
A range is FROM:TO. Either side may be left out; the record at TO is not included:
  100:200             offsets 100 to 199
  100:+5              5 records from offset 100 on
  :end                all records up to now
  @-1h:@-5m           from one hour ago to five minutes ago (also @-1h:-5m)
  @2026-02-14:1h      one hour from that time on";

/// A position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    Start,
    End,
    At(Offset),
    /// This many records after the start. As TO of a range: after FROM.
    Plus(u64),
    /// This many records before the end.
    Minus(u64),
    /// The first record with this timestamp or a later one.
    Time(TimestampMs),
}

/// `FROM:TO`; TO is exclusive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Range {
    pub from: Option<Point>,
    pub to: Option<Point>,
}

/// What is needed to turn a [`Point`] into an offset.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    /// Log start offset.
    pub start: Offset,
    /// High watermark.
    pub end: Offset,
    /// The offset of the time in FROM, if FROM is a time.
    pub from_time: Option<Offset>,
    /// The offset of the time in TO, if TO is a time.
    pub to_time: Option<Offset>,
}

impl Point {
    /// Parses one position. Relative times count from `now_ms`.
    pub fn parse(text: &str, now_ms: TimestampMs) -> Result<Self, PositionError> {
        point(text, now_ms).ok_or_else(|| {
            let message = format!("`{text}` is not a position. Positions are:\n{POSITIONS}");
            PositionError::of_ambiguous(text).unwrap_or(PositionError::new(message))
        })
    }

    /// The offset of this position, limited to the offsets that the partition has.
    ///
    /// `time` is the offset of this position's time, if it is one.
    pub fn resolve(self, extent: &Extent, time: Option<Offset>) -> Offset {
        let offset = match self {
            Self::Start => extent.start,
            Self::End => extent.end,
            Self::At(offset) => offset,
            Self::Plus(count) => extent.start.saturating_add(count),
            Self::Minus(count) => extent.end.saturating_sub(count),
            Self::Time(_) => time.expect("the caller looks up every time before it resolves"),
        };
        offset.clamp(extent.start, extent.end.max(extent.start))
    }

    /// The time whose offset the caller must look up.
    pub fn time(self) -> Option<TimestampMs> {
        match self {
            Self::Time(timestamp_ms) => Some(timestamp_ms),
            _ => None,
        }
    }
}

impl Range {
    /// Parses `FROM`, `FROM:TO`, `:TO` or `FROM:`.
    pub fn parse(text: &str, now_ms: TimestampMs) -> Result<Self, PositionError> {
        // Times contain colons, too. So try the whole text as one position first, then each colon
        // as the separator.
        if let Some(from) = point(text, now_ms) {
            return Ok(Self { from: Some(from), to: None });
        }
        for (at, _) in text.match_indices(':') {
            let (left, right) = (&text[..at], &text[at + 1..]);
            let from = if left.is_empty() { None } else { point(left, now_ms) };
            if from.is_none() && !left.is_empty() {
                continue;
            }
            if right.is_empty() {
                return Ok(Self { from, to: None });
            }
            if let Some(to) = stop(right, from, now_ms) {
                return Self { from, to: Some(to) }.check(text);
            }
        }
        let message = format!(
            "`{text}` is neither a position nor a range. Positions are:\n{POSITIONS}\n{RANGES}"
        );
        Err(PositionError::of_ambiguous(text).unwrap_or(PositionError::new(message)))
    }

    /// Refuses ranges that are empty in every partition.
    fn check(self, text: &str) -> Result<Self, PositionError> {
        let backwards = match (self.from, self.to) {
            (Some(Point::At(from)), Some(Point::At(to))) => from >= to,
            (Some(Point::Time(from)), Some(Point::Time(to))) => from >= to,
            (Some(Point::Minus(from)), Some(Point::Minus(to))) => from <= to,
            (Some(Point::End), Some(Point::Start)) => true,
            _ => false,
        };
        if backwards {
            return Err(PositionError {
                message: format!("the range `{text}` ends before it begins"),
                hint: Some("a range is FROM:TO, without the record at TO"),
            });
        }
        Ok(self)
    }

    /// The first offset to read, and the offset to stop before, if any.
    pub fn resolve(&self, extent: &Extent) -> (Offset, Option<Offset>) {
        let from = match self.from {
            // An offset beyond the end stays as it is: the caller waits for it.
            Some(Point::At(offset)) => offset.max(extent.start),
            // So does that of a time, which may lie behind an open transaction.
            Some(Point::Time(_)) if let Some(offset) = extent.from_time => offset.max(extent.start),
            Some(point) => point.resolve(extent, extent.from_time),
            None => extent.start,
        };
        let to = self.to.map(|to| match to {
            Point::At(offset) => offset,
            Point::Plus(count) => from.saturating_add(count),
            point => point.resolve(extent, extent.to_time),
        });
        (from, to)
    }
}

fn point(text: &str, now_ms: TimestampMs) -> Option<Point> {
    match text {
        "start" | "beginning" | "earliest" | "oldest" => return Some(Point::Start),
        "end" | "latest" | "newest" => return Some(Point::End),
        _ => {}
    }
    if let Some(time) = text.strip_prefix('@') {
        return timestamp(time, now_ms).map(Point::Time);
    }
    if let Some(count) = text.strip_prefix('+') {
        return digits(count).map(Point::Plus);
    }
    if let Some(count) = text.strip_prefix('-') {
        return digits(count).map(Point::Minus);
    }
    digits(text).map(Point::At)
}

/// Parses the TO of a range. After a time, the `@` is optional and a duration counts from FROM.
fn stop(text: &str, from: Option<Point>, now_ms: TimestampMs) -> Option<Point> {
    let Some(Point::Time(from_ms)) = from else { return point(text, now_ms) };
    let bare = text.strip_prefix('@').unwrap_or(text);
    if let Some(length_ms) = parse_duration_ms(bare).ok().filter(|_| bare != "0") {
        return from_ms.checked_add(length_ms.try_into().ok()?).map(Point::Time);
    }
    match text {
        _ if matches!(point(text, now_ms), Some(Point::Start | Point::End)) => point(text, now_ms),
        _ if text.starts_with('+') => point(text, now_ms),
        _ => timestamp(bare, now_ms).map(Point::Time),
    }
}

/// Parses a time as it follows `@`.
pub fn timestamp(text: &str, now_ms: TimestampMs) -> Option<TimestampMs> {
    if text == "now" {
        return Some(now_ms);
    }
    if let Some(back) = text.strip_prefix('-') {
        let back_ms = i64::try_from(parse_duration_ms(back).ok()?).ok()?;
        return now_ms.checked_sub(back_ms).map(|ms| ms.max(0));
    }
    // Eight digits are a date, such as 20260214. Other lengths than those of Unix times are more
    // likely a date with a time than a moment before 2001 or after 2286.
    if let Some(number) = digits(text).filter(|_| text.len() != "20260214".len()) {
        let number = i64::try_from(number).ok()?;
        return match text.len() {
            10 => Some(number * 1_000),
            13 => Some(number),
            _ => (number == 0).then_some(0),
        };
    }
    let millisecond = if let Ok(timestamp) = text.parse::<jiff::Timestamp>() {
        timestamp.as_millisecond()
    } else if let Ok(date) = text.parse::<jiff::civil::DateTime>()
        && text.len() != "2026-02-14T10".len()
    {
        date.to_zoned_datetime(jiff::tz::TimeZone::UTC).ok()?.timestamp().as_millisecond()
    } else {
        return None;
    };
    (millisecond >= 0).then_some(millisecond)
}

fn digits(text: &str) -> Option<u64> {
    // `u64::from_str` accepts a sign, which means something else here.
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-02-14T10:30:00Z
    const NOW: TimestampMs = 1_771_065_000_000;
    const HOUR: TimestampMs = 3_600_000;
    const EXTENT: Extent = Extent { start: 10, end: 110, from_time: None, to_time: None };

    fn range(text: &str) -> (Option<Point>, Option<Point>) {
        let range = Range::parse(text, NOW).unwrap_or_else(|error| panic!("{text}: {error:?}"));
        (range.from, range.to)
    }

    fn resolved(text: &str) -> (Offset, Option<Offset>) {
        Range::parse(text, NOW).unwrap().resolve(&EXTENT)
    }

    #[test]
    fn single_places_are_read() {
        assert_eq!(range("start"), (Some(Point::Start), None));
        assert_eq!(range("end"), (Some(Point::End), None));
        assert_eq!(range("earliest:latest"), (Some(Point::Start), Some(Point::End)));
        assert_eq!(range("47"), (Some(Point::At(47)), None));
        assert_eq!(range("47:"), (Some(Point::At(47)), None));
        assert_eq!(range("+10"), (Some(Point::Plus(10)), None));
        assert_eq!(range("-10"), (Some(Point::Minus(10)), None));
    }

    #[test]
    fn times_are_read_in_every_spelling() {
        let time = |text| range(text).0.and_then(Point::time).expect("a time");
        assert_eq!(time("@2026-02-14T10:30:00Z"), NOW);
        assert_eq!(time("@2026-02-14T10:30:00"), NOW);
        assert_eq!(time("@2026-02-14T10:30"), NOW);
        assert_eq!(time("@2026-02-14T11:30:00+01:00"), NOW);
        assert_eq!(time("@2026-02-14T10:30:00.250Z"), NOW + 250);
        assert_eq!(time("@1771065000000"), NOW);
        assert_eq!(time("@1771065000"), NOW);
        assert_eq!(time("@2026-02-14"), NOW - 10 * HOUR - HOUR / 2);
        assert_eq!(time("@20260214"), time("@2026-02-14"));
        assert_eq!(time("@0"), 0);
        assert_eq!(time("@-1h30m"), NOW - HOUR - HOUR / 2);
        assert_eq!(time("@now"), NOW);
    }

    #[test]
    fn ranges_are_split_at_the_colon_that_separates_and_not_at_one_inside_a_time() {
        let both = |from, to| (Some(from), Some(to));
        assert_eq!(range(":end"), (None, Some(Point::End)));
        assert_eq!(range("100:200"), both(Point::At(100), Point::At(200)));
        assert_eq!(range("-20:-10"), both(Point::Minus(20), Point::Minus(10)));
        assert_eq!(range("start:+5"), both(Point::Start, Point::Plus(5)));
        assert_eq!(
            range("@2026-02-14T09:30:00Z:2026-02-14T10:30:00Z"),
            both(Point::Time(NOW - HOUR), Point::Time(NOW))
        );
        assert_eq!(
            range("@2026-02-14T09:30:@2026-02-14T10:30"),
            both(Point::Time(NOW - HOUR), Point::Time(NOW))
        );
        assert_eq!(range("@-2h:-1h"), both(Point::Time(NOW - 2 * HOUR), Point::Time(NOW - HOUR)));
        assert_eq!(range("@-2h:@-1h"), both(Point::Time(NOW - 2 * HOUR), Point::Time(NOW - HOUR)));
        assert_eq!(range("@-2h:1h"), both(Point::Time(NOW - 2 * HOUR), Point::Time(NOW - HOUR)));
        assert_eq!(range("@-2h:end"), both(Point::Time(NOW - 2 * HOUR), Point::End));
        assert_eq!(range("@-2h:+7"), both(Point::Time(NOW - 2 * HOUR), Point::Plus(7)));
        assert_eq!(range("5:@-1h"), both(Point::At(5), Point::Time(NOW - HOUR)));
    }

    #[test]
    fn nonsense_is_refused_with_the_grammar() {
        for wrong in [
            "",
            ":x",
            "--5",
            "++5",
            "+",
            "@",
            "@yesterdy",
            "1.5",
            "@-",
            "tail",
            "5:x",
            "@2026-13-01",
            "@2026",
            "@14022026",
            "@202602141030",
            "@20260214103000",
        ] {
            let error = Range::parse(wrong, NOW).expect_err(wrong);
            assert!(error.message.contains("@-1h:@-5m"), "{}", error.message);
        }
    }

    #[test]
    fn ranges_that_run_backwards_are_refused() {
        for wrong in ["200:100", "7:7", "-5:-10", "@-1h:-2h", "end:start"] {
            let error = Range::parse(wrong, NOW).expect_err(wrong);
            assert!(error.message.contains("ends before"), "{}", error.message);
        }
    }

    #[test]
    fn places_resolve_within_what_the_partition_has() {
        assert_eq!(resolved("start"), (10, None));
        assert_eq!(resolved("end"), (110, None));
        assert_eq!(resolved("+5"), (15, None));
        assert_eq!(resolved("-5"), (105, None));
        assert_eq!(resolved("-5000"), (10, None));
        assert_eq!(resolved("+5000"), (110, None));
        assert_eq!(resolved("3"), (10, None));
        assert_eq!(resolved("500"), (500, None), "an offset that is not there yet is waited for");
        assert_eq!(resolved(":end"), (10, Some(110)));
        assert_eq!(resolved("50:+7"), (50, Some(57)));
        assert_eq!(resolved("50:60"), (50, Some(60)));
        let timed = Extent { from_time: Some(70), to_time: Some(90), ..EXTENT };
        assert_eq!(Range::parse("@-2h:-1h", NOW).unwrap().resolve(&timed), (70, Some(90)));
    }

    #[test]
    fn the_example_of_every_line_of_the_grammar_parses() {
        for line in POSITIONS.lines().chain(RANGES.lines()).filter(|line| line.starts_with("  ")) {
            let example = line.split_whitespace().next().expect("an example");
            Range::parse(example, NOW).unwrap_or_else(|error| panic!("{example}: {error:?}"));
        }
    }
}
