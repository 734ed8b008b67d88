//! Reading without the log start. The leader of a partition with offloaded records does not know it
//! while the bucket is unavailable, but serves its local records.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tidemark_client::{Admin, ConsumeError, Consumer, OffsetSpec, Position};
use tidemark_protocol::{ErrorCode, Offset, PartitionIndex};

use super::slices::offsets;
use crate::{
    exit::CliError,
    position::{Point, Range},
};

/// How long a leader gets to load its manifest.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The partitions whose log start was taken for 0, so that reading may begin below it.
#[derive(Clone, Debug, Default)]
pub(super) struct UnknownStarts(BTreeSet<(Arc<str>, PartitionIndex)>);

/// Whether a range counts from the log start. For any other, the start is only a lower limit.
pub(super) fn counts_from_start(range: Range) -> bool {
    matches!(range.from, None | Some(Point::Start | Point::Plus(_)))
        || range.to == Some(Point::Start)
}

impl UnknownStarts {
    /// The log start of each partition, or 0 if its leader does not know it.
    pub(super) async fn look_up(
        &mut self,
        admin: &Admin,
        topic: &str,
        partitions: &[PartitionIndex],
    ) -> Result<Vec<Offset>, CliError> {
        let questions: Vec<_> =
            partitions.iter().map(|partition| (topic, *partition, OffsetSpec::Earliest)).collect();
        let answers = admin.clone().with_timeout(LOOKUP_TIMEOUT).list_offsets(&questions).await;
        let mut answers = answers.unwrap_or_default().into_iter();
        let is_refusal = |code| !matches!(code, ErrorCode::NotReady | ErrorCode::Timeout);
        let mut starts = Vec::with_capacity(partitions.len());
        for partition in partitions {
            starts.push(match answers.next() {
                Some(Ok(listed)) => listed.offset,
                // Any other refusal gets the usual time to pass.
                Some(Err(error)) if error.code().is_some_and(is_refusal) => {
                    offsets(admin, topic, &[*partition], OffsetSpec::Earliest).await?[0]
                }
                // The last attempt may have timed out. A leader that is down fails the next look-up.
                _ => {
                    self.0.insert((topic.into(), *partition));
                    0
                }
            });
        }
        Ok(starts)
    }

    /// Records that a partition has returned records, so its position was not below its start.
    pub(super) fn settle(&mut self, topic: &Arc<str>, partition: PartitionIndex) {
        if !self.0.is_empty() {
            self.0.remove(&(Arc::clone(topic), partition));
        }
    }

    /// Moves to the log start if reading began below it. Fails with any other error.
    pub(super) async fn recover(
        &mut self,
        consumer: &mut Consumer,
        error: ConsumeError,
    ) -> Result<(), CliError> {
        match &error {
            ConsumeError::OffsetOutOfRange { topic, partition, .. }
                if self.0.remove(&(Arc::clone(topic), *partition)) =>
            {
                Ok(consumer.seek(topic, *partition, Position::Earliest).await?)
            }
            _ => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ranges_that_count_from_the_start_need_it() {
        let needs = |text| counts_from_start(Range::parse(text, 0).unwrap());
        assert!(["start", "+5", ":end", "5:start"].into_iter().all(needs));
        assert!(!["47", "end", "-10", "47:+5", "@now"].into_iter().any(needs));
    }
}
