//! Consumer configuration and start positions.

use std::time::Duration;

use tidemark_protocol::{Offset, TimestampMs, messages::Isolation};

/// Where to start reading a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// At the first record that still exists.
    Earliest,
    /// At the end: the next record to be written.
    Latest,
    /// At this offset.
    Offset(Offset),
    /// At the first record with this timestamp or a later one, in milliseconds since the Unix
    /// epoch; at the end if there is none.
    Timestamp(TimestampMs),
}

/// How records get from the broker to the consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transport {
    /// The broker pushes records as they become readable, within a window of bytes.
    #[default]
    Push,
    /// The consumer sends fetch requests (long polling), as Kafka's consumers do.
    Fetch,
}

/// What to do if the position is below the log start or above the log end, or if the topic was
/// deleted and created again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OutOfRange {
    /// Return [`ConsumeError::OffsetOutOfRange`](crate::ConsumeError::OffsetOutOfRange); the
    /// program can seek.
    #[default]
    Error,
    /// Continue at the first record that still exists.
    Earliest,
    /// Continue at the end: the next record to be written.
    Latest,
}

/// Settings of a [`crate::Consumer`].
#[derive(Clone, Debug)]
pub struct ConsumerConfig {
    /// Default: [`Transport::Push`].
    pub transport: Transport,
    /// Limit on the bytes of batches read ahead of the program, over all partitions; one batch per
    /// broker may exceed it. Default: 4 MiB.
    pub prefetch_bytes: u32,
    /// Limit on the bytes of batches in one push or answer; a single batch may exceed it. Default:
    /// 1 MiB.
    pub response_bytes: u32,
    /// Only with [`Transport::Fetch`]: how long the broker waits for `fetch_min_bytes`. Default:
    /// 500 ms.
    pub fetch_wait: Duration,
    /// Only with [`Transport::Fetch`]: the broker answers as soon as it has so many bytes. Default:
    /// 1.
    pub fetch_min_bytes: u32,
    /// Most records that one poll returns. Default: 4096.
    pub poll_records_max: usize,
    /// Default: [`OutOfRange::Error`].
    pub out_of_range: OutOfRange,
    /// Check the CRC of every batch received. Default: true.
    pub verify_crc: bool,
    /// Which records of transactions to return. With [`Isolation::ReadCommitted`], records of
    /// aborted transactions are left out, and records after an open transaction wait for its end.
    /// Default: [`Isolation::ReadCommitted`].
    pub isolation: Isolation,
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            transport: Transport::Push,
            prefetch_bytes: 4 << 20,
            response_bytes: 1 << 20,
            fetch_wait: Duration::from_millis(500),
            fetch_min_bytes: 1,
            poll_records_max: 4096,
            out_of_range: OutOfRange::Error,
            verify_crc: true,
            isolation: Isolation::ReadCommitted,
        }
    }
}
