//! Refreshes an issuer's keys from its `keys_url`.
//!
//! One task per issuer does the fetching. Authentication attempts only signal that task, so no
//! number of tokens causes more than one request per [`Timing::pause`]. After a failed fetch the
//! previous keys stay in use.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{keys::KeySet, keys_url::KeysUrl};

/// When keys are fetched.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    /// Between two fetches that no token has asked for.
    pub(super) interval: Duration,
    /// The same after a failure.
    pub(super) retry: Duration,
    /// Least time between the starts of two fetches.
    pub(super) pause: Duration,
    /// Limit for one fetch. With `pause` it stays below the ten seconds in which a client must authenticate.
    pub(super) timeout: Duration,
}

impl Timing {
    pub(super) const DEFAULT: Self = Self {
        interval: Duration::from_mins(5),
        retry: Duration::from_secs(30),
        pause: Duration::from_secs(4),
        timeout: Duration::from_secs(4),
    };
}

#[derive(Debug)]
pub(super) struct RemoteKeys {
    pub(super) url: KeysUrl,
    timing: Timing,
    state: watch::Sender<State>,
    wanted: Notify,
}

#[derive(Debug)]
struct State {
    keys: Arc<KeySet>,
    /// Of the last successful fetch; before the first one, when the URL was configured.
    updated_at: Instant,
    /// Start of the last fetch that has ended, successfully or not.
    attempted_at: Option<Instant>,
}

impl RemoteKeys {
    pub(super) fn new(url: KeysUrl, timing: Timing) -> Self {
        let state = State { keys: Arc::default(), updated_at: Instant::now(), attempted_at: None };
        Self { url, timing, state: watch::Sender::new(state), wanted: Notify::new() }
    }

    pub(super) fn keys(&self) -> Arc<KeySet> {
        Arc::clone(&self.state.borrow().keys)
    }

    pub(super) fn age(&self) -> Duration {
        self.state.borrow().updated_at.elapsed()
    }

    /// Asks for a fetch. Returns when the key is there, or when a fetch that started after this call has ended.
    pub(super) async fn wait_for_key(&self, id: Option<&str>) {
        let (asked_at, mut states) = (Instant::now(), self.state.subscribe());
        self.wanted.notify_one();
        let is_settled = |state: &State| {
            state.attempted_at >= Some(asked_at) || state.keys.candidates(id).next().is_some()
        };
        // In any case the token is checked against the keys that are there then.
        timeout(self.timing.pause + self.timing.timeout, states.wait_for(is_settled)).await.ok();
    }

    /// Fetches at once, then periodically and on request. Never returns.
    pub(super) async fn run(&self, issuer: &str) {
        let (url, mut logged) = (&self.url, None);
        loop {
            let started_at = Instant::now();
            let fetched = self.fetch().await.map(Arc::new);
            let outcome = fetched.as_ref().map(|set| set.summary()).map_err(String::clone);
            if logged.as_ref() != Some(&outcome) {
                match &outcome {
                    Ok(summary) => tracing::info!(issuer, %url, "fetched token keys; {summary}"),
                    Err(why) => tracing::warn!(
                        issuer,
                        %url,
                        keys_in_use = self.keys().keys.len(),
                        "cannot fetch token keys, and will retry: {why}"
                    ),
                }
                logged = Some(outcome);
            }
            let delay = if fetched.is_ok() { self.timing.interval } else { self.timing.retry };
            self.state.send_modify(|state| {
                state.attempted_at = Some(started_at);
                // Also a set without a usable key: that is how an issuer revokes its keys.
                if let Ok(keys) = fetched {
                    (state.keys, state.updated_at) = (keys, Instant::now());
                }
            });
            tokio::select! {
                biased;
                () = self.wanted.notified() => {}
                () = sleep(delay) => {}
            }
            sleep_until(started_at + self.timing.pause).await;
        }
    }

    async fn fetch(&self) -> Result<KeySet, String> {
        let limit = self.timing.timeout;
        let body = timeout(limit, self.url.get()).await;
        KeySet::parse(&body.map_err(|_| format!("no complete response within {limit:?}"))??)
    }
}
