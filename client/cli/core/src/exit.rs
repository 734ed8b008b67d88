//! Exit codes, and the error that carries one with a message and a hint.
//!
//! Exit codes are an interface: scripts depend on them, so they never change their meaning.

use std::fmt;

use tidemark_protocol::{ErrorCode, Failure};

use crate::{format::output, position::PositionError};

/// Exit code of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The command succeeded.
    Success = 0,
    /// It failed for a reason without a code of its own.
    Error = 1,
    /// The command line is wrong; nothing was done.
    Usage = 2,
    /// A topic, partition, group, broker or file does not exist.
    NotFound = 3,
    /// Something exists already or is in the wrong state, or the user did not confirm; nothing was
    /// changed.
    Conflict = 4,
    /// The time limit passed before the outcome was known.
    Timeout = 5,
    /// The cluster answers, but is not healthy.
    Degraded = 6,
    /// Part of the work was done.
    Partial = 7,
    /// The cluster differs from the files of `apply --dry-run`.
    Drift = 8,
    /// Its terminal was closed, as shells report it (128 + SIGHUP).
    HungUp = 129,
    /// Interrupted, as shells report it (128 + SIGINT).
    Interrupted = 130,
    /// Terminated, as shells report it (128 + SIGTERM).
    Terminated = 143,
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Exit codes for the end of `--help`.
pub const EXIT_CODES_HELP: &str = "\
Exit codes:
  0 success              4 conflict, or not confirmed
  1 error                5 timed out
  2 usage error          6 cluster degraded
  3 not found            7 partial success
                         8 `apply --dry-run` has changes to make";

/// Why a command failed, and what the user can do about it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CliError {
    pub exit: Exit,
    pub message: String,
    /// What to do next, as a sentence without a full stop.
    pub hint: Option<String>,
}

impl CliError {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), hint: None }
    }

    pub fn error(message: impl Into<String>) -> Self {
        Self::new(Exit::Error, message)
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Puts what was attempted in front of the message.
    #[must_use]
    pub fn context(mut self, attempted: impl fmt::Display) -> Self {
        self.message = format!("{attempted}: {}", self.message);
        self
    }

    /// Prints the error and its hint for the user.
    pub fn report(&self) {
        output::note(format_args!("error: {self}"));
        if let Some(hint) = &self.hint {
            output::note(format_args!("  hint: {hint}"));
        }
    }

    /// The error for a broker's refusal.
    pub fn from_failure(failure: &Failure) -> Self {
        let error = Self::new(exit_for(failure.code), failure.message.clone());
        match bucket_hint(failure).or_else(|| hint_for(failure.code)) {
            Some(hint) => error.with_hint(hint),
            None => error,
        }
    }
}

impl From<PositionError> for CliError {
    fn from(PositionError { message, hint }: PositionError) -> Self {
        Self { exit: Exit::Usage, message, hint: hint.map(str::to_owned) }
    }
}

fn exit_for(code: ErrorCode) -> Exit {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownBroker
        | ErrorCode::UnknownGroup
        | ErrorCode::UnknownMember
        | ErrorCode::UnknownSubject
        | ErrorCode::UnknownSchemaVersion
        | ErrorCode::UnknownSchema
        | ErrorCode::UnknownSeek => Exit::NotFound,
        ErrorCode::TopicExists
        | ErrorCode::OffsetOutOfRange
        | ErrorCode::FencedLeaderEpoch
        | ErrorCode::IneligibleReplica
        | ErrorCode::DuplicateBroker
        | ErrorCode::WrongCluster
        | ErrorCode::ChangeInProgress
        | ErrorCode::GroupNotEmpty
        | ErrorCode::GroupFull
        | ErrorCode::UnreleasedInstance
        | ErrorCode::IncompatibleSchema
        | ErrorCode::SchemaReferenced
        | ErrorCode::SchemaAlreadyDeleted
        | ErrorCode::SchemaNotDeleted
        | ErrorCode::RegistryForbids
        | ErrorCode::FencedInstance => Exit::Conflict,
        ErrorCode::InvalidTopicName
        | ErrorCode::InvalidPartitions
        | ErrorCode::InvalidConfig
        | ErrorCode::InvalidGroup
        | ErrorCode::InvalidSubject
        | ErrorCode::InvalidRegex
        | ErrorCode::UnknownAssignor
        | ErrorCode::TooLarge
        | ErrorCode::BatchTooLarge => Exit::Usage,
        ErrorCode::Timeout => Exit::Timeout,
        _ => Exit::Error,
    }
}

/// Failures of the bucket share their codes with those of a disk, so only the message tells them apart.
fn bucket_hint(failure: &Failure) -> Option<&'static str> {
    let says = |text| failure.message.contains(text);
    match failure.code {
        _ if !says(" the bucket") => None,
        ErrorCode::StorageFailed if says("format version") => Some("upgrade the brokers"),
        ErrorCode::StorageFailed | ErrorCode::CorruptData => Some(
            "`tidemark bucket verify URL --deep` lists the damaged objects; put them back, or skip \
             their records with --offset",
        ),
        ErrorCode::NotReady => Some(
            "`tidemark bucket status` shows the state of the bucket; records on the brokers' disks \
             can still be read, for example with --last",
        ),
        _ => None,
    }
}

fn hint_for(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::UnknownTopicOrPartition => {
            "`tidemark topic list` shows all topics, `tidemark topic create` creates one"
        }
        ErrorCode::UnknownSubject => {
            "`tidemark schema list` shows all subjects, `tidemark schema register` creates one"
        }
        ErrorCode::IncompatibleSchema => {
            "change the schema, or the level with `tidemark schema config SUBJECT --compatibility`"
        }
        ErrorCode::UnknownGroup => "`tidemark group list` shows all groups",
        ErrorCode::UnknownTransaction => "`tidemark txn list` shows all transactional ids",
        ErrorCode::GroupNotEmpty => "`tidemark group describe GROUP` shows its members",
        ErrorCode::UnknownSeek => {
            "`tidemark group history GROUP` shows the changes that can be undone"
        }
        ErrorCode::NotCoordinator | ErrorCode::CoordinatorLoading => {
            "the coordinator is moving or still loading; retry in a moment"
        }
        ErrorCode::TopicExists => "add --if-not-exists to accept an existing topic",
        ErrorCode::InvalidConfig => {
            "`tidemark topic describe TOPIC --all` lists every setting with its default"
        }
        ErrorCode::OffsetOutOfRange => {
            "`tidemark topic describe TOPIC` shows the first and last offsets"
        }
        ErrorCode::BatchTooLarge | ErrorCode::TooLarge => {
            "raise the limit with `tidemark topic alter TOPIC --set max_batch_bytes=...`, or send smaller records"
        }
        ErrorCode::Timeout => {
            "the request may still take effect: check before you retry, or raise --timeout"
        }
        ErrorCode::NotReady | ErrorCode::NotController | ErrorCode::NotLeader => {
            "a broker is starting or stopping, or leadership is moving; `tidemark cluster health \
             --wait 30s` waits for the cluster to recover"
        }
        ErrorCode::DiskFull => {
            "free disk space, for example with `tidemark topic trim` or `tidemark topic delete`; reading still works"
        }
        ErrorCode::StorageFailed => {
            "the broker no longer accepts writes; `tidemark broker describe` and the broker's \
             log name the failed directory"
        }
        ErrorCode::CorruptData => {
            "`tidemark topic describe TOPIC` lists the corrupt offsets; skip them with --offset"
        }
        ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend => {
            "the ISR is too small; `tidemark cluster health` lists the missing brokers"
        }
        ErrorCode::UnknownBroker => {
            "`tidemark broker list` shows the brokers, `tidemark cluster quorum` the controllers"
        }
        ErrorCode::IneligibleReplica => {
            "`tidemark partition describe` shows the in-sync replicas (ISR)"
        }
        ErrorCode::ChangeInProgress => {
            "another change is in progress; `tidemark cluster quorum` and `tidemark partition \
             move` show it"
        }
        ErrorCode::UnsupportedApi => {
            "the broker is older than this program; compare `tidemark version` with `tidemark broker describe`"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_keeps_its_message_and_gains_a_code_and_a_hint() {
        let failure = Failure::new(ErrorCode::UnknownTopicOrPartition, "no topic `ordrs`");
        let error = CliError::from_failure(&failure).context("describe");
        assert_eq!(error.exit, Exit::NotFound);
        assert_eq!(error.to_string(), "describe: no topic `ordrs`");
        assert!(error.hint.is_some_and(|hint| hint.contains("topic list")));
    }

    #[test]
    fn damage_in_the_bucket_is_not_blamed_on_a_disk() {
        let hint = |failure: Failure| CliError::from_failure(&failure).hint.unwrap_or_default();
        let corrupt = tidemark_bucket::Catalog::decode("c/catalog/1.json", b"?").unwrap_err();
        for error in [tidemark_bucket::BucketError::missing("c/0-1.log"), corrupt] {
            assert!(hint(error.into()).contains("bucket verify"));
        }
        assert!(hint(Failure::new(ErrorCode::StorageFailed, "fsync")).contains("broker describe"));
    }

    #[test]
    fn exit_codes_are_the_documented_numbers() {
        let codes = [
            Exit::Success,
            Exit::Error,
            Exit::Usage,
            Exit::NotFound,
            Exit::Conflict,
            Exit::Timeout,
            Exit::Degraded,
            Exit::Partial,
        ];
        assert_eq!(codes.map(|exit| exit as u8), [0, 1, 2, 3, 4, 5, 6, 7]);
        for (code, exit) in codes.into_iter().enumerate() {
            assert!(EXIT_CODES_HELP.contains(&format!("{code} ")), "{exit:?} is not in the help");
        }
    }
}
