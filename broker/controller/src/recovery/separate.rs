//! The metadata with which copies of data directories begin a separate cluster. It names no address
//! of the original, and its mirrors copy nothing.

use std::{collections::BTreeMap, error::Error, sync::Arc};

use tidemark_protocol::NodeId;

use crate::{
    image::{Image, Partition},
    mirror::ChangeMirror,
};

/// The address of a broker until it registers in the new cluster. Nothing can listen on port 0.
const NO_ADDRESS: (&str, u16) = ("0.0.0.0", 0);

impl Image {
    /// The first image of a cluster whose only voter is `first`. Members of the original quorum that
    /// are not in `controllers` lose their replicas, except where no other replica would remain.
    pub(crate) fn separated(
        &self,
        first: NodeId,
        members: &[NodeId],
        controllers: &BTreeMap<NodeId, (String, u16)>,
    ) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let mut absent = members.to_vec();
        absent.retain(|node| !controllers.contains_key(node));
        let mut image = self.clone();
        for (name, _) in self.mirrors() {
            let promotion = ChangeMirror::BeginPromotion { mirror: name.to_owned(), topics: None };
            image.apply(image.metadata_index(), &image.decide_mirror(&promotion)?)?;
        }
        for topic in self.topics() {
            let topic = Arc::make_mut(image.topics.get_mut(&topic.id).expect("it is a clone"));
            for partition in &mut topic.partitions {
                *partition = Arc::new(without(partition, &absent));
            }
        }
        let mut image = image.recovered(first, &absent);
        absent.retain(|node| image.partitions().all(|(_, _, it)| !it.replicas.contains(node)));
        let brokers = Arc::make_mut(&mut image.brokers);
        brokers.retain(|id, _| !absent.contains(id));
        for broker in brokers.values_mut() {
            let unknown = || (NO_ADDRESS.0.to_owned(), NO_ADDRESS.1);
            (broker.host, broker.port) =
                controllers.get(&broker.id).cloned().unwrap_or_else(unknown);
        }
        image.listeners = Arc::default();
        image.short_of_space = Arc::default();
        Ok(image)
    }
}

/// The partition without its replicas on `absent`. If none of the others is known to be complete,
/// all of them can be elected: the original cluster still has what they lack.
fn without(before: &Partition, absent: &[NodeId]) -> Partition {
    let present = |ids: &[NodeId]| -> Vec<NodeId> {
        ids.iter().copied().filter(|id| !absent.contains(id)).collect()
    };
    let replicas = present(&before.replicas);
    if replicas.is_empty() || replicas == before.replicas {
        return before.clone();
    }
    let complete = present(&super::complete(before));
    Partition {
        elr: if complete.is_empty() { replicas.clone() } else { complete },
        replicas,
        isr: Vec::new(),
        leader: None,
        last_known_leader: None,
        adding: Vec::new(),
        removing: Vec::new(),
        ..before.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_copy_can_lead_although_it_had_left_the_isr() {
        let before = Partition { isr: vec![2, 3], ..Partition::new(vec![2, 1, 3]) };
        let after = without(&before, &[2, 3]);
        assert_eq!(
            (&after.replicas[..], &after.elr[..], after.problem()),
            (&[1][..], &[1][..], None)
        );
        assert_eq!(without(&before, &[3]).elr, [2], "a complete replica is preferred");
        assert_eq!(without(&before, &[1, 2, 3]), before, "a partition needs a replica");
    }
}
