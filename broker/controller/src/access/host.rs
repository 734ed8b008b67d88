//! The client addresses to which an ACL applies.

use std::net::IpAddr;

use ipnet::IpNet;

use super::ANY;

/// The parsed host of an ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hosts {
    Any,
    /// A CIDR block. A single address is a block of one.
    Block(IpNet),
}

impl Hosts {
    /// As in Kafka, a block may be written with any of its addresses. IPv4-mapped IPv6 addresses are refused, because
    /// clients are matched by their IPv4 address.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if text == ANY {
            return Some(Self::Any);
        }
        let block = text.parse::<IpAddr>().map(IpNet::from).or_else(|_| text.parse()).ok()?;
        (block.addr() == block.addr().to_canonical()).then_some(Self::Block(block))
    }

    /// The first address of a block, and the one after its last.
    pub(super) fn boundaries(self) -> impl Iterator<Item = IpAddr> {
        let Self::Block(block) = self else { return [None, None].into_iter().flatten() };
        let after = match block.broadcast() {
            IpAddr::V4(last) => last.to_bits().checked_add(1).map(|it| it.to_be_bytes().into()),
            IpAddr::V6(last) => last.to_bits().checked_add(1).map(|it| it.to_be_bytes().into()),
        };
        [Some(block.network()), after].into_iter().flatten()
    }

    pub(super) fn contains(self, client: IpAddr) -> bool {
        match self {
            Self::Any => true,
            Self::Block(block) => block.contains(&client.to_canonical()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_contains_the_addresses_with_its_prefix() {
        for (host, client, expected) in [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "::ffff:10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.0", false),
            ("10.0.0.9/24", "10.0.0.1", true),
            ("10.0.0.9", "10.0.0.1", false),
            ("0.0.0.0/0", "::1", false),
            ("::/0", "::ffff:10.0.0.1", false),
            ("2001:db8::/32", "2001:db8:1::1", true),
            ("2001:db8::/32", "2001:db9::1", false),
        ] {
            let contains = Hosts::parse(host).unwrap().contains(client.parse().unwrap());
            assert_eq!(contains, expected, "{client} in {host}");
        }
        for host in ["", "host", "10.0.0.0/33", "10.0.0/8", "10.0.0.0/", "::ffff:10.0.0.0/104"] {
            assert_eq!(Hosts::parse(host), None, "{host}");
        }
    }
}
