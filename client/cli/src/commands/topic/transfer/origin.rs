//! Reads a topic from given offsets up to its end offsets as of the start of the run.

use std::{collections::BTreeMap, time::Duration};

use tidemark_client::{
    Client, ConsumeError, ConsumedBatch, Consumer, ConsumerConfig, Isolation, Position,
};
use tidemark_protocol::{Offset, PartitionIndex};

use super::{Item, Omission, Portion};
use crate::{
    exit::{CliError, Exit},
    format::output,
};

/// How long one call of [`Origin::next`] waits for records.
const WAIT: Duration = Duration::from_secs(1);
/// Most batches that one call returns: they are in memory together.
const BATCHES_MAX: usize = 64;

#[derive(Debug)]
pub(in crate::commands::topic) struct Origin {
    consumer: Consumer,
    topic: String,
    /// Partitions that are not read to their end yet: where to go on, and where to stop.
    open: BTreeMap<PartitionIndex, (Offset, Offset)>,
    has_said_waiting: bool,
}

impl Origin {
    /// `ranges`: for each partition where to begin, and the first offset not to read.
    pub(in crate::commands::topic) async fn open(
        client: &Client,
        topic: &str,
        ranges: impl Iterator<Item = (PartitionIndex, (Offset, Offset))>,
    ) -> Result<Self, CliError> {
        let open: BTreeMap<_, _> = ranges.filter(|(_, (from, to))| from < to).collect();
        let mut consumer = client.consumer(ConsumerConfig {
            // Aborted records would come to life in a topic without transactions.
            isolation: Isolation::ReadCommitted,
            poll_records_max: BATCHES_MAX,
            ..ConsumerConfig::default()
        });
        if !open.is_empty() {
            let positions = open.iter().map(|(partition, (from, _))| (topic, *partition, *from));
            let positions = positions.map(|(topic, at, from)| (topic, at, Position::Offset(from)));
            consumer.assign(positions).await?;
        }
        Ok(Self { consumer, topic: topic.to_owned(), open, has_said_waiting: false })
    }

    /// The next batches, or a gap before them; `None` at the end. An empty list: nothing has come for a
    /// second, for example because a transaction is open.
    pub(in crate::commands::topic) async fn next(&mut self) -> Result<Option<Vec<Item>>, CliError> {
        if self.open.is_empty() {
            return Ok(None);
        }
        let items = match self.consumer.poll_batches(WAIT).await {
            Err(ConsumeError::OffsetOutOfRange { partition, offset, .. }) => {
                vec![Item::Omission(self.skip_deleted(partition, offset).await?)]
            }
            polled => self.take(polled?),
        };
        self.close_finished();
        if items.is_empty() && !self.open.is_empty() && !self.has_said_waiting {
            self.has_said_waiting = true;
            output::note("waiting for records; `tidemark txn list` shows open transactions");
        }
        Ok(Some(items))
    }

    fn take(&mut self, batches: Vec<ConsumedBatch>) -> Vec<Item> {
        let mut items = Vec::new();
        for it in batches {
            let Some((next, end)) = self.open.get_mut(&it.partition) else { continue };
            let header = &it.batch.header;
            if header.base_offset >= *end {
                continue;
            }
            *next = header.next_offset();
            if !header.is_control() {
                let partition = it.partition;
                let from = it.position;
                items.push(Item::Portion(Portion { partition, from, batch: it.batch }));
            }
        }
        items
    }

    fn close_finished(&mut self) {
        // The consumer also moves past what it does not return: markers and aborted records.
        let finished: Vec<PartitionIndex> = self
            .open
            .iter_mut()
            .filter_map(|(partition, (next, end))| {
                *next = (*next).max(self.consumer.position(&self.topic, *partition)?);
                (*next >= *end).then_some(*partition)
            })
            .collect();
        for partition in finished {
            self.open.remove(&partition);
            self.consumer.remove([(self.topic.as_str(), partition)]);
        }
    }

    /// Goes on at the first record that is left if retention was faster.
    async fn skip_deleted(
        &mut self,
        partition: PartitionIndex,
        offset: Offset,
    ) -> Result<Omission, CliError> {
        self.consumer.seek(&self.topic, partition, Position::Earliest).await?;
        let start = self.consumer.position(&self.topic, partition);
        let Some(start) = start.filter(|start| *start > offset) else {
            // From its start this log has records that were read already, or those of another topic.
            let message = format!(
                "{}/{partition} no longer has offset {offset}: the topic was recreated or truncated",
                self.topic
            );
            return Err(CliError::new(Exit::Conflict, message)
                .with_hint("delete the partial output and start over"));
        };
        let end = self.open.get(&partition).map_or(start, |(_, end)| start.min(*end));
        Ok(Omission::Deleted { partition, offsets: offset..end })
    }
}

#[cfg(test)]
mod tests {
    use tidemark_client::{ClientConfig, NewTopic, ProducerRecord};
    use tidemark_fake::FakeBroker;

    use super::*;

    #[tokio::test]
    async fn a_log_that_ends_before_the_position_is_not_read_from_its_start() {
        let broker = FakeBroker::start().await.unwrap();
        let client = Client::connect(ClientConfig::new(broker.address())).await.unwrap();
        client.admin().create_topic(NewTopic::new("t")).await.unwrap();
        client.send(ProducerRecord::to("t").value("of another topic")).await.unwrap();
        let mut origin = Origin::open(&client, "t", [(0, (5, 9))].into_iter()).await.unwrap();
        let ended = loop {
            match origin.next().await {
                Ok(Some(items)) => assert_eq!(items, []),
                ended => break ended,
            }
        };
        assert_eq!(ended.unwrap_err().exit, Exit::Conflict);
    }
}
