//! `stand-in PORT`: three Kafka brokers on 127.0.0.1, from `PORT` upwards, that do as little as
//! possible. `benches/stock` uses them to find the limit of the clients and the machine.
//!
//! They acknowledge a batch at once, without validating, deduplicating or replicating it, and keep
//! it in memory until the one consumer of its topic has fetched past it. One thread serves all
//! connections, so there are no locks and no wake-ups between threads.

mod connection;
mod control;
mod fetch;
mod store;
#[cfg(test)]
mod tests;

use std::{cell::RefCell, net::Ipv4Addr, rc::Rc};

use anyhow::{Context, Result};
use tokio::{
    net::TcpListener,
    sync::Notify,
    task::{JoinSet, LocalSet, spawn_local},
};

use crate::store::Store;

/// The brokers have the ids from 1 to this number.
const BROKERS: u16 = 3;

/// The state that all connections share.
struct Cluster {
    first_port: u16,
    store: RefCell<Store>,
    /// For each broker, wakes its waiting fetches.
    appended: [Notify; BROKERS as usize],
    /// Wakes the producers that wait for memory.
    released: Notify,
}

fn main() -> Result<()> {
    let port = std::env::args().nth(1).and_then(|text| text.parse().ok());
    let first_port = port
        .filter(|port| (1..=u16::MAX - BROKERS).contains(port))
        .context("usage: stand-in PORT, where PORT is the first of three ports on 127.0.0.1")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, serve(first_port))
}

/// Returns only if a listener fails.
async fn serve(first_port: u16) -> Result<()> {
    let cluster = Rc::new(Cluster {
        first_port,
        store: RefCell::default(),
        appended: Default::default(),
        released: Notify::new(),
    });
    let mut listeners = JoinSet::new();
    for (broker, port) in (first_port..first_port + BROKERS).enumerate() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.with_context(|| format!("cannot listen on port {port}"))?;
        listeners.spawn_local(accept(listener, Rc::clone(&cluster), broker));
    }
    listeners.join_next().await.context("there is no listener")??
}

#[expect(clippy::print_stderr, reason = "standard error is this program's log")]
async fn accept(listener: TcpListener, cluster: Rc<Cluster>, broker: usize) -> Result<()> {
    loop {
        let (stream, peer) = listener.accept().await?;
        let cluster = Rc::clone(&cluster);
        spawn_local(async move {
            if let Err(error) = connection::serve(stream, &cluster, broker).await {
                eprintln!("closed the connection from {peer}: {error:#}");
            }
        });
    }
}
