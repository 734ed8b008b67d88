//! S28, authorization: a broker serves no produce or fetch request that the ACLs deny, and rejects
//! none that they allow.
//!
//! ACLs reach brokers at different times. A decision may therefore use any ACLs that the broker had
//! while it was handling the request, but they must be no older than the leader epoch in which it
//! served the request.

use std::ops::RangeInclusive;

use tidemark_controller::{Image, access::ANY};
use tidemark_protocol::{
    LeaderEpoch, NodeId, TopicPartition,
    messages::{Operation, Permission, ResourceKind},
};

use super::{Verdict, metadata::Metadata, require};
use crate::sim::client::{ClientId, user_name};

/// A broker's authorization decision on a client's request.
#[derive(Clone, Debug)]
pub struct Decision {
    pub client: ClientId,
    pub operation: Operation,
    pub partition: TopicPartition,
    /// The broker's metadata indexes from the arrival of the request to its response.
    pub metadata: RangeInclusive<u64>,
    pub granted: Granted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Granted {
    InEpoch(LeaderEpoch),
    No,
}

pub fn check(metadata: &Metadata, node: NodeId, decision: &Decision) -> Verdict {
    let explains = |image: &Image| {
        let Some(partition) = image.partition(decision.partition) else { return false };
        match decision.granted {
            Granted::InEpoch(epoch) => partition.leader_epoch >= epoch && allows(image, decision),
            Granted::No => !allows(image, decision),
        }
    };
    let mut images = metadata.images.range(decision.metadata.clone());
    require(images.any(|(_, image)| explains(image)), "S28", || {
        format!("node {node} has made a decision that contradicts its ACLs: {decision:?}")
    })
}

/// Evaluates the ACLs independently of the production authorizer. The simulator's ACLs use neither
/// prefixes nor hosts.
fn allows(image: &Image, decision: &Decision) -> bool {
    let access = image.access();
    let topic = image.topic_by_id(decision.partition.topic_id);
    let Some(topic) = topic.filter(|_| access.enforced) else { return true };
    let user = user_name(decision.client);
    let apply = access.rules.iter().filter(|rule| {
        rule.resource == ResourceKind::Topic
            && [ANY, &*topic.name].contains(&&*rule.name)
            && [ANY, &*user].contains(&&*rule.user)
            && [Operation::All, decision.operation].contains(&rule.operation)
    });
    let permissions: Vec<_> = apply.map(|rule| rule.permission).collect();
    permissions.contains(&Permission::Allow) && !permissions.contains(&Permission::Deny)
}
