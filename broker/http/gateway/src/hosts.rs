//! Checks the host name of a request, to prevent DNS rebinding.
//!
//! Any site that a user visits can make the browser send requests to this machine. If the site's own
//! host name resolves to 127.0.0.1, it can also read the responses. It does not get the credentials that
//! the browser stores for the real host name, so only unauthenticated requests need this check.

use std::net::IpAddr;

use axum::http::{HeaderMap, header, uri::Authority};

/// Domains for private networks.
const PRIVATE: &[&str] = &[".localhost", ".local", ".internal", ".lan", ".home.arpa"];

/// The host of a request, if another site could own it. A request of HTTP/1.0 may name none.
pub fn unknown_host<'a>(
    authority: Option<&'a Authority>,
    headers: &'a HeaderMap,
    configured: &[String],
) -> Option<&'a str> {
    let host = match authority {
        Some(authority) => Ok(authority.as_str()),
        None => headers.get(header::HOST)?.to_str(),
    };
    host.map_or(Some("(not ASCII)"), |host| (!is_own_host(host, configured)).then_some(host))
}

/// Whether the host is an IP address, or a name that no other site can own: one without a dot, in a
/// domain for private networks, or among the `configured` ones.
fn is_own_host(host: &str, configured: &[String]) -> bool {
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
            let host = HeaderValue::from_bytes(host.as_bytes()).unwrap();
            let headers = HeaderMap::from_iter([(header::HOST, host)]);
            unknown_host(None, &headers, &["ui.example".to_owned()]).is_none()
        };
        for host in ["127.0.0.1:9644", "[::1]:9644", "10.0.0.7", "localhost:1", "broker-1:9644"] {
            assert!(is_own(host), "{host}");
        }
        assert!(is_own("UI.example:443") && !is_own("evil.ui.example") && !is_own("ü.example"));
        assert!(is_own("tidemark.kafka.svc.cluster.local:9644"));
        for host in ["evil.example:9644", "127.0.0.1.evil.example", "localhost.evil.example"] {
            assert!(!is_own(host), "{host}");
        }
        let (none, authority) = (HeaderMap::new(), Authority::from_static("evil.example"));
        assert_eq!(unknown_host(None, &none, &[]), None, "HTTP/1.0 has no such header");
        assert_eq!(unknown_host(Some(&authority), &none, &[]), Some("evil.example"));
    }
}
