//! Rejects requests that the pages of other sites make a browser send.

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
    next.run(request).await
}
