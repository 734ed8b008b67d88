//! Finds the broker for a request that must go to only one.

use std::sync::Arc;

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, sleep};

use super::{Cluster, HEDGE_AFTER, Target};
use crate::{connection::Connection, error::ConnectError};

pub(super) struct Connected<'a> {
    pub(super) address: Arc<str>,
    pub(super) connection: Arc<Connection>,
    /// See [`Cluster::replaced`].
    pub(super) replaced: BoxFuture<'a, ()>,
}

impl Cluster {
    /// The first candidate that accepts a connection. One that hangs does not use up the request's time: the
    /// next one is tried as well. None is tried after the deadline, because its request could only time out.
    pub(super) async fn connect_to_first<'a>(
        &'a self,
        target: &'a Target,
        deadline: Instant,
    ) -> Result<Connected<'a>, ConnectError> {
        let mut candidates = self.candidates(target)?.into_iter();
        let mut connecting = FuturesUnordered::new();
        let mut first_error = None;
        loop {
            let has_time = first_error.is_none() || Instant::now() < deadline;
            if let Some(address) = candidates.next().filter(|_| has_time) {
                connecting.push(self.connect_to(target, address, deadline));
            }
            tokio::select! {
                biased;
                connected = connecting.next() => match connected {
                    Some(Ok(connected)) => return Ok(connected),
                    Some(Err(error)) => first_error = first_error.or(Some(error)),
                    None => return Err(first_error.unwrap_or(ConnectError::NoBootstrap)),
                },
                () = sleep(HEDGE_AFTER), if candidates.len() > 0 => {}
            }
        }
    }

    async fn connect_to<'a>(
        &'a self,
        target: &'a Target,
        address: Arc<str>,
        deadline: Instant,
    ) -> Result<Connected<'a>, ConnectError> {
        let (began, watched) = (Instant::now(), Arc::clone(&address));
        let mut replaced: BoxFuture<'a, ()> = Box::pin(self.replaced(target, watched));
        let connection = tokio::select! {
            biased;
            connection = self.control.get(&address, deadline) => connection?,
            () = &mut replaced => {
                return Err(ConnectError::TimedOut { address: Arc::clone(&address), after: began.elapsed() });
            }
        };
        Ok(Connected { address, connection, replaced })
    }
}
