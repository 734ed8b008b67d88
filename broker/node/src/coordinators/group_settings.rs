//! The settings of Streams groups, and the lookup of a setting among those of all types of groups.

use tidemark_controller::{Image, names::quote};
use tidemark_coordinator::{
    groups::streams::{ASSIGNOR, StreamsSettings},
    limits::STANDBY_REPLICAS_MAX,
};
use tidemark_protocol::{ErrorCode, Failure};
use tidemark_queue::settings::{self as of_queues, Kind, Setting, row};

pub const STREAMS_SESSION_TIMEOUT: &str = "streams.session.timeout.ms";
pub const STREAMS_HEARTBEAT_INTERVAL: &str = "streams.heartbeat.interval.ms";
pub const STREAMS_INITIAL_DELAY: &str = "streams.initial.rebalance.delay.ms";
const ASSIGNMENT_INTERVAL: &str = "streams.assignment.interval.ms";
const STANDBY_REPLICAS: &str = "streams.num.standby.replicas";
const TAGS: &str = "streams.rack.aware.assignment.tags";
const NO_EFFECT: &str = "Accepted for compatibility with Kafka; has no effect.";
const HOUR_MS: u64 = 3_600_000;

#[rustfmt::skip]
const OF_STREAMS: &[Setting] = &[
    row(STANDBY_REPLICAS, "0", Kind::Number(0..=STANDBY_REPLICAS_MAX as u64),
        "How many other processes keep a copy of each task's state."),
    row(STREAMS_SESSION_TIMEOUT, "", Kind::Number(1_000..=HOUR_MS),
        "A member is removed after this long without a heartbeat. Default: `group_session_timeout`."),
    row(STREAMS_HEARTBEAT_INTERVAL, "", Kind::Number(100..=60_000),
        "At most a third of the session timeout is used. Default: `group_heartbeat_interval`."),
    row(STREAMS_INITIAL_DELAY, "", Kind::Number(0..=HOUR_MS),
        "How long an empty group waits for more members. Default: `group_initial_rebalance_delay`."),
    row(TAGS, "", Kind::List,
        "Members without these client tags log a warning. The tags do not affect the assignment."),
    row("streams.assignor.name", ASSIGNOR, Kind::OneOf(&[ASSIGNOR]),
        "There is only one assignor."),
    row(ASSIGNMENT_INTERVAL, "1000", Kind::Number(0..=15_000),
        "The least time between two assignments. Members that join or leave meanwhile are batched."),
];

/// Kafka accepts these, but describes them only for a group that sets them.
const UNLISTED: &[Setting] = &[
    row("streams.acceptable.recovery.lag", "10000", Kind::Number(0..=u64::MAX / 2), NO_EFFECT),
    row("streams.assignor.offload.enable", "true", Kind::Switch, NO_EFFECT),
    row("streams.num.warmup.replicas", "2", Kind::Number(0..=1_000), NO_EFFECT),
    row("streams.task.offset.interval.ms", "60000", Kind::Number(1..=HOUR_MS), NO_EFFECT),
];

/// Those of share groups, and then those of Streams groups.
pub fn all() -> impl Iterator<Item = &'static Setting> {
    of_queues::SETTINGS.iter().chain(OF_STREAMS).chain(UNLISTED)
}

/// Whether it is described also for a group that does not set it.
pub fn is_listed(setting: &Setting) -> bool {
    UNLISTED.iter().all(|unlisted| unlisted.name != setting.name)
}

/// The setting of that name.
pub fn find(name: &str) -> Result<&'static Setting, Failure> {
    if !name.starts_with("streams.") {
        return of_queues::find(name);
    }
    all().find(|setting| setting.name == name).ok_or_else(|| {
        let names = OF_STREAMS.iter().map(|setting| setting.name).collect::<Vec<_>>().join(", ");
        let message = format!("{} is not a setting of Streams groups: {names}", quote(name));
        Failure::new(ErrorCode::InvalidConfig, message)
    })
}

pub fn of_streams_group(image: &Image, group: &str) -> StreamsSettings {
    let text = |name: &str| image.group_settings(group)?.get(name).filter(|it| !it.is_empty());
    let number = |name: &str| text(name)?.parse::<u64>().ok();
    let tags = text(TAGS).into_iter().flat_map(|tags| tags.split(','));
    StreamsSettings {
        session_timeout_ms: number(STREAMS_SESSION_TIMEOUT),
        heartbeat_interval_ms: number(STREAMS_HEARTBEAT_INTERVAL),
        initial_delay_ms: number(STREAMS_INITIAL_DELAY),
        assignment_interval_ms: number(ASSIGNMENT_INTERVAL),
        standby_replicas: text(STANDBY_REPLICAS).and_then(|it| it.parse().ok()).unwrap_or(0),
        required_tags: tags.map(str::to_owned).collect(),
    }
}
