//! Refuses records that the topic would reject, or would delete as soon as they arrive.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use tidemark_protocol::{
    Compression, TimestampMs,
    batch::{BatchBuilder, RecordHeader},
    limits::{BATCH_BYTES_MAX, RECORD_HEADERS_MAX},
    messages::SettingValue,
};

use super::RecordTemplate;
use crate::{
    exit::CliError,
    format::{input::InputRecord, quantity},
};

/// The years 2001 to 2286 in seconds. As milliseconds, these are in early 1970.
const SECONDS: Range<TimestampMs> = 1_000_000_000..10_000_000_000;
/// The year 2001 in microseconds. As milliseconds, it is beyond the year 30,000.
const MICROSECONDS_MIN: TimestampMs = 1_000_000_000_000_000;
/// Brokers raise a lower `max_batch_bytes` to this.
const BATCH_LIMIT_MIN: usize = 1 << 10;
/// More than a batch of one record adds to its key, value and headers, and than a header adds.
const BATCH_OVERHEAD_BYTES: usize = 256;
const HEADER_OVERHEAD_BYTES: usize = 10;
/// How long a topic is trusted to keep records if the user may not see its settings.
pub(super) const HIDDEN_RETENTION: Duration = Duration::from_hours(1);

/// The settings of a topic that decide on single records. Of hidden settings, only retention can
/// lose a record without an error, so [`HIDDEN_RETENTION`] replaces it.
#[derive(Debug)]
pub(super) struct Rules {
    template: RecordTemplate,
    compression: Compression,
    now_ms: TimestampMs,
    batch_bytes_max: usize,
    are_settings_hidden: bool,
    is_compacted: bool,
    /// Whether the timestamps of the input are stored.
    keeps_timestamps: bool,
    retention: Option<Duration>,
    before_max: Option<Duration>,
    after_max: Option<Duration>,
}

impl Rules {
    pub(super) fn new(
        settings: &[SettingValue],
        template: RecordTemplate,
        compression: Compression,
        now_ms: TimestampMs,
    ) -> Self {
        // The defaults of these settings apply only to Kafka's clients.
        let bound = |name: &str| {
            let setting = settings
                .iter()
                .find(|setting| setting.name == name && setting.source != "default")?;
            setting.value.parse().ok().map(Duration::from_millis)
        };
        let limit = value(settings, "max_batch_bytes").and_then(|it| it.parse().ok());
        let is_set_by_broker = value(settings, "message_timestamp_type") == Some("LogAppendTime");
        Self {
            keeps_timestamps: !template.now && !is_set_by_broker,
            template,
            compression,
            now_ms,
            batch_bytes_max: limit.unwrap_or(usize::MAX).clamp(BATCH_LIMIT_MIN, BATCH_BYTES_MAX),
            are_settings_hidden: settings.is_empty(),
            is_compacted: value(settings, "cleanup_policy")
                .is_some_and(|policy| policy.contains("compact")),
            retention: retention(settings),
            before_max: bound("message_timestamp_before_max_ms"),
            after_max: bound("message_timestamp_after_max_ms"),
        }
    }

    pub(super) fn template(&self) -> &RecordTemplate {
        &self.template
    }

    pub(super) fn batch_bytes_max(&self) -> usize {
        self.batch_bytes_max
    }

    /// The error says what is wrong with the record, and its hint what to do.
    pub(super) fn check(&self, record: &InputRecord) -> Result<(), CliError> {
        let blank = &self.template.blank;
        if self.is_compacted && record.key.is_none() && blank.key.is_none() {
            let message = format!("it has no key, and {} is compacted by key", blank.topic);
            return Err(CliError::error(message).with_hint("give every record a key"));
        }
        if let Some(timestamp_ms) = record.timestamp_ms.filter(|_| self.keeps_timestamps) {
            self.check_time(timestamp_ms)?;
        }
        self.check_size(record)
    }

    fn check_time(&self, timestamp_ms: TimestampMs) -> Result<(), CliError> {
        if SECONDS.contains(&timestamp_ms) || timestamp_ms >= MICROSECONDS_MIN {
            let unit = if timestamp_ms < SECONDS.end { "seconds" } else { "a finer unit" };
            let message = format!("its timestamp, {timestamp_ms}, is in {unit}, not milliseconds");
            return Err(CliError::error(message)
                .with_hint("convert the timestamps, or pass --now to replace them"));
        }
        let distance = Duration::from_millis(timestamp_ms.abs_diff(self.now_ms));
        let is_past = timestamp_ms < self.now_ms;
        if self.are_settings_hidden && is_past && distance > HIDDEN_RETENTION {
            let topic = &self.template.blank.topic;
            let message = format!(
                "its timestamp, {}, may be beyond the retention of {topic}, which this user may \
                 not see",
                quantity::timestamp(timestamp_ms)
            );
            return Err(CliError::error(message).with_hint(format!(
                "pass --now to give the records the current time; or {}",
                revealing(topic)
            )));
        }
        for (setting, limit) in [
            ("retention_ms", self.retention.filter(|_| is_past)),
            ("message_timestamp_before_max_ms", self.before_max.filter(|_| is_past)),
            ("message_timestamp_after_max_ms", self.after_max.filter(|_| !is_past)),
        ] {
            let Some(limit) = limit.filter(|limit| distance > *limit) else { continue };
            let topic = &self.template.blank.topic;
            let message = format!(
                "its timestamp, {}, is further from now than the {setting} of {topic}, {}",
                quantity::timestamp(timestamp_ms),
                quantity::period(limit)
            );
            return Err(CliError::error(message).with_hint(format!(
                "pass --now to give the records the current time, or raise the limit with `tidemark \
                 topic alter {topic} --set {setting}=DURATION`"
            )));
        }
        Ok(())
    }

    /// Encodes only the records that come close to a limit.
    fn check_size(&self, input: &InputRecord) -> Result<(), CliError> {
        let blank = &self.template.blank;
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let header_bytes = |header: &RecordHeader| {
            HEADER_OVERHEAD_BYTES + header.key.len() + length(&header.value)
        };
        let headers: usize = input.headers.iter().chain(&blank.headers).map(header_bytes).sum();
        let bytes = length(&input.key) + length(&blank.key) + length(&input.value) + headers;
        if BATCH_OVERHEAD_BYTES + bytes <= self.batch_bytes_max / 2
            && input.headers.len() + blank.headers.len() < RECORD_HEADERS_MAX
        {
            return Ok(());
        }
        let record = self.template.record(input.clone());
        let mut builder = BatchBuilder::new(self.compression);
        builder.push(self.now_ms, record.key.as_deref(), record.value.as_deref(), &record.headers);
        let batch = builder.build().map_err(|error| CliError::error(error.to_string()))?;
        if batch.len() <= self.batch_bytes_max {
            return Ok(());
        }
        let topic = &blank.topic;
        let message = format!(
            "it takes {} bytes, and the max_batch_bytes of {topic} is {}",
            batch.len(),
            self.batch_bytes_max
        );
        Err(CliError::error(message).with_hint(format!(
            "raise the limit with `tidemark topic alter {topic} --set max_batch_bytes=SIZE`, or \
             pass --compression"
        )))
    }
}

/// How a user gets to see the retention of a topic.
pub(super) fn revealing(topic: &str) -> String {
    format!(
        "an administrator can run `tidemark user grant USER --allow 'describe-configs topic {topic}'`"
    )
}

/// The age at which a topic's records are deleted; `None`: never.
pub fn retention(settings: &[SettingValue]) -> Option<Duration> {
    if value(settings, "cleanup_policy").is_some_and(|policy| !policy.contains("delete")) {
        return None;
    }
    value(settings, "retention_ms")?.parse().ok().map(Duration::from_millis)
}

fn value<'a>(settings: &'a [SettingValue], name: &str) -> Option<&'a str> {
    Some(&settings.iter().find(|setting| setting.name == name)?.value)
}
