//! Which of the hosts that a source advertises a broker may connect to.

use std::net::IpAddr;

use tidemark_protocol::wildcard;

/// The hosts that are allowed besides the bootstrap hosts.
pub(crate) enum Hosts {
    /// Those that match a pattern.
    Listed(Vec<String>),
    /// Any, because it gets nothing but a TLS handshake until it has shown a trusted certificate.
    Certified,
    /// Those in the domain or the network of a bootstrap host.
    Nearby,
}

impl Hosts {
    pub(crate) fn allow(&self, bootstrap: &[(String, u16)], host: &str) -> bool {
        let host = host.to_ascii_lowercase();
        let mut known = bootstrap.iter().map(|(known, _)| known.to_ascii_lowercase());
        match self {
            _ if known.clone().any(|known| known == host) => true,
            Self::Listed(all) => {
                all.iter().any(|it| wildcard::matches(&it.to_ascii_lowercase(), &host))
            }
            Self::Certified => true,
            Self::Nearby => known.any(|known| is_near(&known, &host)),
        }
    }
}

fn is_near(known: &str, host: &str) -> bool {
    // The resolver reads `2130706433` and `0x7f.1` as addresses. The last label of a name is no number.
    let is_name = |it: &str| {
        let last = it.rsplit('.').next().unwrap_or_default();
        last.starts_with(char::is_alphabetic) && !it.contains(':')
    };
    let is_short = |it: &str| is_name(it) && !it.contains('.');
    match (known.parse(), host.parse()) {
        _ if is_loopback(known) => is_loopback(host) || is_short(host),
        _ if is_loopback(host) => false,
        (Ok(IpAddr::V4(known)), Ok(IpAddr::V4(host))) => known.octets()[..2] == host.octets()[..2],
        (Ok(IpAddr::V6(known)), Ok(IpAddr::V6(host))) => {
            known.segments()[0] != 0 && known.segments()[..4] == host.segments()[..4]
        }
        _ if !is_name(known) || !is_name(host) => false,
        // The name of a container, or of a Kubernetes Service.
        _ if is_short(known) => {
            is_short(host) || wildcard::matches("*.svc", host.trim_end_matches(".cluster.local"))
        }
        _ => {
            let parent = known.split_once('.').map(|(_, parent)| parent);
            // `com` is no organization's domain, but `internal` and `local` are.
            let parent = parent.filter(|it| it.contains('.') || ["internal", "local"].contains(it));
            host.ends_with(&format!(".{}", parent.unwrap_or(known)))
        }
    }
}

pub(crate) fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|it: IpAddr| it.is_loopback())
}

/// Clouds serve the credentials of a machine at such addresses.
pub(crate) fn is_link_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

/// Splits `host:port`. An IPv6 address is in brackets.
pub(crate) fn split_address(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_host = |c: char| c.is_alphanumeric() || "-._:%".contains(c);
    (!host.is_empty() && host.chars().all(is_host)).then_some((host.to_owned(), port.parse().ok()?))
}
