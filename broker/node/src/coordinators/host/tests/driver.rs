//! Drives a host one turn at a time, so that a test can act between any two.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use tidemark_coordinator::Now;
use tidemark_partitions::{
    reads::ColdReads,
    shard::{Command, ProduceOutcome},
    view::Waiter,
};
use tidemark_runtime::{clock::Clock, metrics::Metrics};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::super::{Action, BrokerView, Host, Load, Ticket};
use crate::coordinators::{
    load::{Replay, Unloadable},
    not_here,
    testing::Counter,
};

/// Turns that a host may ask for at one moment. One that always asks for another keeps a processor
/// busy.
const TURNS_AT_ONCE_MAX: usize = 100;

pub(super) struct Driver {
    pub(super) host: Host<Counter>,
    waiter: Arc<Waiter>,
    appends: Vec<(Ticket, oneshot::Receiver<ProduceOutcome>)>,
    loads: Vec<Loading>,
    /// The metadata that the host knows of.
    metadata_index: u64,
}

/// A log that is being read, one step a millisecond.
struct Loading {
    load: Load,
    replay: Replay<Counter>,
    next_step_ms: u64,
}

impl Default for Driver {
    fn default() -> Self {
        let waiter = Arc::<Waiter>::default();
        let host = Host::new(Arc::clone(&waiter));
        Self { host, waiter, appends: Vec::new(), loads: Vec::new(), metadata_index: 0 }
    }
}

impl Driver {
    /// Passes on what has happened since the last turn. Returns the commands for the shard.
    pub(super) fn turn(
        &mut self,
        now: Now,
        broker: BrokerView<'_>,
        (clock, metrics): (&Clock, &Metrics),
    ) -> Vec<Command> {
        let index = broker.image.metadata_index();
        if std::mem::replace(&mut self.metadata_index, index) != index {
            self.host.metadata_changed(now);
            self.host.assignments_changed(now);
        }
        for partition in self.waiter.take() {
            self.host.partition_changed(now, partition);
        }
        self.take_appended(now);
        self.read_on(now, metrics);
        let mut commands = Vec::new();
        for _ in 0..TURNS_AT_ONCE_MAX {
            self.host.turn(now, broker);
            self.act(now, clock, &mut commands);
            if self.host.wake_at_ms() > now.mono_ms {
                return commands;
            }
        }
        panic!("the host never waits");
    }

    pub(super) fn wake_at_ms(&self) -> u64 {
        let steps = self.loads.iter().map(|loading| loading.next_step_ms);
        steps.fold(self.host.wake_at_ms(), u64::min)
    }

    fn take_appended(&mut self, now: Now) {
        self.appends.retain_mut(|(ticket, outcome)| {
            let outcome = match outcome.try_recv() {
                Ok(outcome) => outcome,
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Closed) => Err(not_here::<Counter>(0)),
            };
            self.host.appended(now, *ticket, outcome);
            false
        });
    }

    fn act(&mut self, now: Now, clock: &Clock, commands: &mut Vec<Command>) {
        for action in self.host.take_actions() {
            match action {
                Action::Load(load) => {
                    let replay = Replay::new(load.clone());
                    self.loads.push(Loading { load, replay, next_step_ms: now.mono_ms + 1 });
                }
                Action::Append(ticket, draft) => {
                    let (reply, outcome) = oneshot::channel();
                    commands.push(Command::Produce(draft.into_request(clock.now(), reply)));
                    self.appends.push((ticket, outcome));
                }
                Action::CarryOut(..) | Action::Ended(_) => {}
            }
        }
    }

    fn read_on(&mut self, now: Now, metrics: &Metrics) {
        let due = self.loads.extract_if(.., |loading| loading.next_step_ms <= now.mono_ms);
        for Loading { load, mut replay, .. } in due.collect::<Vec<_>>() {
            let step = replay.step(&ColdReads::inline(), metrics).now_or_never();
            let outcome = match step.expect("an inline read never waits") {
                Ok(true) => {
                    self.loads.push(Loading { load, replay, next_step_ms: now.mono_ms + 1 });
                    continue;
                }
                Ok(false) => replay.finish(&(), &(), now, Duration::ZERO),
                Err(why) => Err(why),
            };
            assert!(!matches!(outcome, Err(Unloadable::Invalid(_))), "the log is not a counter's");
            self.host.loaded(now, &load, outcome);
        }
    }
}
