//! Rejects cross-site requests.
//!
//! Any site that a user visits can make the browser send requests to this machine. If the site's
//! own hostname resolves to 127.0.0.1 (DNS rebinding), it can also read the responses. It does not
//! get the credentials that the browser stores for the console's real hostname, so the hostname
//! matters only for unauthenticated requests.

use std::net::IpAddr;

use axum::{
    extract::{Request, State},
    http::{HeaderMap, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};

use crate::{Console, User, failure::Failure};

/// The page sends this header with each request that changes something. Other sites' pages cannot.
const OWN_HEADER: &str = "x-tidemark-console";
/// Domains for private networks.
const PRIVATE: &[&str] = &[".localhost", ".local", ".internal", ".lan", ".home.arpa"];

pub(crate) async fn check(
    State(console): State<Console>,
    request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let is_change = request.method() != Method::GET && request.method() != Method::HEAD;
    if request.extensions().get::<User>().is_none() && !has_own_host(headers, &console.hosts) {
        let message = "unknown host name, rejected to prevent DNS rebinding: add it to the broker's \
             setting `console_hosts`, or open the console by its IP address";
        return Failure::new(StatusCode::FORBIDDEN, message).into_response();
    }
    if is_change && !headers.contains_key(OWN_HEADER) {
        let message =
            format!("a change needs the header {OWN_HEADER}, which the console's page sends");
        return Failure::new(StatusCode::FORBIDDEN, message).into_response();
    }
    next.run(request).await
}

/// HTTP/1.0 has no such header.
fn has_own_host(headers: &HeaderMap, configured: &[String]) -> bool {
    let host = headers.get(header::HOST).map(|host| host.to_str());
    host.is_none_or(|host| host.is_ok_and(|host| is_own_host(host, configured)))
}

/// Whether the browser was sent here by an address, or by a name that no other site can own: one without a dot, in
/// a domain for private networks, or among the `configured` ones.
pub fn is_own_host(host: &str, configured: &[String]) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => return rest.split(']').next().is_some_and(|ip| ip.parse::<IpAddr>().is_ok()),
        None => host.split(':').next().unwrap_or_default(),
    };
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    name.parse::<IpAddr>().is_ok()
        || !name.contains('.')
        || PRIVATE.iter().any(|domain| name.ends_with(domain))
        || configured.iter().any(|host| host.trim_end_matches('.').eq_ignore_ascii_case(&name))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn names_that_a_foreign_site_could_own_are_refused() {
        let is_own = |host: &str| {
            let host = HeaderValue::from_str(host).unwrap();
            has_own_host(&HeaderMap::from_iter([(header::HOST, host)]), &["ui.example".to_owned()])
        };
        for host in ["127.0.0.1:9644", "[::1]:9644", "10.0.0.7", "localhost:1", "broker-1:9644"] {
            assert!(is_own(host), "{host}");
        }
        assert!(is_own("UI.example:443") && !is_own("evil.ui.example"));
        assert!(is_own("tidemark.kafka.svc.cluster.local:9644"));
        for host in ["evil.example:9644", "127.0.0.1.evil.example", "localhost.evil.example"] {
            assert!(!is_own(host), "{host}");
        }
        assert!(has_own_host(&HeaderMap::new(), &[]), "HTTP/1.0 has no such header");
    }
}
