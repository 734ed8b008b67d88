//! Keeps the pages of other sites out. Any page can make a browser send requests to a broker that the
//! browser can reach, and the browser adds the credentials that it has stored.

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header},
};
use tidemark_protocol::{ErrorCode, Failure};

/// The origin of a request from a page that is `allowed`. `None`: no page has sent it.
pub(super) fn check<B>(
    allowed: &[String],
    request: &Request<B>,
) -> Result<Option<HeaderValue>, Failure> {
    let refuse = |message: String| Err(Failure::new(ErrorCode::NotAuthorized, message));
    let headers = request.headers();
    let Some(origin) = headers.get(header::ORIGIN) else {
        // An image or a script of another site has no `Origin`.
        let site = headers.get("sec-fetch-site").map(HeaderValue::as_bytes);
        if matches!(site, Some(b"cross-site" | b"same-site")) {
            return refuse(
                "requests that another site has started are refused; type the address instead"
                    .to_owned(),
            );
        }
        return Ok(None);
    };
    if allowed.iter().any(|it| it.as_bytes().eq_ignore_ascii_case(origin.as_bytes())) {
        return Ok(Some(origin.clone()));
    }
    refuse(format!(
        "pages of {origin:?} may not use this broker; add the origin to the setting `api_origins`"
    ))
}

pub(super) fn is_preflight<B>(request: &Request<B>) -> bool {
    request.method() == Method::OPTIONS
        && request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// Allows whatever the page of an allowed origin asks for.
pub(super) fn preflight(asked: &HeaderMap) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("GET, POST, PUT, PATCH, DELETE"),
    );
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
    if let Some(names) = asked.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    response
}

/// Lets the page read a response.
pub(super) fn allow(origin: Option<HeaderValue>, headers: &mut HeaderMap) {
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        headers
            .insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("retry-after"));
        headers.insert(header::VARY, HeaderValue::from_static("origin"));
    }
}
