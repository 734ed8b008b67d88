//! Sets up the embedded console: its permissions, the broker that it connects to, and the counters
//! for its charts.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use tidemark_console::{Access, Console, Totals};
use tokio::time::MissedTickBehavior;

pub use crate::compat::console;
use crate::{
    config::{NodeConfig, value::ConsoleAccess},
    metrics::Metrics,
    process::{health::Health, tasks::Shutdown},
};

/// A console that asks this broker, once it listens.
pub(crate) fn embedded(config: &NodeConfig, health: &Health) -> Console {
    let health = health.clone();
    let address = move || health.state().data_address.map(|address| local(address).to_string());
    Console::secured(access(config), config.node_id, address, config.security_dir.clone())
        .with_hosts(hosts(config))
}

/// The names that this node is configured to be reached by.
fn hosts(config: &NodeConfig) -> impl Iterator<Item = String> {
    let advertised =
        config.advertised_address.iter().chain(config.controllers.get(&config.node_id));
    let addresses = advertised.chain([&config.http_listen]);
    let hosts = addresses.filter_map(|address| Some(address.rsplit_once(':')?.0.to_owned()));
    hosts.chain(config.console_hosts.iter().chain(&config.tls_names).cloned())
}

/// The same for HTTP on the data port.
pub(super) fn api_hosts(config: &NodeConfig) -> Vec<String> {
    let addresses = config.advertised_listeners.values().chain([&config.listen]);
    let listeners = addresses.filter_map(|address| Some(address.rsplit_once(':')?.0.to_owned()));
    hosts(config).chain(listeners).chain(config.api_hosts.iter().cloned()).collect()
}

fn access(config: &NodeConfig) -> Access {
    match config.console {
        ConsoleAccess::Off => Access::Off,
        ConsoleAccess::Read => Access::Read,
        ConsoleAccess::Write => Access::Write,
        ConsoleAccess::Auto
            if is_loopback(&config.http_listen) && config.security_dir.is_none() =>
        {
            Access::Read
        }
        // What others can reach shows no records unless it was asked to. Nor does a secured node, which may not
        // enforce ACLs yet.
        ConsoleAccess::Overview | ConsoleAccess::Auto => Access::Overview,
    }
}

fn is_loopback(listen: &str) -> bool {
    let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host);
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    ip.map_or(host == "localhost", |ip| ip.is_loopback())
}

/// Where this machine reaches a broker that listens on `address`: one that stands for all interfaces includes the local
/// one.
pub(super) fn local(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

/// Gives the console this broker's counters from time to time, and lets other consoles read them.
pub async fn keep_history(console: Console, metrics: Metrics, shutdown: Shutdown) {
    let keeper = console.clone();
    metrics.set_history(Arc::new(move |group| keeper.samples(group)));
    let mut ticks = tokio::time::interval(Console::record_interval());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while shutdown.or_stop(ticks.tick()).await.is_some() {
        let (produced, consumed) = metrics.traffic();
        let (produces, produces_us) = metrics.produce_time();
        console.record(Totals {
            bytes_in: produced.bytes,
            records_in: produced.records,
            bytes_out: consumed.bytes,
            records_out: consumed.records,
            produces,
            produces_us,
        });
        console.record_lags(metrics.group_lags());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_see_records_only_if_the_setting_says_so() {
        let access = |settings: &[(&str, &str)]| access(&NodeConfig::with(settings).unwrap());
        assert_eq!(access(&[]), Access::Read);
        assert_eq!(access(&[("http_listen", "[::1]:9644")]), Access::Read);
        assert_eq!(access(&[("http_listen", "0.0.0.0:9644")]), Access::Overview);
        assert_eq!(access(&[("http_listen", "0.0.0.0:9644"), ("console", "read")]), Access::Read);
        assert_eq!(access(&[("console", "off")]), Access::Off);
        assert_eq!(access(&[("security_dir", "/secure")]), Access::Overview);
    }
}
