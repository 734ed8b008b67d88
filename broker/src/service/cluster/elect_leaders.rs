//! Elects leaders now: the preferred replica, a named one, or any that is alive.

use tidemark_controller::{
    Answer, Command,
    command::{self, ElectLeaders},
};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{ElectLeadersRequest, ElectLeadersResponse, Election, Operation},
};

use crate::{
    access::CLUSTER,
    service::{Guarded, wrong_answer},
};

pub(crate) async fn elect_leaders(
    broker: Guarded,
    request: ElectLeadersRequest,
) -> Result<ElectLeadersResponse, Failure> {
    broker.require(Operation::Alter, CLUSTER)?;
    let election = match (request.election, request.to) {
        (Election::Preferred, None) => command::Election::Preferred,
        (Election::Unclean, None) => command::Election::Unclean,
        (Election::Transfer, Some(to)) => command::Election::Transfer { to },
        (Election::Transfer, None) => {
            return Err(invalid("a leadership transfer requires a target broker"));
        }
        (_, Some(_)) => return Err(invalid("only a leadership transfer takes a target broker")),
    };
    let partitions = (!request.partitions.is_empty()).then_some(request.partitions);
    let command = Command::ElectLeaders(ElectLeaders { election, partitions });
    let answer = broker.change_metadata(command, request.timeout_ms).await?;
    let Answer::LeadersElected(elected) = answer else { return Err(wrong_answer(&answer)) };
    Ok(ElectLeadersResponse { partitions: elected.partitions })
}

fn invalid(message: &str) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, message)
}
