//! The settings `listeners` and `advertised_listeners`: further addresses at which a node is reached.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use tidemark_controller::LISTENERS_MAX;

use super::{
    settings::SettingValues,
    value::{Address, Kind},
};

/// The listener that followers connect to, if a broker has one.
pub const REPLICATION_LISTENER: &str = "replication";
const NAME_BYTES_MAX: usize = 64;

/// Addresses by listener name: `outside=0.0.0.0:9093,replication=10.0.1.5:9094`.
#[derive(Debug)]
pub struct NamedAddresses;

impl Kind for NamedAddresses {
    type Value = BTreeMap<String, String>;
    const PLACEHOLDER: &'static str = "NAME=HOST:PORT,...";

    fn parse(text: &str) -> Result<Self::Value, String> {
        let mut listeners = BTreeMap::new();
        for one in text.split(',').map(str::trim).filter(|one| !one.is_empty()) {
            let wanted = || format!("must list listeners as outside=host:port, not `{one}`");
            let (name, address) = one.split_once('=').ok_or_else(wanted)?;
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
                return Err(wanted());
            }
            let address = Address::parse(address).map_err(|_| wanted())?;
            if listeners.insert(name.to_ascii_lowercase(), address).is_some() {
                return Err(format!("names the listener `{name}` twice"));
            }
        }
        if listeners.len() > LISTENERS_MAX {
            return Err(format!("names more than {LISTENERS_MAX} listeners"));
        }
        Ok(listeners)
    }

    fn render(value: &Self::Value) -> String {
        let all: Vec<_> = value.iter().map(|(name, address)| format!("{name}={address}")).collect();
        all.join(",")
    }
}

pub(super) fn check(values: &SettingValues, problems: &mut Vec<String>) {
    for name in values.advertised_listeners.keys() {
        if !values.listeners.contains_key(name) {
            problems.push(format!(
                "`advertised_listeners` names `{name}`, but `listeners` does not; add \
                 `{name}=HOST:PORT` there"
            ));
        }
    }
    let mut taken = vec![("`listen`".to_owned(), &values.listen)];
    taken.push(("`http_listen`".to_owned(), &values.http_listen));
    for (name, address) in values.listeners.iter().filter(|(_, at)| !at.ends_with(":0")) {
        if let Some((other, _)) = taken.iter().find(|(_, at)| *at == address) {
            problems.push(format!("{other} and the listener `{name}` are both {address}"));
        }
        taken.push((format!("the listener `{name}`"), address));
    }
}

/// The warning for a node without `security_dir` that other machines can reach.
pub(super) fn exposure(values: &SettingValues) -> Option<String> {
    if values.security_dir.is_some() {
        return None;
    }
    let data = [&values.listen].into_iter().chain(values.listeners.values());
    let exposed: Vec<_> = data.filter(|it| !is_loopback(it)).map(String::as_str).collect();
    let (addresses, risk) = if !exposed.is_empty() {
        (exposed.join(" or "), "read, write and delete all records")
    } else if !is_loopback(&values.http_listen) {
        (values.http_listen.clone(), "read the metrics and use the console")
    } else {
        return None;
    };
    Some(format!(
        "this node has no authentication or encryption, so anyone who can reach {addresses} can \
         {risk}; set `security_dir`, or listen on a loopback address"
    ))
}

/// Whether only this machine can reach `host:port`.
pub fn is_loopback(address: &str) -> bool {
    split_address(address).is_some_and(|(host, _)| {
        host.parse::<IpAddr>().map_or(host == "localhost", |ip| ip.is_loopback())
    })
}

/// An additional listener of this node.
#[derive(Clone, Debug)]
pub struct Listener {
    pub name: String,
    pub bound: SocketAddr,
    /// `host:port`.
    pub advertised: String,
}

impl Listener {
    /// Without an entry in `advertised_listeners`, it advertises the address that it is bound to.
    /// For a wildcard that is the node's own host name, as far as it has one.
    pub fn new(name: &str, bound: SocketAddr, config: &super::NodeConfig) -> Self {
        let own = config.advertised_address.as_ref().or(config.controllers.get(&config.node_id));
        let host = own.and_then(|address| split_address(address)).map(|(host, _)| host);
        let default = match host.filter(|_| bound.ip().is_unspecified()) {
            Some(host) => join_address(&host, bound.port()),
            None => bound.to_string(),
        };
        let advertised = config.advertised_listeners.get(name).cloned().unwrap_or(default);
        Self { name: name.to_owned(), bound, advertised }
    }

    /// Whether a connection to this local address came through the listener.
    pub fn has_accepted(&self, local: SocketAddr) -> bool {
        let ip = self.bound.ip();
        self.bound.port() == local.port() && (ip.is_unspecified() || ip == local.ip())
    }
}

/// Splits `host:port`, with or without brackets around the host.
pub fn split_address(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Some((host.to_owned(), port.parse().ok()?))
}

/// A bare IPv6 address needs brackets before a port can follow.
pub fn join_address(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeConfig;

    #[test]
    fn mistakes_are_refused_with_their_cure() {
        for (listeners, advertised, says) in [
            ("OUTSIDE://0.0.0.0:9093", "", "as outside=host:port"),
            ("a=h:1,A=h:2", "", "twice"),
            ("a=h:1", "b=h:1", "add `b=HOST:PORT` there"),
            ("a=h:1,b=h:1", "", "the listener `a` and the listener `b` are both h:1"),
            ("a=127.0.0.1:9092", "", "`listen` and the listener `a`"),
        ] {
            let settings = [("listeners", listeners), ("advertised_listeners", advertised)];
            let error = NodeConfig::with(&settings).unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn a_wildcard_listener_advertises_the_host_of_its_node() {
        let config = NodeConfig::with(&[
            ("advertised_address", "[fd00::1]:9092"),
            ("listeners", "any=0.0.0.0:1,one=10.0.0.1:2,named=0.0.0.0:3"),
            ("advertised_listeners", "named=lb:443"),
        ]);
        let config = config.unwrap();
        let listeners = config.listeners.iter();
        let listeners =
            listeners.map(|(name, at)| Listener::new(name, at.parse().unwrap(), &config));
        let advertised: Vec<_> = listeners.map(|listener| listener.advertised).collect();
        assert_eq!(advertised, ["[fd00::1]:1", "lb:443", "10.0.0.1:2"]);
    }
}
