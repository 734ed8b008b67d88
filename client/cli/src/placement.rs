//! The command-line syntax for partitions: `orders`, `orders/2`, `orders/0-5`.

use std::str::FromStr;

pub(crate) use tidemark_client::placement::{
    Partition, ids, ids_or_dash, named, partitions, partitions_of,
};
use tidemark_protocol::PartitionIndex;

use crate::exit::{CliError, Exit};

/// Partitions as the command line names them: `orders`, `orders/2`, `orders/0,3` or `orders/0-5`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selection {
    topic: String,
    /// First and last partition, both included; empty: the whole topic.
    ranges: Vec<(PartitionIndex, PartitionIndex)>,
}

impl FromStr for Selection {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let problem = || {
            format!(
                "`{text}` is not a list of partitions; use a form such as orders, orders/2, \
                 orders/0,3 or orders/0-5"
            )
        };
        let (topic, partitions) = match text.split_once('/') {
            Some((topic, partitions)) => (topic, Some(partitions)),
            None => (text, None),
        };
        if topic.is_empty() {
            return Err(problem());
        }
        let mut ranges = Vec::new();
        for range in partitions.into_iter().flat_map(|partitions| partitions.split(',')) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let number = |text: &str| text.parse::<PartitionIndex>().map_err(|_| problem());
            let (first, last) = (number(first)?, number(last)?);
            if first > last {
                return Err(problem());
            }
            ranges.push((first, last));
        }
        Ok(Self { topic: topic.to_owned(), ranges })
    }
}

impl Selection {
    pub(crate) fn topic(&self) -> &str {
        &self.topic
    }

    fn contains(&self, partition: &Partition) -> bool {
        let inside = |(first, last): &(PartitionIndex, PartitionIndex)| {
            (*first..=*last).contains(&partition.index)
        };
        partition.topic == self.topic && (self.ranges.is_empty() || self.ranges.iter().any(inside))
    }

    /// Fails if the topic does not have such a partition.
    fn check(&self, partitions: u32) -> Result<(), CliError> {
        match self.ranges.iter().map(|(_, last)| *last).max() {
            Some(last) if last >= partitions => Err(CliError::new(
                Exit::NotFound,
                format!("{} has no partition {last}: it has {partitions}", self.topic),
            )),
            _ => Ok(()),
        }
    }
}

/// The selected partitions, in their order; all if `selections` is empty. Every selected topic must
/// exist.
pub(crate) fn select(
    partitions: Vec<Partition>,
    selections: &[Selection],
) -> Result<Vec<Partition>, CliError> {
    for selection in selections {
        let of_topic = partitions.iter().filter(|it| it.topic == selection.topic);
        selection.check(u32::try_from(of_topic.count()).unwrap_or(u32::MAX))?;
    }
    let selected = |partition: &Partition| {
        selections.is_empty() || selections.iter().any(|it| it.contains(partition))
    };
    Ok(partitions.into_iter().filter(selected).collect())
}

#[cfg(test)]
pub(crate) mod tests {
    use tidemark_protocol::{
        BrokerId, TopicId,
        messages::{PartitionMetadata, TopicMetadata, TopicSettings},
    };

    use super::*;

    /// A topic `orders`, one partition for each `(leader, replicas, isr)`.
    pub(crate) fn topic(
        partitions: &[(Option<BrokerId>, &[BrokerId], &[BrokerId])],
        min_isr: &str,
    ) -> TopicMetadata {
        let partition =
            |(leader, replicas, isr): &(Option<BrokerId>, &[_], &[_])| PartitionMetadata {
                leader: *leader,
                replicas: replicas.to_vec(),
                isr: isr.to_vec(),
                ..PartitionMetadata::default()
            };
        TopicMetadata {
            name: "orders".to_owned(),
            id: TopicId([1; 16]),
            partitions: partitions.iter().map(partition).collect(),
            settings: TopicSettings::from([("min_insync_replicas".to_owned(), min_isr.to_owned())]),
        }
    }

    #[test]
    fn partitions_are_selected_by_topic_number_list_and_range() {
        let three: &[_] = &[(Some(1), &[1][..], &[1][..]); 3];
        let all = partitions(&[topic(three, "1")]);
        let chosen = |text: &str| {
            let selection: Selection = text.parse().unwrap();
            let chosen = select(all.clone(), &[selection])?;
            Ok::<_, CliError>(chosen.iter().map(|it| it.index).collect::<Vec<_>>())
        };
        assert_eq!(chosen("orders").unwrap(), [0, 1, 2]);
        assert_eq!(chosen("orders/1").unwrap(), [1]);
        assert_eq!(chosen("orders/2,0").unwrap(), [0, 2]);
        assert_eq!(chosen("orders/1-2").unwrap(), [1, 2]);
        let missing = chosen("orders/1-3").unwrap_err();
        assert_eq!(missing.to_string(), "orders has no partition 3: it has 3");
        assert_eq!(select(all.clone(), &[]).unwrap().len(), 3);
        for wrong in ["", "/1", "orders/", "orders/x", "orders/3-1", "orders/1,,2"] {
            assert!(wrong.parse::<Selection>().is_err(), "{wrong} was accepted");
        }
    }
}
