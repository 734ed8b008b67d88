//! Which offsets of a topic can be read now, and what a list of its records therefore lacks.
//!
//! Invariant: each partition that was asked for either has a range, or is named as unread.

use std::collections::BTreeMap;

use serde::Serialize;
use tidemark_client::{
    Admin, AdminError, Isolation, OffsetSpec,
    protocol::{Offset, PartitionIndex},
};
use tidemark_gateway::describe;

use super::range::Windows;
use crate::failure::Failure;

#[derive(Debug, Default, Serialize)]
pub(super) struct Coverage {
    /// The committed part of each partition that can be read.
    #[serde(skip)]
    pub(super) ranges: Windows,
    /// The other partitions, each with the reason.
    unread: BTreeMap<PartitionIndex, String>,
    /// The partitions in which an open transaction hides the newest records.
    in_transaction: Vec<PartitionIndex>,
    /// The page compares them with later ones, to tell that its list is outdated.
    high_watermarks: BTreeMap<PartitionIndex, Offset>,
}

impl Coverage {
    /// Looks up one partition of a topic, or all.
    pub(super) async fn of(
        admin: &Admin,
        topic: &str,
        only: Option<PartitionIndex>,
    ) -> Result<Self, Failure> {
        let found = admin.metadata(Some(vec![topic.to_owned()])).await?.topics.pop();
        let found = found.ok_or(AdminError::UnknownTopic { topic: topic.into() })?;
        if let Some(partition) = only.filter(|it| *it as usize >= found.partitions.len()) {
            return Err(Failure::not_found(format!("{topic} has no partition {partition}")));
        }
        let mut coverage = Self::default();
        let mut led = Vec::new();
        let all = (0..).zip(&found.partitions);
        for (partition, one) in all.filter(|(at, _)| only.is_none_or(|only| only == *at)) {
            if one.leader.is_some() {
                led.push((topic, partition));
            } else {
                coverage.unread.insert(partition, "no leader".to_owned());
            }
        }
        let committed = admin.clone().with_isolation(Isolation::ReadCommitted);
        let (starts, high_watermarks) = tokio::try_join!(
            describe::offsets(admin, &led, OffsetSpec::Earliest),
            describe::offsets(admin, &led, OffsetSpec::Latest),
        )?;
        let mut responding = Vec::new();
        for ((_, partition), (start, high)) in led.iter().zip(starts.iter().zip(&high_watermarks)) {
            match (start, high) {
                (Ok(start), Ok(high)) => {
                    coverage.ranges.insert(*partition, start.offset..high.offset);
                    responding.push((topic, *partition));
                }
                (Err(error), _) | (_, Err(error)) => coverage.give_up(*partition, error),
            }
        }
        // This lookup comes later, so only a transaction can keep its end below the high watermark.
        let ends = describe::offsets(&committed, &responding, OffsetSpec::Latest).await?;
        for ((_, partition), end) in responding.into_iter().zip(ends) {
            match end {
                Ok(end) => coverage.end_at(partition, end.offset),
                Err(error) => coverage.give_up(partition, &error),
            }
        }
        Ok(coverage)
    }

    fn end_at(&mut self, partition: PartitionIndex, last_stable: Offset) {
        let range = self.ranges.get_mut(&partition).expect("it has responded");
        if last_stable < range.end {
            self.in_transaction.push(partition);
        }
        self.high_watermarks.insert(partition, range.end.max(last_stable));
        range.end = last_stable;
    }

    /// Names a partition as unread.
    pub(super) fn give_up(&mut self, partition: PartitionIndex, error: &AdminError) {
        self.ranges.remove(&partition);
        self.unread.insert(partition, error.to_string());
    }
}
