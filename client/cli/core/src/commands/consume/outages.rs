//! Ends `consume -e` in a group or a queue when it waits for a partition that cannot be read.
//!
//! Only such a wait has a time limit. One for other members, or for a job's next attempt, has none.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tidemark_client::{Admin, AdminError, OffsetSpec};
use tidemark_protocol::{ErrorCode, PartitionIndex, messages::TopicMetadata};

use super::omissions::{Partition, STALL_TIMEOUT_DEFAULT, unread_error};
use crate::exit::{CliError, Exit};

/// The partitions whose leaders do not answer. The jobs of a worker share it.
pub(super) struct Outages {
    admin: Admin,
    timeout: Duration,
    questions: Vec<(String, PartitionIndex, OffsetSpec)>,
    current: RefCell<BTreeMap<Partition, Outage>>,
}

/// An unbroken series of failed requests, with the last error.
pub(super) struct Outage {
    pub(super) since: Instant,
    pub(super) cause: AdminError,
}

impl Outages {
    pub(super) fn new(admin: Admin, topics: &[TopicMetadata], timeout: Option<Duration>) -> Self {
        let mut questions = Vec::new();
        for topic in topics {
            let indexes = (0..).take(topic.partitions.len());
            questions.extend(indexes.map(|index| (topic.name.clone(), index, OffsetSpec::Latest)));
        }
        let timeout = timeout.unwrap_or(STALL_TIMEOUT_DEFAULT);
        Self { admin, timeout, questions, current: RefCell::default() }
    }

    /// Asks the leader of each partition once.
    pub(super) async fn probe(&self) {
        let began = Instant::now();
        let answers = self.admin.list_offsets_once(&self.questions).await;
        let answers = answers.unwrap_or_else(|error| vec![Err(error); self.questions.len()]);
        let mut current = self.current.borrow_mut();
        for ((topic, index, _), answer) in self.questions.iter().zip(answers) {
            let partition = (topic.clone(), *index);
            let since = current.remove(&partition).map_or(began, |outage| outage.since);
            // A deleted topic has nothing to wait for.
            if let Err(cause) = answer
                && cause.code() != Some(ErrorCode::UnknownTopicOrPartition)
            {
                current.insert(partition, Outage { since, cause });
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.current.borrow().is_empty()
    }

    pub(super) fn contains(&self, topic: &str, partition: PartitionIndex) -> bool {
        self.current.borrow().contains_key(&(topic.to_owned(), partition))
    }

    /// Fails once this outage of the group's coordinator has lasted for the timeout.
    pub(super) fn check_coordinator(&self, outage: &Outage) -> Result<(), CliError> {
        if outage.since.elapsed() < self.timeout {
            return Ok(());
        }
        Err(CliError::from(outage.cause.clone()).context("cannot reach the group's coordinator"))
    }

    /// Fails, and names all outages, once one has lasted for the timeout.
    pub(super) fn check(&self) -> Result<(), CliError> {
        let current = self.current.borrow();
        if current.values().all(|outage| outage.since.elapsed() < self.timeout) {
            return Ok(());
        }
        let lines = current
            .iter()
            .map(|((topic, index), outage)| format!("{topic}/{index}: {}", outage.cause));
        Err(unread_error(Exit::Partial, &lines.collect::<Vec<_>>()).with_hint(
            "the group keeps their records; see `tidemark cluster health`, or raise --timeout",
        ))
    }
}
