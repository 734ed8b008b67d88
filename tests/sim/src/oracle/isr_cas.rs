//! S13, compare-and-swap updates: every committed change to a partition was based on its previous
//! state. The change itself must also be valid: a leader is in the ISR, is elected from among the
//! complete replicas, and gets a new epoch. A read-only broker leads only alone, and only
//! partitions that no other in-sync replica could lead. A reassignment completes only when all of
//! its target replicas are in sync.

use std::collections::BTreeSet;

use tidemark_controller::{Image, Partition, Record, TopicDurability};
use tidemark_protocol::TopicPartition;

use super::{Verdict, Violation, require};
use crate::sim::figures::Figures;

/// Checks one metadata entry, and returns the partitions that it changes. Those in `unclean` may
/// get any leader.
pub(super) fn check(
    (before, after): (&Image, &Image),
    records: &[Record],
    unclean: &BTreeSet<TopicPartition>,
    figures: &mut Figures,
) -> Result<Vec<TopicPartition>, Violation> {
    let mut changed = Vec::new();
    for record in records {
        match record {
            Record::PartitionsChanged { topic_id, changes } => {
                for change in changes {
                    let id = TopicPartition { topic_id: *topic_id, partition: change.partition };
                    let was = before.partition(id);
                    let config = after.topic_by_id(*topic_id).map(|topic| topic.config);
                    if let (Some(was), Some(config)) = (was, config) {
                        // For a topic with `durability=memory`, S2 checks that the new leader is
                        // complete whenever that is possible.
                        let is_unclean = config.unclean_leader_election
                            || unclean.contains(&id)
                            || change.is_unclean && config.durability == TopicDurability::Memory;
                        check_change(id, was, &change.state, is_unclean, after)?;
                        count(was, &change.state, figures);
                    }
                    changed.push(id);
                }
            }
            Record::PartitionsAdded { topic_id, first_partition, replicas } => {
                for (partition, _) in (*first_partition..).zip(replicas) {
                    let id = TopicPartition { topic_id: *topic_id, partition };
                    check_new(id, after, figures)?;
                    changed.push(id);
                }
            }
            Record::BrokerRegistered { .. } => figures.happened("registrations"),
            Record::BrokerChanged { fenced: true, .. } => {
                figures.happened("brokers fenced");
            }
            _ => {}
        }
    }
    Ok(changed)
}

/// Checks that a new partition has a leader, and only live brokers in its ISR.
fn check_new(id: TopicPartition, after: &Image, figures: &mut Figures) -> Verdict {
    let new = after.partition(id).expect("it was just added");
    let is_served = new.leader.is_some() && new.isr.iter().all(|node| after.is_eligible(*node));
    if new.isr.len() < new.replicas.len() {
        figures.happened("partitions created while replicas are down");
    }
    require(is_served, "S13", || format!("{id} begins with {new:?}"))
}

fn check_change(
    id: TopicPartition,
    was: &Partition,
    now: &Partition,
    is_unclean: bool,
    image: &Image,
) -> Verdict {
    require(now.partition_epoch == was.partition_epoch + 1, "S13", || {
        format!("{id} goes from partition epoch {} to {}", was.partition_epoch, now.partition_epoch)
    })?;
    let elected = now.leader.filter(|leader| Some(*leader) != was.leader);
    let is_new_epoch = now.leader_epoch == was.leader_epoch + 1;
    require(
        is_new_epoch || (now.leader_epoch == was.leader_epoch && now.leader == was.leader),
        "S13",
        || {
            format!(
                "{id} is led by {:?} instead of {:?} from epoch {} on",
                now.leader, was.leader, now.leader_epoch
            )
        },
    )?;
    require(now.leader.is_none_or(|leader| now.isr.contains(&leader)), "S13", || {
        format!("{id} is led by a broker that is not in sync: {now:?}")
    })?;
    // Removing a replica needs a new leader epoch, which closes that replica's replication streams.
    let keeps_replicas = was.replicas.iter().all(|node| now.replicas.contains(node));
    require(keeps_replicas || is_new_epoch, "S13", || {
        format!("{id} loses a replica within leader epoch {}", now.leader_epoch)
    })?;
    let is_moved = !was.removing.is_empty()
        && !now.is_reassigning()
        && now.replicas.iter().copied().eq(was.target_replicas());
    require(!is_moved || now.isr.len() == now.replicas.len(), "S13", || {
        format!("{id} completes its reassignment before its replicas are in sync: {now:?}")
    })?;
    // A writable replica that was only in the ELR can lose a comparison of logs to a read-only one.
    let could_lead = || now.elr.iter().any(|it| was.isr.contains(it) && image.is_eligible(*it));
    let is_read_only = |node| image.broker(node).is_some_and(|it| it.read_only && !it.fenced);
    let is_eligible = |node: &u32| {
        image.is_eligible(*node) || (is_read_only(*node) && now.isr == [*node] && !could_lead())
    };
    let joined = now.isr.iter().filter(|node| !was.isr.contains(node));
    let stray = joined.clone().find(|node| !is_eligible(node));
    require(stray.is_none(), "S13", || {
        format!("{stray:?} joins the ISR of {id} while it is fenced")
    })?;
    if let Some(leader) = elected {
        require(is_eligible(&leader), "S13", || {
            format!("{leader} is elected for {id} while it is fenced")
        })?;
        let is_clean = was.isr.contains(&leader)
            || was.elr.contains(&leader)
            || (was.isr.is_empty() && was.elr.is_empty() && was.last_known_leader == Some(leader));
        // The entry that removes the last in-sync replica may elect the last leader at once.
        let is_last = was.leader == Some(leader) || was.last_known_leader == Some(leader);
        // The change that completes a reassignment adds the last remaining replica to the in-sync
        // set. So does the change that ends the leadership of a read-only broker: the replica that
        // it admits takes over.
        let has_arrived =
            (was.is_reassigning() && !now.is_reassigning()) || was.leader.is_some_and(is_read_only);
        require(is_clean || is_last || has_arrived || is_unclean, "S13", || {
            format!("{leader} is elected for {id} although it may be incomplete: {was:?}")
        })?;
    }
    Ok(())
}

fn count(was: &Partition, now: &Partition, figures: &mut Figures) {
    if now.leader.is_some() && now.leader != was.leader {
        figures.happened("elections");
    }
    if now.leader.is_none() && was.leader.is_some() {
        figures.happened("left without a leader");
    }
    let is_clean = |leader| was.isr.contains(&leader);
    if let Some(leader) = now.leader.filter(|leader| Some(*leader) != was.leader) {
        if was.elr.contains(&leader) {
            figures.happened("elections of eligible replicas");
        } else if !is_clean(leader) {
            figures.happened("elections of last leaders");
        }
    }
    if now.isr.iter().any(|node| !was.isr.contains(node)) {
        figures.happened("isr expansions");
    }
    if was.isr.iter().any(|node| !now.isr.contains(node)) {
        figures.happened("isr shrinks");
    }
    if was.is_reassigning() && !now.is_reassigning() {
        figures.happened("reassignments ended");
    }
}
