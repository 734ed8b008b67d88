//! The records of one partition between the consumer and the commit.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemark_protocol::Offset;
use tokio::{sync::Notify, task::yield_now, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    RunError,
    handler::{Handler, Processed},
    outputs::{Budget, Output},
};
use crate::{BoxError, ConsumedRecord, Format, Record};

/// A handler that never awaits lets the other partitions and the commits run after this long.
const TURN: Duration = Duration::from_millis(10);

/// What the session and the future of a partition share.
#[derive(Debug, Default)]
pub(super) struct Lane {
    state: Mutex<State>,
    arrived: Notify,
    /// Lets the running handler finish, and starts no other.
    pub(super) stop: CancellationToken,
    /// Cancelled when no handler runs any more.
    pub(super) ended: CancellationToken,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<ConsumedRecord>,
    /// The offset of the record that was taken last, until it is finished.
    current: Option<Offset>,
    waiting_bytes: usize,
    /// The outputs of finished records, until a commit takes them.
    outputs: Vec<Output>,
}

impl Lane {
    pub(super) fn stopping_with(session: &CancellationToken) -> Self {
        Self { stop: session.child_token(), ..Self::default() }
    }

    pub(super) fn push(&self, records: impl Iterator<Item = ConsumedRecord>) {
        let state = &mut *self.state();
        state.waiting.extend(records.inspect(|record| state.waiting_bytes += bytes_of(record)));
        self.arrived.notify_one();
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.state().waiting_bytes
    }

    /// `None`: every record that the lane has got is finished.
    pub(super) fn first_unfinished(&self) -> Option<Offset> {
        let state = self.state();
        state.current.or(state.waiting.front().map(|record| record.offset))
    }

    /// The first record whose outputs no commit has taken.
    pub(super) fn first_with_outputs(&self) -> Option<Offset> {
        self.state().outputs.first().map(|output| output.input.offset)
    }

    /// The outputs of the records below [`Self::first_unfinished`], as long as the lane's future is not polled in between.
    pub(super) fn take_outputs(&self, budget: &Budget) -> Vec<Output> {
        let outputs = std::mem::take(&mut self.state().outputs);
        budget.refund(outputs.iter().map(Output::bytes).sum());
        outputs
    }

    /// Processes records until the lane is stopped or one has failed for good. Notifies `drained` when none is left.
    pub(super) async fn run<F: Format, T>(
        self: Arc<Self>,
        handler: &Handler<F, impl AsyncFn(Record<F::Value>) -> Result<T, BoxError>, T>,
        drained: &Notify,
        budget: &Budget,
    ) -> Result<(), RunError> {
        let _ended = self.ended.drop_guard_ref();
        let mut outputs = Vec::new();
        let mut turn_began = Instant::now();
        while !self.stop.is_cancelled() {
            if budget.is_spent() {
                drained.notify_one();
                self.stop.run_until_cancelled(budget.renewed()).await;
                continue;
            }
            let Some(record) = self.take() else {
                drained.notify_one();
                self.stop.run_until_cancelled(self.arrived.notified()).await;
                turn_began = Instant::now();
                continue;
            };
            if handler.process(&record, &mut outputs, &self.stop).await? == Processed::Finished {
                budget.charge(outputs.iter().map(Output::bytes).sum());
                self.finish(&mut outputs);
            }
            if turn_began.elapsed() >= TURN {
                yield_now().await;
                turn_began = Instant::now();
            }
        }
        Ok(())
    }

    fn take(&self) -> Option<ConsumedRecord> {
        let mut state = self.state();
        assert!(state.current.is_none(), "invariant 3");
        let record = state.waiting.pop_front()?;
        state.current = Some(record.offset);
        state.waiting_bytes -= bytes_of(&record);
        Some(record)
    }

    fn finish(&self, outputs: &mut Vec<Output>) {
        let mut state = self.state();
        state.current = None;
        state.outputs.append(outputs);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn bytes_of(record: &ConsumedRecord) -> usize {
    let headers = record.headers.iter().map(|it| &it.value);
    let parts = [&record.key, &record.value].into_iter().chain(headers).flatten();
    size_of::<ConsumedRecord>() + parts.map(bytes::Bytes::len).sum::<usize>()
}
