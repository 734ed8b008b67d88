//! Sets up the embedded console: its permissions, the broker that it connects to, and the counters
//! for its charts.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use tidemark_console::{Console, Level, Totals};
use tidemark_runtime::{
    config::{NodeConfig, listeners::is_loopback, value::ConsoleLevel},
    health::Health,
    metrics::Metrics,
    tasks::Shutdown,
};
use tokio::time::MissedTickBehavior;

/// A console that asks this broker, once it listens.
pub fn embedded(config: &NodeConfig, health: &Health) -> Console {
    let health = health.clone();
    let address = move || health.state().data_address.map(|address| local(address).to_string());
    if lets_others_administer(config) {
        tracing::warn!(
            "`console` is `admin` without authentication, so anyone who can reach {} can delete \
             topics; set `security_dir`, or give `http_listen` a loopback address",
            config.http_listen
        );
    }
    Console::new(level(config), config.node_id, address, config.security_dir.clone())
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
pub fn api_hosts(config: &NodeConfig) -> Vec<String> {
    let addresses = config.advertised_listeners.values().chain([&config.listen]);
    let listeners = addresses.filter_map(|address| Some(address.rsplit_once(':')?.0.to_owned()));
    hosts(config).chain(listeners).chain(config.api_hosts.iter().cloned()).collect()
}

fn level(config: &NodeConfig) -> Level {
    match config.console {
        ConsoleLevel::Off => Level::Off,
        ConsoleLevel::Read => Level::Read,
        ConsoleLevel::Write => Level::Write,
        ConsoleLevel::Admin => Level::Admin,
        ConsoleLevel::Auto if is_loopback(&config.http_listen) && config.security_dir.is_none() => {
            Level::Read
        }
        // What others can reach shows no records unless it was asked to. Nor does a secured node, which may not
        // enforce ACLs yet.
        ConsoleLevel::Overview | ConsoleLevel::Auto => Level::Overview,
    }
}

fn lets_others_administer(config: &NodeConfig) -> bool {
    config.console == ConsoleLevel::Admin
        && config.security_dir.is_none()
        && !is_loopback(&config.http_listen)
}

/// Where this machine reaches a broker that listens on `address`: one that stands for all interfaces includes the local
/// one.
pub fn local(address: SocketAddr) -> SocketAddr {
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
        let access = |settings: &[(&str, &str)]| level(&NodeConfig::with(settings).unwrap());
        assert_eq!(access(&[]), Level::Read);
        assert_eq!(access(&[("http_listen", "[::1]:9644")]), Level::Read);
        assert_eq!(access(&[("http_listen", "0.0.0.0:9644")]), Level::Overview);
        assert_eq!(access(&[("http_listen", "0.0.0.0:9644"), ("console", "read")]), Level::Read);
        assert_eq!(access(&[("console", "off")]), Level::Off);
        assert_eq!(access(&[("security_dir", "/secure")]), Level::Overview);
    }

    #[test]
    fn administration_without_a_login_is_reported_beyond_loopback() {
        let is_open = |settings: &[_]| lets_others_administer(&NodeConfig::with(settings).unwrap());
        let (admin, public) = (("console", "admin"), ("http_listen", "0.0.0.0:9644"));
        assert!(is_open(&[admin, public]));
        assert!(!is_open(&[admin]) && !is_open(&[public]));
        assert!(!is_open(&[admin, public, ("security_dir", "/secure")]));
    }
}
