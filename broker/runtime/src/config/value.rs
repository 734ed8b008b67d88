//! Kinds of setting values: how each is parsed and formatted.
//!
//! A kind parses text from any source the same way, so a size means the same in a file, an
//! environment variable and a flag. Kinds know nothing of particular settings or of the source of a
//! text.

mod console;

use std::{
    collections::BTreeMap,
    fmt::Debug,
    net::IpAddr,
    path::{self, PathBuf},
    time::Duration,
};

use tidemark_controller::FeatureLevel;
use tidemark_protocol::quantity::{parse_bytes, parse_duration_ms};

pub use self::console::ConsoleLevel;
use super::memory_limit;

/// A kind of value. `Value` is what the program uses; the text is what people write.
pub trait Kind {
    type Value: Clone + PartialOrd + Debug;
    /// The placeholder for the value in `--help`.
    const PLACEHOLDER: &'static str;
    /// Parses a value. The error completes the sentence "`listen` …".
    fn parse(text: &str) -> Result<Self::Value, String>;
    /// Formats the value so that [`Kind::parse`] reads it back.
    fn render(value: &Self::Value) -> String;
}

/// A number of bytes: `1048576`, `1MiB`, `1.5GiB`, `100MB`.
#[derive(Debug)]
pub struct Bytes;

/// Units for formatting, largest first.
const BYTE_UNITS: &[(&str, u64)] =
    &[("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

impl Kind for Bytes {
    type Value = u64;
    const PLACEHOLDER: &'static str = "SIZE";

    fn parse(text: &str) -> Result<u64, String> {
        parse_bytes(text)
            .ok_or_else(|| format!("must be a size such as 64MiB, 1.5GiB or 4096, not `{text}`"))
    }

    fn render(value: &u64) -> String {
        for (unit, scale) in BYTE_UNITS {
            if *value > 0 && value.is_multiple_of(*scale) {
                return format!("{}{unit}", value / scale);
            }
        }
        format!("{value}B")
    }
}

/// A number of bytes, or `auto` for one that follows from other settings.
#[derive(Debug)]
pub struct DerivedBytes;

impl Kind for DerivedBytes {
    type Value = Option<u64>;
    const PLACEHOLDER: &'static str = "SIZE";

    fn parse(text: &str) -> Result<Option<u64>, String> {
        if text == "auto" {
            return Ok(None);
        }
        let bytes = parse_bytes(text).filter(|bytes| *bytes >= 1 << 20);
        bytes.map(Some).ok_or_else(|| format!("must be `auto` or at least 1MiB, not `{text}`"))
    }

    fn render(value: &Option<u64>) -> String {
        value.as_ref().map_or_else(|| "auto".to_owned(), Bytes::render)
    }
}

/// An amount of memory, or `auto` for a share of what the process may use. The value is resolved when it is read.
#[derive(Debug)]
pub struct Memory;

impl Kind for Memory {
    type Value = u64;
    const PLACEHOLDER: &'static str = "SIZE";

    fn parse(text: &str) -> Result<u64, String> {
        if text == "auto" {
            return Ok(memory_limit::default_budget_bytes());
        }
        parse_bytes(text)
            .ok_or_else(|| format!("must be `auto` or a size such as 512MiB, not `{text}`"))
    }

    fn render(value: &u64) -> String {
        Bytes::render(value)
    }
}

/// A duration, to the millisecond: `250ms`, `5s`, `10m`, `10min`, `1h30m`, `7d`.
#[derive(Debug)]
pub struct Time;

/// Units for formatting, largest first.
const TIME_UNITS: &[(&str, u64)] =
    &[("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

impl Kind for Time {
    type Value = Duration;
    const PLACEHOLDER: &'static str = "TIME";

    fn parse(text: &str) -> Result<Duration, String> {
        let ms = parse_duration_ms(text)
            .map_err(|cure| format!("must be a duration, not `{text}`; {cure}"))?;
        Ok(Duration::from_millis(ms))
    }

    fn render(value: &Duration) -> String {
        let ms = u64::try_from(value.as_millis()).unwrap_or(u64::MAX);
        let whole = |(_, scale): &&(&str, u64)| ms > 0 && ms.is_multiple_of(*scale);
        let (unit, scale) = TIME_UNITS.iter().find(whole).unwrap_or(&("s", 1_000));
        format!("{}{unit}", ms / scale)
    }
}

/// Yes or no.
#[derive(Debug)]
pub struct Switch;

impl Kind for Switch {
    type Value = bool;
    const PLACEHOLDER: &'static str = "BOOL";

    fn parse(text: &str) -> Result<bool, String> {
        let lower = text.trim().to_ascii_lowercase();
        lower.parse().map_err(|_neither| format!("must be true or false, not `{text}`"))
    }

    fn render(value: &bool) -> String {
        value.to_string()
    }
}

/// A whole number.
#[derive(Debug)]
pub struct Count;

impl Kind for Count {
    type Value = u32;
    const PLACEHOLDER: &'static str = "N";

    fn parse(text: &str) -> Result<u32, String> {
        text.parse().map_err(|_| format!("must be a whole number, not `{text}`"))
    }

    fn render(value: &u32) -> String {
        value.to_string()
    }
}

/// A feature level that this build supports, or `latest` for the highest.
#[derive(Debug)]
pub struct Level;

impl Kind for Level {
    type Value = FeatureLevel;
    const PLACEHOLDER: &'static str = "LEVEL";

    fn parse(text: &str) -> Result<FeatureLevel, String> {
        let latest = FeatureLevel::LATEST;
        let level = text.parse().ok().and_then(FeatureLevel::new).filter(|level| *level <= latest);
        level
            .or((text == "latest").then_some(latest))
            .ok_or_else(|| format!("must be `latest` or a number from 1 to {latest}, not `{text}`"))
    }

    fn render(value: &FeatureLevel) -> String {
        if *value == FeatureLevel::LATEST { "latest".to_owned() } else { value.to_string() }
    }
}

/// A number, or `auto` for one per `CORES` cores. The value is resolved when it is read.
#[derive(Debug)]
pub struct OnePer<const CORES: u32>;

impl<const CORES: u32> Kind for OnePer<CORES> {
    type Value = u32;
    const PLACEHOLDER: &'static str = "N";

    fn parse(text: &str) -> Result<u32, String> {
        if text == "auto" {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            let cores = u32::try_from(cores).unwrap_or(u32::MAX).min(AUTO_CORES_MAX);
            return Ok((cores / CORES).max(1));
        }
        text.parse().map_err(|_| format!("must be a whole number or `auto`, not `{text}`"))
    }

    fn render(value: &u32) -> String {
        value.to_string()
    }
}

/// With more cores than this, further threads of one kind mostly wait for each other.
const AUTO_CORES_MAX: u32 = 16;

/// An address to listen on or to connect to: `host:port`, `[v6]:port`. Names are resolved when they
/// are used.
#[derive(Debug)]
pub struct Address;

impl Kind for Address {
    type Value = String;
    const PLACEHOLDER: &'static str = "HOST:PORT";

    fn parse(text: &str) -> Result<String, String> {
        let wanted = || format!("must be host:port such as 127.0.0.1:9092, not `{text}`");
        let (host, port) = text.rsplit_once(':').ok_or_else(wanted)?;
        let bracketed = host.starts_with('[') && host.ends_with(']');
        let plausible = !host.is_empty() && (bracketed || !host.contains([':', '/', ' ']));
        if !plausible || port.parse::<u16>().is_err() {
            return Err(wanted());
        }
        Ok(text.to_owned())
    }

    fn render(value: &String) -> String {
        value.clone()
    }
}

/// An address, or none: the empty text.
#[derive(Debug)]
pub struct OptionalAddress;

impl Kind for OptionalAddress {
    type Value = Option<String>;
    const PLACEHOLDER: &'static str = "HOST:PORT";

    fn parse(text: &str) -> Result<Option<String>, String> {
        if text.is_empty() { Ok(None) } else { Address::parse(text).map(Some) }
    }

    fn render(value: &Option<String>) -> String {
        value.clone().unwrap_or_default()
    }
}

/// Origins of web pages, separated by commas, as browsers send them.
#[derive(Debug)]
pub struct Origins;

impl Kind for Origins {
    type Value = Vec<String>;
    const PLACEHOLDER: &'static str = "ORIGIN,...";

    fn parse(text: &str) -> Result<Vec<String>, String> {
        let origin = |text: &str| {
            let url =
                url::Url::parse(text).ok().filter(|it| it.path() == "/" && !text.contains('*'));
            let origin = url.map(|url| url.origin()).filter(url::Origin::is_tuple);
            origin.map(|it| it.ascii_serialization()).ok_or_else(|| {
                format!("must list origins such as https://shop.example.com, without a path or wildcard, not `{text}`")
            })
        };
        text.split(',').map(str::trim).filter(|it| !it.is_empty()).map(origin).collect()
    }

    fn render(value: &Vec<String>) -> String {
        value.join(",")
    }
}

/// DNS names and IP addresses, separated by commas. Names are converted to lower case.
#[derive(Debug)]
pub struct Hosts;

impl Kind for Hosts {
    type Value = Vec<String>;
    const PLACEHOLDER: &'static str = "HOST,...";

    fn parse(text: &str) -> Result<Vec<String>, String> {
        let is_label = |label: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            (1..=63).contains(&label.len()) && label.chars().all(is_allowed)
        };
        let host = |text: &str| match text.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) => Ok(address.to_string()),
            Err(_) if text.len() <= 253 && text.split('.').all(is_label) => {
                Ok(text.to_ascii_lowercase())
            }
            Err(_) => Err(format!(
                "must list DNS names or IP addresses without a scheme, port or wildcard, not `{text}`"
            )),
        };
        text.split(',').map(str::trim).filter(|text| !text.is_empty()).map(host).collect()
    }

    fn render(value: &Vec<String>) -> String {
        value.join(",")
    }
}

/// Any text, or none: the empty text.
#[derive(Debug)]
pub struct OptionalText;

impl Kind for OptionalText {
    type Value = Option<String>;
    const PLACEHOLDER: &'static str = "TEXT";

    fn parse(text: &str) -> Result<Option<String>, String> {
        Ok((!text.is_empty()).then(|| text.to_owned()))
    }

    fn render(value: &Option<String>) -> String {
        value.clone().unwrap_or_default()
    }
}

/// The URL of a bucket, or nothing.
#[derive(Debug)]
pub struct OptionalBucket;

impl Kind for OptionalBucket {
    type Value = Option<tidemark_bucket::BucketUrl>;
    const PLACEHOLDER: &'static str = "URL";

    fn parse(text: &str) -> Result<Self::Value, String> {
        let url = (!text.is_empty()).then(|| text.parse());
        url.transpose().map_err(|error: tidemark_bucket::BucketError| error.to_string())
    }

    fn render(value: &Self::Value) -> String {
        value.as_ref().map_or_default(ToString::to_string)
    }
}

/// Nodes with their addresses: `1@host:port,2@host:port`. Ordered by node id.
#[derive(Debug)]
pub struct Controllers;

impl Kind for Controllers {
    type Value = BTreeMap<u32, String>;
    const PLACEHOLDER: &'static str = "ID@HOST:PORT,...";

    fn parse(text: &str) -> Result<BTreeMap<u32, String>, String> {
        let mut controllers = BTreeMap::new();
        for one in text.split(',').map(str::trim).filter(|one| !one.is_empty()) {
            let wanted = || format!("must list nodes as 1@host:port, not `{one}`");
            let (node, address) = one.split_once('@').ok_or_else(wanted)?;
            let node = node.parse().map_err(|_| wanted())?;
            let address = Address::parse(address).map_err(|_| wanted())?;
            if controllers.insert(node, address).is_some() {
                return Err(format!("names node {node} twice"));
            }
        }
        if controllers.len() > CONTROLLERS_MAX {
            return Err(format!("names more than {CONTROLLERS_MAX} controllers"));
        }
        Ok(controllers)
    }

    fn render(value: &BTreeMap<u32, String>) -> String {
        let all: Vec<_> = value.iter().map(|(node, address)| format!("{node}@{address}")).collect();
        all.join(",")
    }
}

/// Every decision waits for a majority of the controllers.
const CONTROLLERS_MAX: usize = 9;

/// The roles of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Roles {
    Broker,
    Controller,
    Both,
}

impl Roles {
    pub fn is_broker(self) -> bool {
        self != Self::Controller
    }

    pub fn is_controller(self) -> bool {
        self != Self::Broker
    }
}

/// A local path. A relative one starts at the working directory.
#[derive(Debug)]
pub struct DirPath;

impl Kind for DirPath {
    type Value = PathBuf;
    const PLACEHOLDER: &'static str = "DIR";

    fn parse(text: &str) -> Result<PathBuf, String> {
        if text.is_empty() {
            return Err("must name a directory".to_owned());
        }
        // Absolute from here on, so that error messages say where the directory is.
        path::absolute(text).map_err(|error| format!("cannot be made absolute: {error}"))
    }

    fn render(value: &PathBuf) -> String {
        value.display().to_string()
    }
}

/// A path to a directory, or none: the empty text.
#[derive(Debug)]
pub struct OptionalDirPath;

impl Kind for OptionalDirPath {
    type Value = Option<PathBuf>;
    const PLACEHOLDER: &'static str = "DIR";

    fn parse(text: &str) -> Result<Option<PathBuf>, String> {
        if text.is_empty() { Ok(None) } else { DirPath::parse(text).map(Some) }
    }

    fn render(value: &Option<PathBuf>) -> String {
        value.as_ref().map_or_default(DirPath::render)
    }
}

/// Log level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogFormat {
    /// For people; coloured when standard error is a terminal.
    Text,
    /// One JSON object a line, for collectors.
    Json,
}

/// What a node with `security_dir` does in a cluster that does not enforce ACLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecurityTransition {
    /// The operator has not chosen.
    Auto,
    Enforce,
    Open,
}

macro_rules! choices {
    ($name:ident, $placeholder:literal, $($variant:ident = $text:literal),+) => {
        impl Kind for $name {
            type Value = Self;
            const PLACEHOLDER: &'static str = $placeholder;

            fn parse(text: &str) -> Result<Self, String> {
                match text.trim().to_ascii_lowercase().as_str() {
                    $($text => Ok(Self::$variant),)+
                    _ => Err(format!("must be one of {}, not `{text}`", [$($text),+].join(", "))),
                }
            }

            fn render(value: &Self) -> String {
                match value { $(Self::$variant => $text.to_owned()),+ }
            }
        }
    };
}
pub(crate) use choices;

choices!(
    LogLevel,
    "LEVEL",
    Error = "error",
    Warn = "warn",
    Info = "info",
    Debug = "debug",
    Trace = "trace"
);
choices!(Roles, "ROLES", Broker = "broker", Controller = "controller", Both = "both");
choices!(SecurityTransition, "MODE", Auto = "auto", Enforce = "enforce", Open = "open");
choices!(LogFormat, "FORMAT", Text = "text", Json = "json");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_read_as_people_write_them_and_come_back() {
        for (text, bytes, shown) in [
            ("0", 0, "0B"),
            ("4096", 4096, "4KiB"),
            ("64MiB", 64 << 20, "64MiB"),
            ("64 mib", 64 << 20, "64MiB"),
            ("1.5GiB", 3 << 29, "1536MiB"),
            ("100MB", 100_000_000, "100000000B"),
            ("7B", 7, "7B"),
            ("40M", 40 << 20, "40MiB"),
            ("2g", 2 << 30, "2GiB"),
        ] {
            assert_eq!(Bytes::parse(text), Ok(bytes), "{text}");
            assert_eq!(Bytes::render(&bytes), shown);
            assert_eq!(Bytes::parse(shown), Ok(bytes), "{shown}");
        }
        for text in ["", "MiB", "1XB", "-1", "1.2.3", "99999999999TiB", "1e3"] {
            assert!(Bytes::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_read_as_people_write_them_and_come_back() {
        for (text, ms, shown) in [
            ("250ms", 250, "250ms"),
            ("0", 0, "0s"),
            ("5s", 5_000, "5s"),
            ("1.5s", 1_500, "1500ms"),
            ("90s", 90_000, "90s"),
            ("48h", 172_800_000, "2d"),
            ("10min", 600_000, "10m"),
            ("1h30m", 5_400_000, "90m"),
            ("1h 30 min", 5_400_000, "90m"),
            ("2w", 1_209_600_000, "14d"),
        ] {
            assert_eq!(Time::parse(text), Ok(Duration::from_millis(ms)), "{text}");
            assert_eq!(Time::render(&Duration::from_millis(ms)), shown);
        }
        for text in ["", "5", "s", "5 parsecs", "1h30", "h1", "6M"] {
            assert!(Time::parse(text).is_err(), "{text}: a time without its unit is a trap");
        }
    }

    #[test]
    fn controllers_are_nodes_with_addresses() {
        let text = "1@a:9092,3@[::1]:9093";
        let two = Controllers::parse(text).unwrap();
        assert_eq!(two.get(&3).map(String::as_str), Some("[::1]:9093"));
        assert_eq!(Controllers::render(&two), text);
        assert_eq!(Controllers::parse(""), Ok(BTreeMap::new()));
        for text in ["a:9092", "-1@a:9092", "1@a", "1@a:1,1@b:1", "x@a:1"] {
            assert!(Controllers::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn hosts_are_names_and_addresses() {
        let hosts = Hosts::parse("Kafka.example.com, 10.0.0.7,[0::1]").unwrap();
        assert_eq!(Hosts::render(&hosts), "kafka.example.com,10.0.0.7,::1");
        for text in ["host:9092", "https://host", "*.example.com", "a..b", "a b"] {
            assert!(Hosts::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn addresses_need_a_host_and_a_port() {
        for text in ["127.0.0.1:9092", "[::1]:0", "broker-1.example:9092"] {
            assert!(Address::parse(text).is_ok(), "{text}");
        }
        for text in ["9092", ":9092", "host:", "host:70000", "::1:9092", "http://h:1"] {
            assert!(Address::parse(text).is_err(), "{text}");
        }
    }
}
