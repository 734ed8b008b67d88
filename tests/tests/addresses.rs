//! Several listeners, a single forwarded port, and nodes whose addresses change or do not work.

use std::{fs, net::SocketAddr, path::Path};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tidemark_client::NewTopic;
use tidemark_protocol::messages::MetadataRequest;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
    conformance::{connection::Connection, schema},
    port::Port,
    process::{Broker, BrokerConfig, Log},
    proxy::Proxy,
    raw::Raw,
};

/// Configures three nodes on loopback, all of them controllers.
pub(crate) fn three_nodes(dir: &Path) -> Result<Vec<BrokerConfig>> {
    let configs = (1..=3).map(|id| BrokerConfig::new(&dir.join(format!("node-{id}"))));
    let configs: Vec<_> = configs.collect::<Result<_>>()?;
    let listed = (1..).zip(&configs).map(|(id, config)| format!("{id}@{}", config.listen));
    let controllers = listed.collect::<Vec<_>>().join(",");
    let with_flags = |(id, config): (u32, BrokerConfig)| {
        config.flag("node-id", &id.to_string()).flag("controllers", &controllers)
    };
    Ok((1..).zip(configs).map(with_flags).collect())
}

pub(crate) fn start_together(configs: &[BrokerConfig]) -> Result<Vec<Broker>> {
    let brokers = configs.iter().map(|config| config.spawn(Log::default()));
    let mut brokers: Vec<_> = brokers.collect::<Result<_>>()?;
    for broker in &mut brokers {
        broker.await_ready(TIMEOUT)?;
    }
    Ok(brokers)
}

/// Restarts each node with one more listener. Returns the ports that the listeners bind, and the
/// reserved ports that they advertise, on which nothing listens.
fn add_listener(cluster: &mut Cluster, name: &str) -> Result<(Vec<Port>, Vec<Port>)> {
    let (mut bound, mut advertised) = (Vec::new(), Vec::new());
    for id in cluster.ids() {
        let (inner, outer) = (Port::reserve()?, Port::reserve()?);
        cluster.terminate(id)?;
        cluster.set_flag(id, "listeners", &format!("{name}={}", inner.address))?;
        cluster.set_flag(id, "advertised-listeners", &format!("{name}={}", outer.address))?;
        cluster.start_all()?;
        bound.push(inner);
        advertised.push(outer);
    }
    Ok((bound, advertised))
}

/// The brokers' ports in the metadata that a native client and a Kafka client get from `address`.
fn advertised_ports(address: SocketAddr) -> Result<[Vec<u64>; 2]> {
    let native = Raw::open_at(address, TIMEOUT)?.call(&MetadataRequest::default(), &[])?.0?;
    let (apis, mut kafka) = (schema::load()?, Connection::open(address)?);
    kafka.send(apis.get("Metadata").context("an API")?, 1, &json!({"topics": null}), true)?;
    let response = kafka.receive()?;
    let brokers = response["brokers"].as_array().with_context(|| response.to_string())?;
    Ok([
        native.brokers.iter().map(|broker| broker.port.into()).collect(),
        brokers.iter().filter_map(|broker| broker["port"].as_u64()).collect(),
    ])
}

#[test]
fn metadata_has_the_addresses_of_the_clients_listener() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let (bound, advertised) = add_listener(cluster, "outside")?;
        // A node that has applied this topic's creation has also applied the last broker's
        // listeners.
        Cli::at(cluster.addresses(1)?.listen.to_string()).done(&["topic", "create", "barrier"]);
        let outside: Vec<u64> = advertised.iter().map(|it| it.address.port().into()).collect();
        assert_eq!(advertised_ports(bound[0].address)?, [outside.clone(), outside]);
        let inside = (1..=3).map(|id| Ok(cluster.addresses(id)?.advertised.port().into()));
        let inside: Vec<u64> = inside.collect::<Result<_>>()?;
        assert_eq!(advertised_ports(cluster.addresses(1)?.listen)?, [inside.clone(), inside]);
        Ok(())
    })
}

#[test]
fn followers_use_the_replication_listener() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (mut configs, port) = (three_nodes(dir.path())?, Port::reserve()?);
    let proxy = Proxy::start(port.address, 1)?;
    configs[0] = (configs[0].clone())
        .flag("listeners", &format!("replication={}", port.address))
        .flag("advertised-listeners", &format!("replication={}", proxy.address()));
    let brokers = start_together(&configs)?;
    let cli = Cli::new(&brokers[0]);
    cli.done(&["topic", "create", "orders", "--partitions", "3"]);
    let to_first = ["partition", "move", "orders/0", "--to", "1,2,3", "--yes"];
    cli.done(&to_first);
    cli.done(&["partition", "elect"]);
    let produce = ["produce", "orders", "--partition", "0", "--timeout", "1s"];
    cli.pipe(&produce[..4], b"replicated\n").exits(0);
    proxy.change(|rules| rules.from_target.blackhole = true);
    ensure!(!cli.pipe(&produce, b"held up\n").is_done(), "replicated through the main address");
    // Without the proxy, replication falls back to the main address.
    drop(proxy);
    cli.pipe(&produce[..4], b"replicated again\n").exits(0);
    Ok(())
}

#[test]
fn one_forwarded_port_serves_a_secured_cluster_with_the_callers_acls() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let secure = dir.path().join("secure").display().to_string();
    Cli::at("127.0.0.1:1").done(&["cluster", "secure", &secure]);
    let config = ClusterConfig::nodes(3).secured(secure.as_ref())?;
    cluster::with(config, |cluster| {
        let (bound, unreachable) = add_listener(cluster, "tunnel")?;
        let tunnel = || Cli::at(bound[0].address.to_string());
        let admin = tunnel().variable("TIDEMARK_SECURITY_DIR", &secure);
        admin.done(&["topic", "create", "orders", "--partitions", "3"]);
        admin.done(&["cluster", "health", "--wait", "30s"]);
        for partition in ["0", "1", "2"] {
            admin.pipe(&["produce", "orders", "--partition", partition], b"order\n").exits(0);
        }

        let user = ["user", "create", "reader", "--consume", "orders", "--print", "tidemark"];
        let login = dir.path().join("reader.toml");
        fs::write(&login, admin.done(&user).text())?;
        let reader = tunnel().variable("TIDEMARK_LOGIN", &login.display().to_string());
        let read = ["consume", "orders", "--offset", "start", "--exit-at-end"];
        assert_eq!(reader.done(&read).text(), "order\n".repeat(3));
        // As in a login file, which lists the advertised addresses beside the forwarded one.
        let listed = [&bound[0], &unreachable[1], &unreachable[2]].map(|it| it.address.to_string());
        let listed = listed.join(",");
        let read_listed = [&read[..], &["--brokers", &listed]].concat();
        assert_eq!(reader.done(&read_listed).text(), "order\n".repeat(3));
        // The user's ACLs must apply, although the relaying broker itself may write everywhere.
        for partition in ["0", "1", "2"] {
            let refused = reader.pipe(&["produce", "orders", "--partition", partition], b"no\n");
            refused.exits(1).says(&["user reader"]);
        }
        Ok(())
    })
}

#[test]
fn nodes_that_swap_addresses_find_each_other() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut configs = three_nodes(dir.path())?;
    let mut brokers = start_together(&configs)?;
    let cli = Cli::new(&brokers[0]);
    cli.done(&["topic", "create", "orders", "--partitions", "3"]);
    for broker in brokers.drain(1..) {
        broker.kill()?;
    }
    // The `controllers` setting is out of date now, as DNS would be.
    (configs[1].listen, configs[2].listen) = (configs[2].listen, configs[1].listen);
    let advertising =
        |it: &BrokerConfig| it.clone().flag("advertised-address", &it.listen.to_string());
    let _swapped = start_together(&[advertising(&configs[1]), advertising(&configs[2])])?;
    cli.done(&["cluster", "health", "--wait", "40s"]);
    for partition in ["0", "1", "2"] {
        cli.pipe(&["produce", "orders", "--partition", partition], b"order\n").exits(0);
    }
    Ok(())
}

#[test]
fn a_broker_leads_nothing_until_its_advertised_address_works() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let fourth = cluster.add_node()?;
        cluster.create_topic(NewTopic::new("orders").partitions(4).replication_factor(3))?;
        cluster.terminate(fourth)?;
        let blackhole = |cluster: &mut Cluster, blackhole| {
            let proxy = cluster.network().proxy(fourth).context("a proxy")?;
            proxy.change(|rules| rules.to_target.blackhole = blackhole);
            anyhow::Ok(())
        };
        blackhole(cluster, true)?;
        cluster.spawn(fourth)?;
        cluster.await_listening(fourth)?;
        let says_why =
            |_: &_| cluster.broker(fourth).is_ok_and(|it| it.log().contains("stays fenced"));
        let metadata = cluster.await_metadata("the broker says why it waits", says_why)?;
        ensure!(metadata.brokers.iter().any(|it| it.id == fourth && it.fenced), "{metadata:?}");
        blackhole(cluster, false)?;
        cluster.await_ready(fourth)?;
        cluster.await_in_sync("orders")
    })
}
