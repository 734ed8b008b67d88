//! A stream of writes. It has a producer of its own, which batches them and keeps their order across
//! retries.

use std::{collections::VecDeque, sync::Arc};

use futures_util::{
    FutureExt as _, Stream, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use tidemark_client::{Producer, ProducerConfig};
use tidemark_protocol::Failure;

use super::{Prepared, Write, respond};
use crate::{
    ApiError, Call, REQUEST_BYTES_MAX, REQUEST_TIMEOUT, Reservation, messages::ProduceResponse,
    sessions::Session,
};

/// The stream is not read while so much of it waits for its outcome.
const PENDING_BYTES_MAX: usize = REQUEST_BYTES_MAX;
const PENDING_WRITES_MAX: usize = 4096;
/// What an idle stream holds: its producer, and the buffer for its largest message.
const STREAM_BYTES: usize = 256 << 10;
const RECORD_BYTES: usize = 128;

type Outcome = Result<ProduceResponse, ApiError>;

struct Pending {
    outcome: BoxFuture<'static, Outcome>,
    bytes: usize,
    /// A keyed write bypasses the producer. It starts after all earlier ones, and ends before later ones.
    is_keyed: bool,
    _memory: Reservation,
}

struct Pipeline {
    call: Call,
    session: Arc<Session>,
    /// `None` once the client has closed its side.
    writes: Option<BoxStream<'static, Result<Write, ApiError>>>,
    producer: Option<Producer>,
    pending: VecDeque<Pending>,
    pending_bytes: usize,
    ended: BoxFuture<'static, Failure>,
    _memory: Reservation,
}

/// The outcome of each write in order, up to the first error.
pub(crate) async fn produce_stream(
    call: Call,
    writes: BoxStream<'static, Result<Write, ApiError>>,
) -> Result<impl Stream<Item = Outcome> + Send, ApiError> {
    let (memory, session) = (call.reserve(STREAM_BYTES)?, call.session().await?);
    let config = ProducerConfig { delivery_timeout: REQUEST_TIMEOUT, ..ProducerConfig::default() };
    let pipeline = Pipeline {
        producer: Some(session.client.producer(config)),
        writes: Some(writes),
        pending: VecDeque::new(),
        pending_bytes: 0,
        ended: call.caller.ended(),
        _memory: memory,
        call,
        session,
    };
    Ok(stream::try_unfold(pipeline, async |mut pipeline| {
        Ok(pipeline.next().await?.map(|response| (response, pipeline)))
    }))
}

impl Pipeline {
    async fn next(&mut self) -> Result<Option<ProduceResponse>, ApiError> {
        loop {
            let has_room = self.pending_bytes < PENDING_BYTES_MAX
                && self.pending.len() < PENDING_WRITES_MAX
                && !self.pending.back().is_some_and(|last| last.is_keyed);
            let (first, writes) = (self.pending.front_mut(), self.writes.as_mut());
            let (is_open, is_waiting) = (writes.is_some(), first.is_some());
            let write = tokio::select! {
                biased;
                Some(outcome) = async { Some((&mut first?.outcome).await) }, if is_waiting => {
                    self.pending_bytes -= self.pending.pop_front().map_or(0, |done| done.bytes);
                    return outcome.map(Some).map_err(|mut error| {
                        error.may_be_written |= !self.pending.is_empty();
                        error
                    });
                }
                failure = &mut self.ended, if is_open => Some(Err(failure.into())),
                write = async { writes?.next().await }, if is_open && has_room => write,
                else => return Ok(None),
            };
            let Some(write) = write else {
                self.writes = None;
                continue;
            };
            let memory = self.call.caller.take_upload();
            let (outcome, bytes, is_keyed) = match self.begin(write).await {
                Ok(begun) => begun,
                Err(error) => {
                    // Earlier writes get their responses first.
                    self.writes = None;
                    (std::future::ready(Err(error)).boxed(), 0, false)
                }
            };
            self.pending_bytes += bytes;
            self.pending.push_back(Pending { outcome, bytes, is_keyed, _memory: memory });
        }
    }

    async fn begin(
        &mut self,
        write: Result<Write, ApiError>,
    ) -> Result<(BoxFuture<'static, Outcome>, usize, bool), ApiError> {
        let Prepared { records, key } = self.call.prepare(&self.session, write?).await?;
        if key.is_some() {
            let session = Arc::clone(&self.session);
            let outcome = async move { respond(session.client.send_all(&records, key).await?) };
            return Ok((outcome.boxed(), 0, true));
        }
        let producer = self.producer.as_ref().expect("it is taken only by `drop`");
        let (mut deliveries, mut bytes) = (Vec::with_capacity(records.len()), 0);
        for record in records {
            let headers = record.headers.iter().map(|header| &header.value);
            let parts = headers.chain([&record.key, &record.value]);
            bytes += parts
                .map(|it| RECORD_BYTES / 2 + it.as_ref().map_or(0, bytes::Bytes::len))
                .sum::<usize>();
            let delivery = match producer.try_send(record) {
                Ok(delivery) => Ok(delivery),
                Err(refused) => producer.send(*refused.record).await,
            };
            deliveries.push(delivery.map_err(|error| {
                let mut error = ApiError::from(error);
                error.may_be_written = !deliveries.is_empty();
                error
            })?);
        }
        let outcome = async move {
            let mut outcomes = Vec::with_capacity(deliveries.len());
            for delivery in deliveries {
                outcomes.push(delivery.await);
            }
            respond(outcomes)
        };
        Ok((outcome.boxed(), bytes, false))
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        let (producer, pending) = (self.producer.take(), std::mem::take(&mut self.pending));
        let closing = async move {
            // Their memory is in use until the producer has finished.
            let _pending = pending;
            if let Some(producer) = producer {
                // The client is gone, or has been told that these records may be written.
                drop(producer.close().await);
            }
        };
        self.call.shared.host.spawn(closing.boxed());
    }
}
