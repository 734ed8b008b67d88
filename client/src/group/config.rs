//! Group consumer configuration.

use std::time::Duration;

use crate::consumer::{ConsumerConfig, OutOfRange};

/// Where to start a partition for which the group has committed no offset, or one beyond its end.
///
/// If the records at the group's offset were deleted, a poll returns
/// [`ConsumeError::Gap`](crate::ConsumeError::Gap), and the next one continues at the first record
/// that still exists. With [`StartAt::Error`], polls fail until the program seeks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartAt {
    /// At the first record that still exists.
    #[default]
    Earliest,
    /// At the end: the next record to be written. The member commits that offset before it reads the
    /// partition, also without `auto_commit`, so that its successor skips nothing.
    Latest,
    /// Do not start: poll returns
    /// [`GroupError::NothingCommitted`](crate::GroupError::NothingCommitted), and the program has
    /// to decide.
    Error,
}

/// Settings of a [`crate::GroupConsumer`].
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// Name of the group.
    pub group: String,
    /// Topics to read, by name. While one does not exist, polls report
    /// [`GroupError::MissingTopic`](crate::GroupError::MissingTopic) from time to time.
    pub topics: Vec<String>,
    /// Also read every topic whose whole name matches this regular expression, including future
    /// ones but no internal topics.
    pub pattern: Option<String>,
    /// Makes this a static member with this name: it keeps its partitions during a restart that
    /// takes no longer than the broker's session timeout. Each member needs a name of its own.
    pub instance: Option<String>,
    /// Rack of this process, such as an availability zone. The group prefers to assign it partitions
    /// with a replica there, and it reads from that replica: see [`crate::Consumer::with_rack`].
    pub rack: Option<String>,
    /// The assignor that this member votes for: `sticky`, `uniform` or `range`. The majority of the
    /// members decides.
    pub assignor: Option<String>,
    /// How long the program may take between two polls. After that the member leaves the group, and
    /// others get its partitions. Default: 5 min.
    pub max_poll_interval: Duration,
    /// How often a poll commits the records of earlier polls. `None`: only the program commits.
    /// Default: 5 s.
    pub auto_commit: Option<Duration>,
    /// Default: [`StartAt::Earliest`].
    pub start_at: StartAt,
    /// How to read the partitions. `out_of_range` is ignored: `start_at` decides.
    pub consumer: ConsumerConfig,
}

impl GroupConfig {
    /// The defaults, for this group. Add at least one topic or a pattern.
    pub fn new(group: impl Into<String>) -> Self {
        Self {
            group: group.into(),
            topics: Vec::new(),
            pattern: None,
            instance: None,
            rack: None,
            assignor: None,
            max_poll_interval: Duration::from_mins(5),
            auto_commit: Some(Duration::from_secs(5)),
            start_at: StartAt::default(),
            consumer: ConsumerConfig::default(),
        }
    }

    /// The settings of the consumer that reads the member's partitions.
    pub(super) fn reads(&self) -> ConsumerConfig {
        let out_of_range = match self.start_at {
            StartAt::Earliest => OutOfRange::Earliest,
            StartAt::Latest => OutOfRange::Latest,
            StartAt::Error => OutOfRange::Error,
        };
        ConsumerConfig { out_of_range, ..self.consumer.clone() }
    }

    /// Adds a topic to read.
    #[must_use]
    pub fn topic(mut self, name: impl Into<String>) -> Self {
        self.topics.push(name.into());
        self
    }
}
