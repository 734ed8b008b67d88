//! Processes one record: decodes it, calls the program, retries, and gives up as the program has chosen.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tidemark_protocol::backoff::Schedule;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, Span};

use super::{
    OnFailure, RunError,
    outputs::{Input, Output},
};
use crate::{
    BoxError, ConsumedRecord, Format, FormatError, ProduceError, ProducerRecord, Record, Topic,
    tasks::Backoff, telemetry::HandlerMetrics,
};

const PAUSES: Schedule = Schedule::doubling(Duration::from_millis(100), Duration::from_secs(5));
/// The maximum length of the error's text in a dead letter.
const REASON_BYTES_MAX: usize = 1024;

pub(super) struct Policy {
    pub(super) attempts: u32,
    /// The time limit of one attempt.
    pub(super) timeout: Duration,
    pub(super) on_failure: OnFailure,
}

/// The program's handler, which returns a `T`.
pub(super) struct Handler<F, Call, T> {
    pub(super) topic: Topic<F>,
    pub(super) group: String,
    pub(super) call: Call,
    /// Extracts the output records from the handler's result.
    pub(super) collect: fn(T) -> Vec<ProducerRecord>,
    pub(super) policy: Policy,
    pub(super) metrics: HandlerMetrics,
    pub(super) refused: Refused,
}

/// The records with an output that a broker has refused. The next session gives them up.
#[derive(Debug, Default)]
pub(super) struct Refused(Mutex<BTreeMap<Input, Refusal>>);

#[derive(Clone, Debug)]
struct Refusal {
    error: ProduceError,
    /// Every session meets the record again until its offset is committed, but only the first logs it.
    is_reported: bool,
}

impl Refused {
    pub(super) fn add(&self, input: Input, error: ProduceError) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(input, Refusal { error, is_reported: false });
    }

    /// Also marks the refusal as reported.
    fn find(&self, record: &ConsumedRecord) -> Option<Refusal> {
        let mut refused = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let refusal = if refused.is_empty() { None } else { refused.get_mut(&input_of(record)) }?;
        let found = refusal.clone();
        refusal.is_reported = true;
        Some(found)
    }

    /// Forgets the records that are committed.
    pub(super) fn retain(&self, is_pending: impl Fn(&Input) -> bool) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).retain(|input, _| is_pending(input));
    }
}

fn input_of(record: &ConsumedRecord) -> Input {
    Input { partition: (record.topic.clone(), record.partition), offset: record.offset }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Processed {
    /// The record's offset may be committed.
    Finished,
    /// The partition was stopped between two attempts.
    Interrupted,
}

impl<F: Format, Call: AsyncFn(Record<F::Value>) -> Result<T, BoxError>, T> Handler<F, Call, T> {
    /// Adds to `outputs` only if the record is finished.
    pub(super) async fn process(
        &self,
        record: &ConsumedRecord,
        outputs: &mut Vec<Output>,
        stop: &CancellationToken,
    ) -> Result<Processed, RunError> {
        let &ConsumedRecord { ref topic, partition, offset, .. } = record;
        let span =
            tracing::info_span!("record", group = self.group, topic = &**topic, partition, offset);
        if let Some(Refusal { error, is_reported }) = self.refused.find(record) {
            let error =
                self.give_up(record, format!("its output was refused: {error}").into(), outputs)?;
            if !is_reported {
                self.report(&span, &error);
            }
            return Ok(Processed::Finished);
        }
        let mut failures = 0;
        let mut backoff = Backoff::new(PAUSES);
        loop {
            let outcome = match self.topic.decode(record).await {
                Ok(decoded) => self.attempt(decoded).instrument(span.clone()).await,
                Err(FormatError::Registry(error)) => return Err(RunError::Registry(error)),
                Err(invalid) => Err(format!("cannot decode it: {invalid}").into()),
            };
            let error = match outcome {
                Ok(records) => {
                    let output = |produced| Output {
                        record: produced,
                        input: input_of(record),
                        is_dead_letter: false,
                    };
                    outputs.extend(records.into_iter().map(output));
                    return Ok(Processed::Finished);
                }
                Err(error) => error,
            };
            // The registry's failure to encode an output is no more the record's fault than one to decode.
            let error = match error.downcast::<FormatError>().map(|error| *error) {
                Ok(FormatError::Registry(error)) => return Err(RunError::Registry(error)),
                Ok(invalid) => invalid.into(),
                Err(error) => error,
            };
            self.metrics.failures.increment(1);
            failures += 1;
            if failures >= self.policy.attempts {
                self.report(&span, &self.give_up(record, error, outputs)?);
                return Ok(Processed::Finished);
            }
            tracing::warn!(parent: &span, %error, failures, "the record has failed, and is tried again");
            if stop.run_until_cancelled(sleep(backoff.after_failure())).await.is_none() {
                return Ok(Processed::Interrupted);
            }
        }
    }

    async fn attempt(&self, record: Record<F::Value>) -> Result<Vec<ProducerRecord>, BoxError> {
        let began = Instant::now();
        let limit = self.policy.timeout;
        let outcome = timeout_at(began + limit, (self.call)(record)).await;
        self.metrics.seconds.record(began.elapsed());
        let returned = outcome
            .map_err(|_| format!("the handler took longer than max_poll_interval ({limit:?})"))??;
        Ok((self.collect)(returned))
    }

    fn report(&self, span: &Span, error: &BoxError) {
        self.metrics.skipped.increment(1);
        if let OnFailure::DeadLetter(target) = &self.policy.on_failure {
            tracing::error!(parent: span, %error, "the record has failed for good, and is sent to {target}");
        } else {
            tracing::error!(parent: span, %error, "the record has failed for good, and is skipped");
        }
    }

    /// Returns the error to report, unless it ends the run.
    fn give_up(
        &self,
        record: &ConsumedRecord,
        error: BoxError,
        outputs: &mut Vec<Output>,
    ) -> Result<BoxError, RunError> {
        let ConsumedRecord { topic, partition, offset, key, value, headers, .. } = record.clone();
        match &self.policy.on_failure {
            OnFailure::Stop => {
                return Err(RunError::Record { topic, partition, offset, source: error });
            }
            OnFailure::Skip => {}
            OnFailure::DeadLetter(target) => {
                let mut reason = error.to_string();
                reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
                let letter =
                    ProducerRecord { key, value, headers, ..ProducerRecord::to(target.clone()) };
                let letter = letter
                    .header("__dlq.errors.topic", topic.to_string())
                    .header("__dlq.errors.partition", partition.to_string())
                    .header("__dlq.errors.offset", offset.to_string())
                    .header("__dlq.errors.group", self.group.clone())
                    .header("__dlq.errors.message", reason);
                outputs.push(Output {
                    record: letter,
                    input: input_of(record),
                    is_dead_letter: true,
                });
            }
        }
        Ok(error)
    }
}
