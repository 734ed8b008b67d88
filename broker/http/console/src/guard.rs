//! Rejects requests that the pages of other sites make a browser send, and changes that arrive twice.

use std::{collections::VecDeque, sync::PoisonError};

use axum::{
    extract::{Request, State},
    http::{Method, StatusCode},
    middleware::Next,
    response::{IntoResponse, Response},
};
use tidemark_gateway::unknown_host;

use crate::{Console, User, failure::Failure};

/// The page sends this header with each request that changes something. Other sites' pages cannot.
const OWN_HEADER: &str = "x-tidemark-console";
/// Browsers set this header themselves. It still tells if a proxy in front allows all origins by CORS.
const FETCH_SITE: &str = "sec-fetch-site";
/// A random number that the page gives each change. A browser or a proxy that loses a connection
/// may send the request again, without telling the page.
const CHANGE_ID: &str = "x-tidemark-change";
const CHANGE_IDS_MAX: usize = 1_024;

/// The ids of the latest changes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct SeenChanges(VecDeque<u64>);

impl SeenChanges {
    /// Returns whether the id is new.
    fn insert(&mut self, id: u64) -> bool {
        if self.0.contains(&id) {
            return false;
        }
        if self.0.len() == CHANGE_IDS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(id);
        true
    }
}

pub(crate) async fn check(
    State(console): State<Console>,
    request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let is_change = request.method() != Method::GET && request.method() != Method::HEAD;
    let is_anonymous = request.extensions().get::<User>().is_none();
    if is_anonymous && unknown_host(None, headers, &console.hosts).is_some() {
        let message = "unknown host name, rejected to prevent DNS rebinding: add it to the broker's \
             setting `console_hosts`, or open the console by its IP address";
        return Failure::new(StatusCode::FORBIDDEN, message).into_response();
    }
    if is_change && !headers.contains_key(OWN_HEADER) {
        let message =
            format!("a change needs the header {OWN_HEADER}, which the console's page sends");
        return Failure::new(StatusCode::FORBIDDEN, message).into_response();
    }
    if is_change && headers.get(FETCH_SITE).is_some_and(|site| site != "same-origin") {
        let message = "a change must come from the console's own page, not from another site";
        return Failure::new(StatusCode::FORBIDDEN, message).into_response();
    }
    if let Some(id) = headers.get(CHANGE_ID).and_then(|id| id.to_str().ok()?.parse().ok())
        && !console.shared.changes.lock().unwrap_or_else(PoisonError::into_inner).insert(id)
    {
        let message = "the first response was lost, and the change was not repeated";
        return Failure::conflict(message).indeterminate().into_response();
    }
    next.run(request).await
}
