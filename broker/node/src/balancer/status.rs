//! What the balancer on this node has last concluded, for `cluster balancer` and for the metrics.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use tidemark_controller::{
    Image,
    balancing::{Pause, State},
    plan::Goal,
};
use tidemark_protocol::messages::BrokerUsage;
use tidemark_runtime::metrics::{Scrape, table};

#[derive(Debug, Default)]
pub struct BalancerStatus(Mutex<Status>);

#[derive(Clone, Debug, Default)]
struct Status {
    /// `None`: this node is not the active controller.
    latest: Option<(State, Vec<BrokerUsage>)>,
    begun: BTreeMap<Goal, u64>,
    cancelled: u64,
}

impl BalancerStatus {
    /// The state, and the brokers' load. `None`: this node is not the active controller.
    pub fn latest(&self) -> Option<(State, Vec<BrokerUsage>)> {
        self.lock().latest.clone()
    }

    /// Returns the previous state.
    pub(super) fn set(&self, latest: Option<(State, Vec<BrokerUsage>)>) -> Option<State> {
        std::mem::replace(&mut self.lock().latest, latest).map(|(state, _)| state)
    }

    pub(super) fn count_begun(&self, goal: Goal) {
        *self.lock().begun.entry(goal).or_default() += 1;
    }

    pub(super) fn count_cancelled(&self) {
        self.lock().cancelled += 1;
    }

    pub fn scrape(&self, scrape: &Scrape, image: &Image) {
        let Status { latest, begun, cancelled } = self.lock().clone();
        let Some((state, brokers)) = latest else { return };
        for name in State::NAMES {
            scrape.gauge(&table::BALANCER_STATE, &[name], (name == state.name()).into());
        }
        // A cluster that has never used the balancer gets no further series.
        if !image.balancing().settings().is_enabled && image.balancing().round_ms() == 0 {
            return;
        }
        for name in Pause::NAMES {
            let is_it = matches!(state, State::Paused(pause) if pause.name() == name);
            scrape.gauge(&table::BALANCER_PAUSED, &[name], is_it.into());
        }
        for goal in Goal::ALL {
            let count = begun.get(&goal).copied().unwrap_or(0);
            scrape.counter(&table::BALANCER_MOVES, &[goal.name()], count);
        }
        scrape.counter(&table::BALANCER_CANCELLED, &[], cancelled);
        scrape.gauge(&table::BALANCER_RUNNING, &[], image.running_moves().count() as u64);
        let disk = brokers.iter().map(|broker| broker.disk_percent).max();
        let traffic = brokers.iter().map(|broker| broker.traffic_percent).max();
        for (resource, percent) in [("disk", disk), ("traffic", traffic)] {
            if let Some(percent) = percent {
                scrape.gauge_f64(
                    &table::BALANCER_IMBALANCE,
                    &[resource],
                    f64::from(percent) / 100.0,
                );
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Status> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
