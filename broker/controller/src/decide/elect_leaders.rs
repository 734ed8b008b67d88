//! Manual leader elections: the preferred leader, a given broker or, if no replica is eligible, any
//! live replica.

use std::collections::BTreeSet;

use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, TopicPartition, limits::REQUEST_PARTITIONS_MAX,
};

use super::{
    Changes,
    change::{Change, ChangedPartition},
    check_request_partitions, duplicate_partition,
};
use crate::{
    command::{Answer, ElectLeaders, Elected, Election},
    image::{Image, Partition},
    record::Decision,
    settings::TopicConfig,
};

pub(super) fn decide(image: &Image, command: &ElectLeaders) -> Result<Decision, Failure> {
    let mut changes = Changes::default();
    let elected = match &command.partitions {
        Some(partitions) => {
            check_request_partitions(partitions.len())?;
            let mut seen = BTreeSet::new();
            let elect = |id: &TopicPartition| {
                (*id, elect_one(image, command.election, *id, &mut seen, &mut changes))
            };
            Elected { partitions: partitions.iter().map(elect).collect(), remaining: 0 }
        }
        None => elect_all(image, command.election, &mut changes),
    };
    Ok((changes.into_records().collect(), Answer::LeadersElected(elected)))
}

fn elect_one(
    image: &Image,
    election: Election,
    id: TopicPartition,
    seen: &mut BTreeSet<TopicPartition>,
    changes: &mut Changes,
) -> Result<BrokerId, Failure> {
    let (topic, partition) = image.require_partition(id)?;
    if !seen.insert(id) {
        return Err(duplicate_partition(topic, id.partition));
    }
    let after = elect(image, &topic.config, partition, election);
    let leader = after.as_ref().map_or(partition.leader, |after| after.state.leader);
    let wanted = match election {
        Election::Preferred => leader.filter(|leader| *leader == partition.replicas[0]),
        Election::Transfer { to } => leader.filter(|leader| *leader == to),
        Election::Unclean => leader,
    };
    let leader = wanted.ok_or_else(|| {
        let message = match election {
            Election::Preferred => {
                format!(
                    "broker {} is not in sync or not alive; wait until it has caught up",
                    partition.replicas[0]
                )
            }
            Election::Transfer { to } => {
                format!(
                    "broker {to} is not an in-sync replica, or not alive; choose one from the ISR"
                )
            }
            Election::Unclean => {
                format!("no replica is alive; start one of the brokers {:?}", partition.replicas)
            }
        };
        Failure::new(ErrorCode::IneligibleReplica, message)
    })?;
    changes.add(id.topic_id, id.partition, after);
    Ok(leader)
}

fn elect_all(image: &Image, election: Election, changes: &mut Changes) -> Elected {
    let mut elected = Elected { partitions: Vec::new(), remaining: 0 };
    for (topic, partition, state) in image.partitions() {
        let Some(after) = elect(image, &topic.config, state, election) else { continue };
        let leader = after.state.leader;
        let Some(leader) = leader.filter(|_| leader != state.leader) else { continue };
        if elected.partitions.len() == REQUEST_PARTITIONS_MAX {
            elected.remaining += 1;
            continue;
        }
        let id = TopicPartition { topic_id: topic.id, partition };
        elected.partitions.push((id, Ok(leader)));
        changes.add(topic.id, partition, Some(after));
    }
    elected
}

/// The partition after the election, if the election changes it.
fn elect(
    image: &Image,
    config: &TopicConfig,
    partition: &Partition,
    election: Election,
) -> Option<ChangedPartition> {
    let change = Change::of(image, config, partition);
    match election {
        Election::Preferred => change.elect_preferred().build(),
        Election::Transfer { to } => change.elect_broker(to).build(),
        Election::Unclean if image.has_writable_leader(partition) => None,
        Election::Unclean => change.elect_unclean().build(),
    }
}
