//! Keeps a source broker that hangs from delaying work for longer than one that is down would.
//!
//! The time of a request does not show a hang, because its response may be large or throttled. So a broker counts
//! as hung only if it ignores the first request of a new connection, while another broker answers that request.

use std::{future::pending, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::select_all};
use tidemark_mirror_core::kafka::Call;
use tidemark_node::Node;
use tokio::time::{Instant, sleep};

use super::Client;
use crate::{connection::Connection, source::Source};

/// How long a request runs before the first check of its broker. The pause doubles after each check.
const FIRST_CHECK_AFTER: Duration = Duration::from_secs(1);
/// How much later than another broker the checked one may answer.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// Most brokers that a check compares with.
const COMPARED_MAX: usize = 3;

impl Client {
    /// Like [`Self::call_at`], but fails early if the broker hangs while one of `others` responds.
    pub(super) async fn call_unless_hung<C: Call>(
        &mut self,
        address: &(String, u16),
        calls: &[C],
        others: &[&(String, u16)],
    ) -> Result<Vec<C::Response>, String> {
        let (node, source_name) = (Arc::clone(&self.node), self.origin.name.clone());
        let began = Instant::now();
        tokio::select! {
            biased;
            outcome = self.call_at(address, calls) => return outcome,
            () = await_hang(&node, &source_name, address, others).boxed() => {}
        }
        self.silence += began.elapsed();
        let (host, port) = address;
        Err(format!(
            "the source's broker at {host}:{port} does not respond, although others do; restart or stop it"
        ))
    }

    /// How long this client has waited for silent brokers since the last call.
    pub(crate) fn take_silence(&mut self) -> Duration {
        std::mem::take(&mut self.silence)
    }
}

async fn await_hang(
    node: &Arc<Node>,
    source_name: &str,
    address: &(String, u16),
    others: &[&(String, u16)],
) {
    if others.is_empty() {
        return pending().await;
    }
    let mut pause = FIRST_CHECK_AFTER;
    loop {
        sleep(pause).await;
        pause *= 2;
        let Ok(source) = Source::read(node, source_name).await else { continue };
        let compared = others.iter().take(COMPARED_MAX);
        let answers: Vec<_> = compared.map(|it| await_answer(node, &source, it).boxed()).collect();
        let outrun = async {
            select_all(answers).await;
            sleep(SILENCE_MAX).await;
        };
        tokio::select! {
            biased;
            // A refusal is no hang, and the request in progress reports it.
            _ = Connection::connect(node, &source, &address.0, address.1) => {}
            () = outrun => return,
        }
    }
}

/// Never returns if the broker cannot be reached.
async fn await_answer(node: &Arc<Node>, source: &Source, (host, port): &(String, u16)) {
    if Connection::connect(node, source, host, *port).await.is_err() {
        pending::<()>().await;
    }
}
