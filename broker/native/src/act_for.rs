//! `act_for`: a holder of the cluster's certificate impersonates a user, and has only that user's
//! permissions from then on.

use std::net::IpAddr;

use tidemark_connection::Started;
use tidemark_controller::access::{ANONYMOUS, ANY};
use tidemark_protocol::{
    ErrorCode, Failure,
    api::Api,
    frame::Frame,
    messages::{ActForRequest, ActForResponse},
};
use tidemark_security::{access::Identity, audit::Action};
use tidemark_service::Guarded;

use crate::{
    NativeHandler,
    reply::{Replier, decode, ready},
};

/// The maximum length of a user name, in bytes. It leaves room for the subjects of certificates.
const NAME_BYTES_MAX: usize = 16 << 10;

pub(super) fn begin(handler: &mut NativeHandler, frame: &Frame, replier: Replier) -> Started {
    let outcome = match user(&handler.broker, frame) {
        Ok((identity, address)) => {
            handler.broker.act_for(identity, address);
            Ok(ActForResponse::default())
        }
        Err(failure) => {
            // Requests that were pipelined behind this one must not run as the administrator.
            handler.broker.log_in(Identity::Anonymous);
            Err(failure)
        }
    };
    let reply = replier.reply::<ActForRequest>(&outcome, Vec::new());
    ready(frame, if outcome.is_ok() { reply } else { reply.refusing_login() })
}

/// Returns the user that the request names and its address, if the caller may act for it.
fn user(broker: &Guarded, frame: &Frame) -> Result<(Identity, IpAddr), Failure> {
    // Impersonation always needs the certificate: no ACL grants it, whether ACLs are enforced or not.
    if !matches!(broker.caller().identity, Identity::Administrator | Identity::Node(_)) {
        let message =
            "only a connection with the cluster's certificate may act for a user, and only once";
        let failure = Failure::new(ErrorCode::NotAuthorized, message);
        return Err(broker.deny(Action::Impersonate, Api::ActFor.name(), failure));
    }
    let request: ActForRequest = decode(frame)?;
    let invalid = |message| Failure::new(ErrorCode::InvalidRequest, message);
    let address: IpAddr =
        request.address.parse().map_err(|_| invalid("`address` is not an IP address"))?;
    if request.is_anonymous {
        return Ok((Identity::Anonymous, address.to_canonical()));
    }
    let name = request.user.as_str();
    if ["", ANY, ANONYMOUS].contains(&name) || name.len() > NAME_BYTES_MAX {
        return Err(invalid("`user` is not a valid user name"));
    }
    // With outdated metadata, a new user would get an error that clients do not retry.
    broker.require_current()?;
    let identity = if request.is_external {
        Identity::External(name.into())
    } else {
        let known = Identity::of_name(name, broker.image().access());
        if !matches!(known, Identity::User(..)) {
            return Err(Failure::new(ErrorCode::NotAuthenticated, "the user does not exist"));
        }
        known
    };
    Ok((identity, address.to_canonical()))
}
