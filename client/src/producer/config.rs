//! Producer configuration.

use std::time::Duration;

use tidemark_protocol::{
    Compression,
    messages::{Acks, Durability},
};

/// Settings of a [`crate::Producer`].
#[derive(Clone, Debug)]
pub struct ProducerConfig {
    /// Which replicas must have a record before the broker acknowledges it. Default: all in-sync
    /// replicas.
    pub acks: Acks,
    /// How durable each replica's copy must be before it counts. Default: as the topic is
    /// configured.
    pub durability: Durability,
    /// Compression of batches. Default: none.
    pub compression: Compression,
    /// Size at which a batch is closed, in bytes before compression. A larger record gets a batch
    /// of its own. Default: 256 KiB; at most 32 MiB.
    pub batch_bytes: usize,
    /// How long a record may wait for others to share its batch, while its partition has no request
    /// in flight. With zero, batches still grow under load: while a request is in flight, the
    /// partition's next batch fills. Default: 0.
    pub linger: Duration,
    /// Limit on the bytes of records that are accepted but have no outcome yet, over all
    /// partitions. `send` waits while the buffer is full. Default: 32 MiB.
    pub buffer_bytes: usize,
    /// Limit on the bytes of batches in one request, before compression; a single batch may exceed
    /// it. Default: 4 MiB.
    pub request_bytes: usize,
    /// Most requests in flight to one broker. A partition never has more than one. Default: 5.
    pub max_in_flight: usize,
    /// A record fails if it is not acknowledged this long after the producer accepted it, retries
    /// included. Default: 2 min.
    pub delivery_timeout: Duration,
    /// How long the broker may wait for other replicas in one attempt. Default: 30 s.
    pub request_timeout: Duration,
    /// Number the batches, so that brokers recognize those that they have already: records are
    /// written exactly once even when requests are retried. Costs one request when the producer
    /// starts. Has no effect on records with [`Acks::None`]. Default: true.
    pub idempotent: bool,
    /// Only without `idempotent`: whether to send a request again when its outcome is unknown.
    /// `true`: at least once, so records may be written twice. `false`: at most once, so records
    /// may be missing. See [`crate::Producer`] for details. Default: true.
    pub retry_indeterminate: bool,
}

impl Default for ProducerConfig {
    fn default() -> Self {
        Self {
            acks: Acks::All,
            durability: Durability::Topic,
            compression: Compression::None,
            batch_bytes: 256 << 10,
            linger: Duration::ZERO,
            buffer_bytes: 32 << 20,
            request_bytes: 4 << 20,
            max_in_flight: 5,
            delivery_timeout: Duration::from_mins(2),
            request_timeout: Duration::from_secs(30),
            idempotent: true,
            retry_indeterminate: true,
        }
    }
}
