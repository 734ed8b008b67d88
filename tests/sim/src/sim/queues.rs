//! Runs in which share groups work through faults. They check Q1 to Q14 of `tests/sim/README.md`.
//!
//! A script produces and operates one cluster, while workers have their own requests in flight. The oracle
//! knows what the clients have sent and received, and the dead letters that leaders have committed.

mod audit;
mod history;
mod operator;
mod setup;
mod workers;

use self::{history::History, operator::Operator, setup::Producer, workers::Workers};
use super::{
    core::{MS, SECOND},
    heal::RunError,
    mirroring::pair::Pair,
    run::{Options, Outcome, caught},
    timers::Timers,
    trace::Trace,
};

/// The state of a run with queues.
struct Run<'a> {
    pair: &'a mut Pair,
    history: History,
    workers: Workers,
    producer: Producer,
    operator: Operator,
}

/// Runs one seed. In odd ones, a failed record blocks its key. In every third, one group has no dead-letter
/// topic, and keeps its failed records.
pub(super) fn run(seed: u64, options: &Options, timers: Timers) -> Outcome {
    let mut pair = Pair::new(1, seed, Trace::new(options.verbosity), timers);
    (pair.ledger, pair.tap) = (None, Some(setup::DEAD_LETTERS));
    let failed = caught(|| {
        let parks = !seed.is_multiple_of(2);
        let keeps = seed.is_multiple_of(3);
        setup::create(&mut pair, parks, keeps)?;
        let (history, workers) = (History::new(parks), Workers::default());
        let (producer, operator) = (Producer::default(), Operator::default());
        let mut run = Run { pair: &mut pair, history, workers, producer, operator };
        run.work(options.seconds)?;
        run.audit()
    });
    pair.outcome(seed, failed)
}

impl Run<'_> {
    fn work(&mut self, seconds: u64) -> Result<(), RunError> {
        let until_us = self.pair.core.now_us() + seconds * SECOND;
        self.pair.are_faults_on = true;
        while self.pair.core.now_us() < until_us {
            if self.pair.core.chance(300) {
                self.producer.step(self.pair, &mut self.history)?;
            }
            if self.pair.core.chance(30) {
                self.operate()?;
            }
            self.tick()?;
        }
        self.pair.are_faults_on = false;
        Ok(())
    }

    /// Advances time a little, and then lets the workers act.
    fn tick(&mut self) -> Result<(), RunError> {
        let pause_us = self.pair.core.draw(MS, 30 * MS);
        self.pair.wait(pause_us).map_err(RunError::Safety)?;
        self.history.read_letters(self.pair).map_err(RunError::Safety)?;
        self.workers.step(self.pair, &mut self.history).map_err(RunError::Safety)
    }
}
