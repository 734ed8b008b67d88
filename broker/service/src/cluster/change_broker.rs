//! Drains a broker, cancels that, or removes a broker from the cluster.

use tidemark_controller::{
    Command,
    command::{SetDraining, UnregisterBroker},
};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{BrokerChange, ChangeBrokerRequest, ChangeBrokerResponse, Operation},
};
use tidemark_security::access::CLUSTER;

use crate::{Guarded, audit, metadata::is_listed};

pub async fn change_broker(
    broker: Guarded,
    request: ChangeBrokerRequest,
) -> Result<ChangeBrokerResponse, Failure> {
    let (id, before) = (request.broker, broker.image());
    let attempt = audit::cluster::change_broker(&broker, &request);
    let outcome = attempt.run(|broker| change(broker, request)).await;
    // Even a broker that has stopped gracefully may have saved events on its disk.
    if before.broker(id).is_some() && broker.image().broker(id).is_none() {
        audit::cluster::note_lost_node(&broker, id);
    }
    outcome
}

async fn change(
    broker: Guarded,
    request: ChangeBrokerRequest,
) -> Result<ChangeBrokerResponse, Failure> {
    broker.require(Operation::Alter, CLUSTER)?;
    let broker_id = request.broker;
    let image = broker.image();
    if image.broker(broker_id).is_none() {
        let message = format!("there is no broker {broker_id}");
        return Err(Failure::new(ErrorCode::UnknownBroker, message));
    }
    let held = image
        .topics()
        .filter(|topic| is_listed(&topic.name))
        .flat_map(|topic| topic.partitions.iter());
    let replicas = held.filter(|partition| partition.replicas.contains(&broker_id)).count();
    let command = match request.change {
        BrokerChange::Drain => Command::SetDraining(SetDraining { broker_id, draining: true }),
        BrokerChange::Undrain => Command::SetDraining(SetDraining { broker_id, draining: false }),
        BrokerChange::Unregister => {
            Command::UnregisterBroker(UnregisterBroker { broker_id, is_repeated: false })
        }
    };
    if request.validate_only {
        image.validate(&command)?;
    } else {
        broker.change_metadata(command, request.timeout_ms).await?;
    }
    Ok(ChangeBrokerResponse { replicas: u32::try_from(replicas).unwrap_or(u32::MAX) })
}
