//! Removes a broker that is stopped and holds no replicas.

use tidemark_protocol::{ErrorCode, Failure};

use crate::{
    command::{Answer, UnregisterBroker},
    image::Image,
    record::{Decision, Record},
};

pub(super) fn decide(image: &Image, command: UnregisterBroker) -> Result<Decision, Failure> {
    let UnregisterBroker { broker_id, is_repeated } = command;
    if is_repeated && image.broker(broker_id).is_none() {
        return Ok((Vec::new(), Answer::BrokerUnregistered));
    }
    let broker = image.require_broker(broker_id)?;
    if !broker.fenced {
        let message = format!("broker {broker_id} is alive; stop it first");
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    let held = image.partitions().filter(|(_, _, one)| one.replicas.contains(&broker_id)).count();
    if held > 0 {
        let message = format!("broker {broker_id} holds {held} replicas; drain it first");
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    Ok((vec![Record::BrokerUnregistered { broker_id }], Answer::BrokerUnregistered))
}
