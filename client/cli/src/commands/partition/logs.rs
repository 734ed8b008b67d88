//! Asks the replicas for problems with their logs, which neither the metadata nor the lag shows.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, future::join_all, stream};
use tidemark_client::Admin;
use tidemark_protocol::{BrokerId, ErrorCode, PartitionIndex};

use crate::{commands::topic::LOGS_TIMEOUT, placement::Partition};

/// Topics that one broker is asked about at the same time.
const REQUESTS_IN_FLIGHT: usize = 32;

/// What the brokers report of their logs.
#[derive(Debug, Default)]
pub(super) struct Logs {
    /// By topic and partition.
    problems: BTreeMap<String, BTreeMap<PartitionIndex, Vec<String>>>,
    /// The brokers that have not described all of their logs.
    silent: BTreeSet<BrokerId>,
}

impl Logs {
    pub(super) async fn of(admin: &Admin, partitions: &[Partition]) -> Self {
        let mut held = BTreeMap::<BrokerId, BTreeSet<&str>>::new();
        for partition in partitions {
            for broker in &partition.metadata.replicas {
                held.entry(*broker).or_default().insert(&partition.topic);
            }
        }
        let admin = admin.clone().with_timeout(LOGS_TIMEOUT);
        let asked = held.into_iter().map(|(broker, topics)| Self::on(&admin, broker, topics));
        let mut all = Self::default();
        for Self { problems, silent } in join_all(asked).await {
            all.silent.extend(silent);
            for (topic, partitions) in problems {
                for (index, lines) in partitions {
                    all.lines(&topic, index).extend(lines);
                }
            }
        }
        all
    }

    /// Stops at the first failure, so that a hung broker costs one timeout.
    async fn on(admin: &Admin, broker: BrokerId, topics: BTreeSet<&str>) -> Self {
        let asked: Vec<_> =
            topics.into_iter().map(|it| admin.describe_topic_on(broker, it)).collect();
        let mut responses = stream::iter(asked).buffer_unordered(REQUESTS_IN_FLIGHT);
        let mut found = Self::default();
        while let Some(response) = responses.next().await {
            match response {
                Ok(described) => {
                    for log in described.logs {
                        let Some(trouble) = log.trouble else { continue };
                        let line = format!("on broker {broker}: {trouble}");
                        found.lines(&described.topic.name, log.partition).push(line);
                    }
                }
                // The topic has just been created or deleted.
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {}
                Err(_) => {
                    found.silent.insert(broker);
                    break;
                }
            }
        }
        found
    }

    pub(super) fn lines(&mut self, topic: &str, index: PartitionIndex) -> &mut Vec<String> {
        self.problems.entry(topic.to_owned()).or_default().entry(index).or_default()
    }

    pub(super) fn problems(&self, partition: &Partition) -> &[String] {
        let of_topic = self.problems.get(&partition.topic);
        of_topic.and_then(|it| it.get(&partition.index)).map_or(&[], Vec::as_slice)
    }

    /// The health of a partition that the metadata shows as sound, unless all its in-sync replicas
    /// confirm that.
    pub(super) fn objection(&self, partition: &Partition) -> Option<&'static str> {
        if partition.is_in_trouble() {
            None
        } else if !self.problems(partition).is_empty() {
            Some("damaged")
        } else {
            partition.metadata.isr.iter().any(|it| self.silent.contains(it)).then_some("unknown")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::{partitions_of, tests::topic};

    #[test]
    fn a_partition_is_sound_only_if_its_replicas_say_so() {
        let replicas =
            [(Some(1), &[1][..], &[1][..]), (Some(2), &[2], &[2]), (Some(1), &[1], &[1])];
        let mut logs = Logs { silent: [2].into(), ..Logs::default() };
        logs.lines("orders", 0).push("corrupt".into());
        let partitions = partitions_of(&topic(&replicas, "1"));
        let objections: Vec<_> = partitions.iter().map(|it| logs.objection(it)).collect();
        assert_eq!(objections, [Some("damaged"), Some("unknown"), None]);
    }
}
