//! Broker state transitions: fenced, unfenced, read-only, shutting down or draining. The resulting
//! partition changes are in the same entry.

use tidemark_protocol::Failure;

use super::{Changes, broker_changed, change::Change};
use crate::{
    command::{Answer, BrokerRun, SetDraining},
    image::{Broker, Image},
    record::{Decision, Record},
};

/// Removes the broker from all in-sync sets; other brokers take over its partitions.
pub(super) fn fence(image: &Image, run: BrokerRun) -> Result<Decision, Failure> {
    let broker = image.require_run(run.broker_id, run.broker_epoch)?;
    if broker.fenced {
        return Ok((Vec::new(), Answer::BrokerFenced));
    }
    Ok((fence_all(image, vec![broker.clone()]), Answer::BrokerFenced))
}

/// Fences brokers at once. If that takes an ISR below its minimum, they all enter its ELR.
pub(crate) fn fence_all(image: &Image, mut brokers: Vec<Broker>) -> Vec<Record> {
    for broker in &mut brokers {
        broker.fenced = true;
    }
    demote(image, brokers)
}

/// As for a fenced broker until it restarts, except that it keeps leading partitions that no other
/// broker can lead.
pub(super) fn make_read_only(image: &Image, run: BrokerRun) -> Result<Decision, Failure> {
    let broker = image.require_run(run.broker_id, run.broker_epoch)?;
    if broker.read_only {
        return Ok((Vec::new(), Answer::BrokerMadeReadOnly));
    }
    let read_only = Broker { read_only: true, ..broker.clone() };
    Ok((demote(image, vec![read_only]), Answer::BrokerMadeReadOnly))
}

/// As for a fenced broker, until it restarts.
pub(super) fn begin_shutdown(image: &Image, run: BrokerRun) -> Result<Decision, Failure> {
    let broker = image.require_run(run.broker_id, run.broker_epoch)?;
    if broker.in_controlled_shutdown {
        return Ok((Vec::new(), Answer::ControlledShutdownBegun));
    }
    let stopping = Broker { in_controlled_shutdown: true, ..broker.clone() };
    Ok((demote(image, vec![stopping]), Answer::ControlledShutdownBegun))
}

/// Lets the broker lead the partitions of which it has the only replica. It joins in-sync sets when
/// their leaders say so.
pub(super) fn unfence(image: &Image, run: BrokerRun) -> Result<Decision, Failure> {
    let broker = image.require_run(run.broker_id, run.broker_epoch)?;
    if !broker.fenced || broker.in_controlled_shutdown {
        return Ok((Vec::new(), Answer::BrokerUnfenced));
    }
    let broker = Broker { fenced: false, ..broker.clone() };
    let mut records = vec![broker_changed(&broker)];
    let (id, after) = (broker.id, image.with_brokers([broker]));
    let mut changes = Changes::default();
    for (topic, index, partition) in image.partitions() {
        if !image.has_writable_leader(partition) && partition.replicas.contains(&id) {
            let change = Change::of(&after, &topic.config, partition);
            changes.add(topic.id, index, change.build());
        }
    }
    records.extend(changes.into_records());
    Ok((records, Answer::BrokerUnfenced))
}

/// Only marks the broker; [`crate::plan`] moves its replicas, a batch at a time.
pub(super) fn set_draining(image: &Image, command: SetDraining) -> Result<Decision, Failure> {
    let broker = image.require_broker(command.broker_id)?;
    let changed = Broker { draining: command.draining, ..broker.clone() };
    let records = if changed == *broker { Vec::new() } else { vec![broker_changed(&changed)] };
    Ok((records, Answer::DrainingSet))
}

fn demote(image: &Image, brokers: Vec<Broker>) -> Vec<Record> {
    let mut records: Vec<_> = brokers.iter().map(broker_changed).collect();
    let ids: Vec<_> = brokers.iter().map(|broker| broker.id).collect();
    let after = image.with_brokers(brokers);
    let mut changes = Changes::default();
    for (topic, index, partition) in image.partitions() {
        if partition.isr.iter().any(|id| ids.contains(id)) {
            let change = Change::of(&after, &topic.config, partition);
            changes.add(topic.id, index, change.build());
        }
    }
    records.extend(changes.into_records());
    records
}
