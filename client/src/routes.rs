//! Decides whether a broker is reached directly, or through the bootstrap broker's relay.
//!
//! Behind a forwarded port, the advertised addresses are unreachable or belong to something else.
//! Each connection may therefore fall back to a relay, until one of them has worked and for as long
//! as no new one appears.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemark_protocol::BrokerId;

use crate::metadata::Metadata;

/// Most addresses that are remembered besides the current ones.
const ADDRESSES_MAX: usize = 4096;

/// Shared by all connection pools of a client.
#[derive(Debug, Default)]
pub(crate) struct Routes(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    cluster_id: Arc<str>,
    /// By advertised address. Earlier ones are kept: a relayed connection is told the addresses of the
    /// main listener, and the bootstrap connection those of its own.
    brokers: HashMap<Arc<str>, BrokerId>,
    /// An advertised address that might have needed a relay has worked.
    is_direct: bool,
    has_relayed: bool,
}

/// Who has to answer at an address.
#[derive(Debug)]
pub(crate) struct Expected {
    pub(crate) cluster_id: Arc<str>,
    pub(crate) broker_id: BrokerId,
}

impl Routes {
    pub(crate) fn learn(&self, metadata: &Metadata) {
        let mut state = self.lock();
        state.cluster_id = metadata.cluster_id.clone();
        if state.brokers.len() > ADDRESSES_MAX {
            state.brokers.clear();
        }
        for (id, address) in metadata.brokers() {
            // A new address may be of another listener, which need not work like the known ones.
            state.is_direct &= state.brokers.insert(address.clone(), id).is_some();
        }
    }

    /// The broker that advertises `address`, while it is unknown whether such addresses work.
    pub(crate) fn in_doubt(&self, address: &str) -> Option<Expected> {
        let state = self.lock();
        let broker_id = *state.brokers.get(address).filter(|_| !state.is_direct)?;
        Some(Expected { cluster_id: state.cluster_id.clone(), broker_id })
    }

    /// The bootstrap addresses that may relay to `address`: those that no broker advertises, which
    /// may be forwarded ports, or else all of them unless `address` is one.
    pub(crate) fn relays<'a>(&self, address: &str, bootstrap: &'a [String]) -> Vec<&'a str> {
        let (state, all) = (self.lock(), bootstrap.iter().map(String::as_str));
        let forwarded: Vec<_> = all.clone().filter(|it| !state.brokers.contains_key(*it)).collect();
        let is_bootstrap = bootstrap.iter().any(|given| given == address);
        if forwarded.is_empty() && !is_bootstrap { all.collect() } else { forwarded }
    }

    pub(crate) fn reached_directly(&self) {
        let mut state = self.lock();
        // A client that has needed the relay for one broker may need it again.
        state.is_direct = !state.has_relayed;
    }

    /// Returns whether it is the first time.
    pub(crate) fn relayed(&self) -> bool {
        !std::mem::replace(&mut self.lock().has_relayed, true)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
