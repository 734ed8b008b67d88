//! Keeps a broker with outdated metadata from undoing what a mirror has copied.
//!
//! Kafka's responses do not say how old they are, but no broker's metadata goes back in time. Hence:
//! - A copied setting, ACL or user changes only to what a majority of the listed brokers have. Any two
//!   majorities share a broker, so a later one cannot have an older value. A silent minority does not
//!   delay the change, because the old value can lose records too.
//! - A list of brokers is not used if one of them says that another has left the cluster.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidemark_mirror::kafka::Metadata;
use tokio::time::timeout;

use super::Client;
use crate::mirror::{leaders::require_listed, pace::Pace};

/// A response may have all ACLs of the source.
const READINGS_IN_FLIGHT: usize = 5;
/// How long the other brokers may take to contradict the list once a majority has agreed.
const MINORITY_TIMEOUT: Duration = Duration::from_secs(1);

enum Vote {
    Agrees,
    /// It has another value, or has not responded.
    Abstains(String),
    ContradictsList(String),
}

impl Client {
    /// Fails unless `has_same` is true for a majority of the brokers. It gets a client that reads only
    /// from one of them. `what` names the value in the error.
    pub(in crate::mirror) async fn confirm<F: Future<Output = Result<bool, String>> + Send>(
        &mut self,
        what: &str,
        has_same: impl Fn(Self) -> F + Sync,
    ) -> Result<(), String> {
        let vote = |broker: i32| self.of_broker(broker).vote(&has_same).boxed();
        let votes: Vec<_> = self.brokers().into_iter().map(vote).collect();
        let outcome = count(votes).await;
        outcome.map_err(|why| {
            self.distrust_metadata();
            format!("the source's brokers do not confirm its {what}: {why}")
        })
    }

    /// The brokers that may coordinate groups. A replaced coordinator that is cut off from its cluster
    /// still lists itself, so all brokers must confirm a list that has grown.
    pub(in crate::mirror) async fn coordinators(&mut self) -> Result<Vec<i32>, String> {
        let brokers = self.brokers();
        if !brokers.iter().all(|it| self.coordinators.contains(it)) {
            for broker in &brokers {
                let known = self.call(*broker, Metadata::BROKERS).await?;
                require_listed(&self.cluster, &known).inspect_err(|_| self.distrust_metadata())?;
            }
        }
        self.coordinators.clone_from(&brokers);
        Ok(brokers)
    }

    /// Makes the next round read everything again, from another broker.
    pub(in crate::mirror) fn distrust_metadata(&mut self) {
        self.turn += 1;
        if let Some(pace) = &mut self.pace {
            *pace = Pace { is_outdated: true, ..Pace::default() };
        }
    }

    fn of_broker(&self, broker: i32) -> Self {
        let client = Self::new(&self.node, self.origin.clone(), Arc::default());
        Self { cluster: Arc::clone(&self.cluster), only_broker: Some(broker), ..client }
    }

    async fn vote<F: Future<Output = Result<bool, String>>>(
        mut self,
        has_same: impl Fn(Self) -> F,
    ) -> Vote {
        let broker = self.any_broker();
        let known = self.call_any(Metadata::BROKERS).await;
        let outcome = match known.map(|known| require_listed(&self.cluster, &known)) {
            Ok(Ok(())) => has_same(self).await,
            Ok(Err(why)) => return Vote::ContradictsList(why),
            Err(why) => Err(why),
        };
        match outcome {
            Ok(true) => Vote::Agrees,
            Ok(false) => Vote::Abstains(format!(
                "broker {broker} has others; if that lasts, give all brokers the same configuration"
            )),
            Err(why) => Vote::Abstains(why),
        }
    }
}

/// Succeeds if a majority agrees, and no broker contradicts the list in time.
async fn count(votes: Vec<impl Future<Output = Vote>>) -> Result<(), String> {
    let mut missing = votes.len() / 2 + 1;
    let mut may_abstain = votes.len().saturating_sub(missing);
    let mut votes = stream::iter(votes).buffer_unordered(READINGS_IN_FLIGHT);
    while missing > 0 {
        match votes.next().await.ok_or("it lists no broker")? {
            Vote::Agrees => missing -= 1,
            Vote::Abstains(_) if may_abstain > 0 => may_abstain -= 1,
            Vote::Abstains(why) | Vote::ContradictsList(why) => return Err(why),
        }
    }
    let minority = async {
        while let Some(vote) = votes.next().await {
            if let Vote::ContradictsList(why) = vote {
                return Err(why);
            }
        }
        Ok(())
    };
    timeout(MINORITY_TIMEOUT, minority).await.unwrap_or(Ok(()))
}
