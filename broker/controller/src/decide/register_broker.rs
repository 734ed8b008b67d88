//! Registers a broker process under a new broker epoch. The same entry updates the partitions that
//! its previous incarnation led or hosted. `machine.rs` checks whether that incarnation is still
//! alive.

use tidemark_protocol::{ErrorCode, Failure};

use super::{
    Changes,
    change::{Change, Restart},
};
use crate::{
    command::{Answer, RegisterBroker},
    image::{Broker, Image},
    record::{Decision, Record},
    settings::TopicDurability,
};

/// Longest host name, as in DNS, and longest rack, in bytes.
const NAME_BYTES_MAX: usize = 253;

pub(crate) fn decide(image: &Image, command: &RegisterBroker) -> Result<Decision, Failure> {
    let is_name = |text: &str| (1..=NAME_BYTES_MAX).contains(&text.len());
    if !is_name(&command.host) || !command.rack.as_deref().is_none_or(is_name) {
        let message = format!(
            "a broker's advertised host and optional rack must each have 1 to {NAME_BYTES_MAX} \
             bytes; check its advertised address"
        );
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    let known = image.broker(command.broker_id);
    if let Some(broker) = known.filter(|broker| broker.incarnation == command.incarnation) {
        return Ok((Vec::new(), Answer::BrokerRegistered { broker_epoch: broker.epoch }));
    }
    let mut records = vec![Record::BrokerRegistered {
        broker_id: command.broker_id,
        incarnation: command.incarnation,
        directory: command.directory,
        host: command.host.clone(),
        port: command.port,
        rack: command.rack.clone(),
        supports_access: true,
    }];
    if let Some(known) = known {
        records.extend(partition_changes(image, known, command).into_records());
    }
    Ok((records, Answer::BrokerRegistered { broker_epoch: image.metadata_index() }))
}

/// Changes the partitions of a broker that was registered before.
///
/// The broker leaves every in-sync set. After an unclean stop it stays eligible only for topics whose
/// committed records it had fsynced, and only because its log will be compared with another. With an
/// older copy of its directory it lacks records, and with another directory it has no data at all.
fn partition_changes(image: &Image, known: &Broker, command: &RegisterBroker) -> Changes {
    let is_wiped = command.directory != known.directory;
    let is_clean = !is_wiped && command.previous_broker_epoch == Some(known.epoch);
    let is_comparable = !is_wiped && command.previous_broker_epoch.is_none();
    let after =
        image.with_brokers([Broker { fenced: true, rack: command.rack.clone(), ..known.clone() }]);
    let mut changes = Changes::default();
    for (topic, index, partition) in image.partitions() {
        let racks = image.leader_racks(topic);
        let is_known_for = |id: &_| partition.isr.contains(id) || partition.elr.contains(id);
        if is_known_for(&known.id) || partition.last_known_leader == Some(known.id) {
            let is_fsynced = topic.config.durability == TopicDurability::Disk;
            let stays_eligible =
                is_clean || (is_comparable && is_fsynced && partition.replicas.len() > 1);
            let restart = Restart { broker_id: known.id, stays_eligible, is_wiped };
            let change = Change::of(&after, &topic.config, partition).with_restart(restart);
            changes.add(topic.id, index, change.with_leader_racks(racks).build());
        } else if known.rack != command.rack && !racks.is_sorted(&after, partition) {
            let change = Change::of(&after, &topic.config, partition);
            changes.add(topic.id, index, change.with_leader_racks(racks).build());
        }
    }
    changes
}
