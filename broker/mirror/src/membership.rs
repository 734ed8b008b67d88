//! Decides whose list of the source's brokers is current.
//!
//! A broker that was cut off and fenced still lists itself, perhaps alone, so a list cannot confirm
//! itself. But a partition's leader epoch only rises. Hence a mirror changes to another list only if:
//! - its epochs are later than those of the last accepted one, or
//! - they are not earlier, and no listed or bootstrap broker that responds contradicts it.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidemark_mirror_core::kafka::{Metadata, SourceCluster};
use tidemark_node::Node;
use tidemark_protocol::TopicPartition;
use tokio::time::timeout;

use crate::{client::Origin, source::Source};

const WITNESSES_IN_FLIGHT: usize = 8;
/// A silent machine delays a change of the list by this long.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(3);

/// What shows the age of a broker's metadata.
#[derive(Debug)]
struct Membership {
    /// With their addresses, because a replacement may have the id of a broker that still runs.
    brokers: BTreeMap<i32, (String, u16)>,
    /// Only of topics with ids, because a re-created topic's epochs begin again.
    epochs: BTreeMap<TopicPartition, i32>,
}

/// What a witness with another list of brokers shows about a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contradiction {
    Outdated,
    /// One of the two lists is outdated.
    Undecided,
}

impl Membership {
    fn of(cluster: &SourceCluster) -> Self {
        let topics = cluster.topics.values().filter_map(|it| Some((it.id?, &it.partitions)));
        let epochs = topics.flat_map(|(id, partitions)| {
            (0..).zip(partitions).map(move |(index, it)| ((id, index).into(), it.leader_epoch))
        });
        // A partition without a leader may be described without its epoch.
        let epochs = epochs.filter(|(_, epoch)| *epoch >= 0).collect();
        Self { brokers: cluster.brokers.clone(), epochs }
    }

    /// `Equal`: the epochs do not show which is later.
    fn compare(&self, other: &Self) -> Ordering {
        let shared =
            || self.epochs.iter().filter_map(|(id, it)| Some(it.cmp(other.epochs.get(id)?)));
        shared().any(Ordering::is_gt).cmp(&shared().any(Ordering::is_lt))
    }

    /// A witness that is not listed may be the one that is cut off, so it needs later epochs. But two
    /// lists without a common broker contradict each other, because nothing decides between them.
    fn contradiction(&self, witness: &Self, is_listed: bool) -> Option<Contradiction> {
        let age = self.compare(witness);
        let is_contradicted = match age {
            Ordering::Less => self.brokers != witness.brokers,
            Ordering::Equal if is_listed => {
                self.brokers.iter().any(|(id, it)| witness.brokers.get(id) != Some(it))
            }
            Ordering::Equal => {
                !witness.brokers.is_empty()
                    && !self.brokers.keys().any(|id| witness.brokers.contains_key(id))
            }
            Ordering::Greater => false,
        };
        let kind = if age.is_lt() { Contradiction::Outdated } else { Contradiction::Undecided };
        is_contradicted.then_some(kind)
    }
}

impl Origin {
    /// Fails unless `next` may replace the metadata that was accepted last.
    pub(super) async fn accept(
        &self,
        node: &Arc<Node>,
        last: Option<&SourceCluster>,
        next: &SourceCluster,
    ) -> Result<(), String> {
        if last.is_some_and(|last| last.brokers == next.brokers) {
            return Ok(());
        }
        match last.map(|last| Membership::of(next).compare(&Membership::of(last))) {
            Some(Ordering::Greater) => Ok(()),
            Some(Ordering::Equal) | None => self.ask_witnesses(node, next, &[]).await,
            Some(Ordering::Less) => Err(format!(
                "the source has had later leaders; stop the broker that lacks them or, if the source was \
                 restored, restart broker {} here",
                node.id
            )),
        }
    }

    /// Fails if a listed, bootstrap or `former` broker contradicts the list of brokers.
    pub(super) async fn ask_witnesses(
        &self,
        node: &Arc<Node>,
        cluster: &SourceCluster,
        former: &[(String, u16)],
    ) -> Result<(), String> {
        let bootstrap = Source::read(node, &self.name).await?.bootstrap;
        let addresses: BTreeSet<_> =
            bootstrap.iter().chain(cluster.brokers.values()).chain(former).collect();
        let ask = |address| self.objection(node, address, cluster).boxed();
        let requests: Vec<_> = addresses.into_iter().map(ask).collect();
        let responses = stream::iter(requests).buffer_unordered(WITNESSES_IN_FLIGHT);
        responses.filter_map(std::future::ready).next().await.map_or(Ok(()), Err)
    }

    async fn objection(
        &self,
        node: &Arc<Node>,
        address: &(String, u16),
        cluster: &SourceCluster,
    ) -> Option<String> {
        let greeting = async {
            let mut connection = self.connect(node, address).await.ok()?;
            let listed = connection.call(Metadata::BROKERS).await.ok()?;
            (listed.id == cluster.id && listed.brokers != cluster.brokers).then_some(connection)
        };
        let mut connection = timeout(WITNESS_TIMEOUT, greeting).await.ok()??;
        let witness = Membership::of(&connection.call(Metadata::ALL).await.ok()?);
        let is_listed = cluster.brokers.values().any(|it| it == address);
        let (host, port) = address;
        let why = match Membership::of(cluster).contradiction(&witness, is_listed)? {
            Contradiction::Outdated => "has later leaders; stop the broker that lacks them",
            Contradiction::Undecided => {
                "either may be the one that is cut off; find out at the source which is fenced, and stop it"
            }
        };
        Some(format!("the source's broker at {host}:{port} lists other brokers, and {why}"))
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::TopicId;

    use super::*;

    fn view(brokers: &[i32], epoch: i32) -> Membership {
        let epochs = [((TopicId::ZERO, 0).into(), epoch)].into();
        Membership {
            brokers: brokers.iter().map(|id| (*id, (id.to_string(), 1))).collect(),
            epochs,
        }
    }

    #[test]
    fn of_two_brokers_that_list_only_themselves_the_later_leader_is_believed() {
        let (replaced, current) = (view(&[2], 1), view(&[1], 3));
        assert_eq!(replaced.contradiction(&current, false), Some(Contradiction::Outdated));
        assert_eq!(current.contradiction(&replaced, false), None);
    }

    #[test]
    fn neither_of_two_separate_lists_is_believed_without_later_epochs() {
        assert_eq!(
            view(&[1], 1).contradiction(&view(&[2], 1), false),
            Some(Contradiction::Undecided)
        );
    }

    #[test]
    fn a_broker_whose_id_was_given_to_another_is_contradicted() {
        let (replaced, mut current) = (view(&[1, 2], 1), view(&[1, 2], 1));
        current.brokers.insert(2, ("new".to_owned(), 1));
        assert_eq!(replaced.contradiction(&current, true), Some(Contradiction::Undecided));
        assert_eq!(current.contradiction(&replaced, false), None);
    }

    #[test]
    fn a_fenced_broker_that_led_nothing_is_contradicted_but_cannot_object() {
        let (fenced, current) = (view(&[1, 2, 3], 1), view(&[1, 2, 4], 1));
        assert_eq!(fenced.contradiction(&current, true), Some(Contradiction::Undecided));
        assert_eq!(current.contradiction(&fenced, false), None);
    }
}
