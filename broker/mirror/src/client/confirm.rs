//! Keeps a broker with outdated metadata from undoing what a mirror has copied.
//!
//! Kafka's responses do not say how old they are, but no broker's metadata goes back in time. So a copied
//! setting, ACL or user changes only to what a majority of the listed brokers have. Any two majorities
//! share a broker, so a later one cannot have an older value. A silent minority does not delay the
//! change, because the old value can lose records too. [`crate::membership`] checks the list.

use std::sync::Arc;

use futures_util::{FutureExt as _, StreamExt as _, stream};

use super::Client;
use crate::pace::Pace;

/// A response may have all ACLs of the source.
const READINGS_IN_FLIGHT: usize = 5;

impl Client {
    /// Fails unless `has_same` is true for a majority of the brokers. It gets a client that reads only
    /// from one of them. `what` names the value in the error.
    pub(crate) async fn confirm<F: Future<Output = Result<bool, String>> + Send>(
        &mut self,
        what: &str,
        has_same: impl Fn(Self) -> F + Sync,
    ) -> Result<(), String> {
        let vote = |broker: i32| has_same(self.of_broker(broker)).boxed();
        let votes: Vec<_> = self.brokers().into_iter().map(vote).collect();
        let outcome = count(votes).await;
        outcome.map_err(|why| {
            self.distrust_metadata();
            format!("the source's brokers do not confirm its {what}: {why}")
        })
    }

    /// Makes the next round read everything again, from another broker.
    pub(crate) fn distrust_metadata(&mut self) {
        self.turn += 1;
        if let Some(pace) = &mut self.pace {
            *pace = Pace { is_outdated: true, ..Pace::default() };
        }
    }

    fn of_broker(&self, broker: i32) -> Self {
        let client = Self::new(&self.node, self.origin.clone(), Arc::default());
        Self { cluster: Arc::clone(&self.cluster), only_broker: Some(broker), ..client }
    }
}

/// Succeeds as soon as a majority agrees.
async fn count(votes: Vec<impl Future<Output = Result<bool, String>>>) -> Result<(), String> {
    let mut missing = votes.len() / 2 + 1;
    let mut may_fail = votes.len().saturating_sub(missing);
    let mut votes = stream::iter(votes).buffer_unordered(READINGS_IN_FLIGHT);
    while missing > 0 {
        match votes.next().await.ok_or("it lists no broker")? {
            Ok(true) => missing -= 1,
            _ if may_fail > 0 => may_fail -= 1,
            Ok(false) => {
                return Err("they differ; if that lasts, give all brokers the same configuration"
                    .to_owned());
            }
            Err(why) => return Err(why),
        }
    }
    Ok(())
}
