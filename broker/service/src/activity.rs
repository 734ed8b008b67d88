//! Disconnects the clients of a broker that may have been replaced.
//!
//! An error is not enough: Kafka's clients then ask a broker to which they are connected for the
//! leader, and this one names itself. After a disconnect they try the others. A connection stays while it
//! gets records or acknowledgements, so a last survivor still serves its readers.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use tidemark_node::monitor::{Monitor, standing::Standing};
use tokio::time::sleep;

/// What a connection has asked for and received.
#[derive(Debug, Default)]
pub struct Activity {
    /// Connections of other nodes and of administrative commands are never closed.
    is_of_application: AtomicBool,
    was_served: AtomicBool,
}

impl Activity {
    /// Notes that the client depends on this broker's knowledge of leaders.
    pub fn needs_leaders(&self) {
        self.is_of_application.store(true, Relaxed);
    }

    /// Notes that the client has received records, or an acknowledgement.
    pub fn served(&self) {
        self.was_served.store(true, Relaxed);
    }

    /// Completes when the connection is to be closed.
    pub async fn dismissed(&self, monitor: &Monitor) {
        let mut standings = monitor.standings();
        loop {
            let in_doubt = standings.wait_for(Standing::sends_clients_away).await.map(drop);
            in_doubt.expect("`monitor` has the sender");
            // Java's client asks the first broker that accepts it again, so this one must not.
            if monitor.is_replaced() && self.is_of_application.load(Relaxed) {
                return;
            }
            self.was_served.store(false, Relaxed);
            sleep(Duration::from_millis(monitor.timing.silence_ms())).await;
            let is_stuck = self.is_of_application.load(Relaxed) && !self.was_served.load(Relaxed);
            if is_stuck && standings.borrow().sends_clients_away() {
                return;
            }
        }
    }
}
