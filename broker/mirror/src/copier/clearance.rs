//! Holds fetched records until the schema ids that they can name have been compared with those here.
//!
//! A record's schema is registered before the record is written. So the revision that the source's registry has
//! after a fetch covers all ids of the response, and the supervisor's [`Clearance`] of it releases them.

use std::{sync::Arc, time::Duration};

use tidemark_controller::{Image, mirror_facts::Clearance};
use tidemark_mirror_core::kafka::ReadState;
use tidemark_node::Node;
use tidemark_protocol::messages::{StateRequest, StateResponse};
use tokio::time::timeout;

use crate::connection::Connection;

/// How long records are held before they are fetched again. The supervisor compares every two seconds.
const HOLD_MAX: Duration = Duration::from_secs(5);

/// The error says why the records of the last response on this connection must be dropped.
pub(super) async fn obtain(
    node: &Node,
    mirror: &str,
    connection: &mut Connection,
) -> Result<(), String> {
    let revision = match clearance(&node.image(), mirror) {
        Clearance::Unlimited => return Ok(()),
        Clearance::UpTo(cleared) => Some(source_revision(connection, cleared).await?),
        Clearance::Withheld => None,
    };
    let has_verdict = |image: &Arc<Image>| match clearance(image, mirror) {
        Clearance::Unlimited => true,
        Clearance::UpTo(cleared) => revision.is_none_or(|revision| revision <= cleared),
        Clearance::Withheld => false,
    };
    drop(timeout(HOLD_MAX, node.images.clone().wait_for(has_verdict)).await);
    match clearance(&node.image(), mirror) {
        Clearance::Unlimited => Ok(()),
        Clearance::UpTo(cleared) if revision.is_some_and(|revision| revision <= cleared) => Ok(()),
        Clearance::UpTo(_) => {
            Err("its records wait until the source's new schemas are compared".into())
        }
        Clearance::Withheld => {
            Err("its records wait until the conflict of schema ids is resolved".into())
        }
    }
}

fn clearance(image: &Image, mirror: &str) -> Clearance {
    let is_accepted = image.unread_schemas(mirror).is_some_and(|unread| unread.is_accepted);
    match image.id_guard(mirror).clearance {
        Clearance::UpTo(_) if is_accepted => Clearance::Unlimited,
        clearance => clearance,
    }
}

async fn source_revision(connection: &mut Connection, known: u64) -> Result<u64, String> {
    let request = ReadState::new(StateRequest::Catalog { known: Some(known), after: None });
    match connection.call(request).await? {
        Ok(StateResponse::Unchanged) => Ok(known),
        Ok(StateResponse::Catalog(page)) => Ok(page.revision),
        Ok(_) => Err("the source responded to a different request".to_owned()),
        Err(failure) => Err(format!(
            "its records wait, because this cluster has schemas of its own and the source's cannot be read \
             ({}); `tidemark mirror accept` copies them without a comparison",
            failure.message
        )),
    }
}
