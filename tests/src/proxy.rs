//! A fault-injecting TCP proxy: it drops, delays, throttles and resets, even in the middle of a
//! frame.
//!
//! It works on bytes and connections, and does not know the protocol. Like TCP, it never alters a
//! byte; checksums are tested elsewhere. Each proxy runs on its own thread.

mod pump;

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Context, Result};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

use self::pump::Pump;
use crate::random::Random;

/// The faults that a proxy applies to one direction of its connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectionRules {
    /// Accepts all bytes and delivers none. The sender only notices that no response arrives.
    pub blackhole: bool,
    /// Delays all bytes by this much, without reordering them.
    pub delay: Duration,
    pub bytes_per_second: Option<u64>,
    /// On average, one in this many chunks is dropped and its connection is reset. Zero disables
    /// the fault.
    pub break_one_in: u64,
    /// On average, one in this many chunks is truncated and its connection is closed, so that a
    /// frame ends early.
    pub cut_short_one_in: u64,
}

/// The faults that a proxy injects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Resets all existing connections, and every new one immediately.
    pub cut: bool,
    /// From the client to the target.
    pub to_target: DirectionRules,
    /// From the target to the client.
    pub from_target: DirectionRules,
}

impl Rules {
    /// Whether a connection may have lost bytes and yet be open.
    fn loses_bytes(&self) -> bool {
        self.to_target.blackhole || self.from_target.blackhole
    }

    /// Applies the same faults in both directions.
    pub fn both(direction: &DirectionRules) -> Self {
        Self { cut: false, to_target: direction.clone(), from_target: direction.clone() }
    }
}

/// The state that a proxy shares with its connections.
#[derive(Clone, Debug, Default)]
struct Control {
    rules: Rules,
    /// Connections that were opened in an earlier generation must close.
    generation: u64,
}

/// A proxy in front of one address. Dropping it closes its listener and all its connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    control: watch::Sender<Control>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Proxy {
    /// Listens on a free loopback port and forwards connections to `target`. `seed` determines the
    /// random faults.
    pub fn start(target: SocketAddr, seed: u64) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let bind = TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let listener = runtime.block_on(bind).context("bind a proxy")?;
        let address = listener.local_addr()?;
        let (control, followed) = watch::channel(Control::default());
        let accept_connections = accept_connections(listener, target, followed, Random::new(seed));
        let thread = thread::Builder::new()
            .name("proxy".to_owned())
            .spawn(move || runtime.block_on(accept_connections))?;
        Ok(Self { address, control, thread: Some(thread) })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn rules(&self) -> Rules {
        self.control.borrow().rules.clone()
    }

    /// Replaces the rules, also for existing connections. When a blackhole ends, the connections
    /// that may have lost bytes in it are reset.
    pub fn set(&self, rules: Rules) {
        self.control.send_modify(|control| {
            if control.rules.loses_bytes() && !rules.loses_bytes() {
                // TCP never delivers a stream with bytes missing from its middle.
                control.generation += 1;
            }
            control.rules = rules;
        });
    }

    /// Changes some of the rules.
    pub fn change(&self, change: impl FnOnce(&mut Rules)) {
        let mut rules = self.rules();
        change(&mut rules);
        self.set(rules);
    }

    /// Resets all existing connections. New connections are still accepted.
    pub fn reset_connections(&self) {
        self.control.send_modify(|control| control.generation += 1);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // Closing the control channel ends the thread.
        let (gone, _) = watch::channel(Control::default());
        drop(std::mem::replace(&mut self.control, gone));
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

/// Accepts connections until the control channel closes.
async fn accept_connections(
    listener: TcpListener,
    target: SocketAddr,
    mut control: watch::Receiver<Control>,
    mut random: Random,
) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            changed = control.changed() => if changed.is_err() { return } else { continue },
            // Finished tasks are removed so that the set does not grow.
            Some(_ended) = connections.join_next() => continue,
        };
        // The process is out of file descriptors, or the client has already disconnected.
        let Ok((client, _)) = accepted else { continue };
        let (control, random) = (control.clone(), random.fork());
        connections.spawn(async move {
            let (client, server) = (Arc::new(client), TcpStream::connect(target).await);
            let Ok(server) = server.map(Arc::new) else {
                return client.set_zero_linger().unwrap_or(());
            };
            let ended = serve(&client, &server, control, random).await;
            if ended.is_err_and(|error| error.kind() != io::ErrorKind::UnexpectedEof) {
                // A zero linger time resets both sockets and discards their unsent bytes.
                client.set_zero_linger().and(server.set_zero_linger()).unwrap_or(());
            }
        });
    }
}

/// Forwards both directions until both have been closed. An error ends the connection immediately.
async fn serve(
    client: &Arc<TcpStream>,
    server: &Arc<TcpStream>,
    mut control: watch::Receiver<Control>,
    mut random: Random,
) -> io::Result<()> {
    let generation = control.borrow().generation;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let there = Pump {
        from: client.clone(),
        to: server.clone(),
        control: control.clone(),
        generation,
        direction: |rules| &rules.to_target,
        random: random.fork(),
    };
    let back = Pump {
        from: server.clone(),
        to: client.clone(),
        control: control.clone(),
        generation,
        direction: |rules| &rules.from_target,
        random: random.fork(),
    };
    let ended = control.wait_for(|control| control.rules.cut || control.generation != generation);
    tokio::select! {
        both = async { tokio::try_join!(there.run(), back.run()) } => both.map(|_| ()),
        _ended = ended => Err(io::ErrorKind::ConnectionReset.into()),
    }
}

#[cfg(test)]
mod tests;
