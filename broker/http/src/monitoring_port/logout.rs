//! Lets the console's page make a browser forget its password.
//!
//! No response header does that in all browsers. But a browser keeps one login for a site, and replaces
//! it by any other that the site accepts. So [`PATH`] accepts only a placeholder, which counts as no
//! login on all other paths.

use axum::{
    extract::Request,
    http::{StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};

use crate::CHALLENGE;

const PATH: &str = "/console/logout";
/// The user `logged-out` with the password `none`.
const PLACEHOLDER: &str = "Basic bG9nZ2VkLW91dDpub25l";

pub(super) async fn check(mut request: Request, next: Next) -> Response {
    let login = request.headers().get(header::AUTHORIZATION);
    let is_placeholder = login.is_some_and(|login| login == PLACEHOLDER);
    if request.uri().path() == PATH {
        return if is_placeholder {
            StatusCode::NO_CONTENT.into_response()
        } else {
            (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, CHALLENGE)]).into_response()
        };
    }
    if is_placeholder {
        request.headers_mut().remove(header::AUTHORIZATION);
    }
    next.run(request).await
}
