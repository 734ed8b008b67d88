//! The Rust client of Tidemark, over the native protocol. `docs/guides/rust.md` in the repository is its guide.
//!
//! ```no_run
//! use serde::{Deserialize, Serialize};
//! use tidemark_client::{BoxError, Client, Json, shutdown_signal};
//!
//! #[derive(Serialize, Deserialize)]
//! struct Order {
//!     item: String,
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), BoxError> {
//!     let client = Client::from_env().await?;
//!     let orders = client.topic::<Json<Order>>("orders");
//!     orders.send("alice", &Order { item: "tea".into() }).await?;
//!
//!     // Commits the records for which the handler has returned `Ok`.
//!     let billing = orders.group("billing").run(shutdown_signal(), async |order| {
//!         println!("one {}", order.value.item);
//!         Ok(())
//!     });
//!     Ok(billing.await?)
//! }
//! ```
//!
//! | To | use |
//! |---|---|
//! | send typed records | [`Topic`] |
//! | process them in a group, at least once or exactly once | [`Group`] |
//! | write records with your own settings | [`Producer`] |
//! | write to several partitions atomically | [`TransactionalProducer`] |
//! | read partitions that the program chooses | [`Consumer`] |
//! | poll and commit in a group yourself | [`GroupConsumer`] |
//! | process jobs one by one, with retries | [`Queue`] |
//! | manage topics, groups, transactions and brokers | [`Admin`] |
//! | test a program against real brokers | `testing::Cluster`, with the feature `testing` |
//!
//! Each family of calls has its own error type. All of them report whether a retry may succeed
//! (`is_retriable`) and expose the broker's [`ErrorCode`] (`code`). Errors of mutating calls also
//! report whether the change may have been applied (`is_indeterminate`).
//!
//! The crate never prints, and retries automatically only when it is safe to do so.

mod act_for;
mod admin;
mod client;
mod cluster;
mod config;
mod connection;
mod consumer;
mod coordinator;
mod erased;
mod error;
mod group;
mod health;
#[cfg(feature = "login")]
mod login;
mod metadata;
mod pages;
mod partitions;
pub mod placement;
mod pool;
mod producer;
mod queue;
mod record;
mod release;
mod routes;
mod runner;
mod security;
mod send_all;
mod status;
#[cfg(feature = "login")]
pub mod target;
mod tasks;
mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;
mod topic;

pub use admin::{
    AccessChanges, Admin, AuditResult, Backup, DefaultsMode, GroupList, NewTopic, OpenTransactions,
    Reassignment, Redrive, RedriveError, Redriven, TopicChanges, TransactionList,
};
pub use client::Client;
pub use config::ClientConfig;
pub use consumer::{Consumer, ConsumerConfig, OutOfRange, Position, Transport};
pub use error::{
    AdminError, BoxError, ConnectError, ConsumeError, GroupError, ProduceError, RequestError,
};
pub use group::{GroupConfig, GroupConsumer, Rebalance, StartAt};
pub use health::Health;
#[cfg(feature = "login")]
pub use login::{Credential, Credentials, LoginFile, LoginFileError};
pub use partitions::OffsetSpec;
pub use producer::{
    Delivery, Producer, ProducerConfig, TransactionError, TransactionalConfig,
    TransactionalProducer, TrySendError,
};
pub use queue::{
    DeletedJobs, FailedRecord, InvalidReceipt, LockLost, Queue, QueueBatch, QueueConfig, QueueLock,
    QueueMember, QueueReceipt, QueueRecord, Relayed, RelayedReport,
};
pub use record::{ConsumedBatch, ConsumedRecord, Delivered, ProducerRecord};
pub use runner::{Group, OnFailure, RunError, shutdown_signal};
pub use security::Security;
#[cfg(feature = "tls")]
pub use security::SecurityError;
pub use status::Status;
#[cfg(feature = "avro")]
pub use topic::Avro;
#[cfg(feature = "json")]
pub use topic::Json;
pub use topic::{Format, FormatError, MessagePack, Nullable, Raw, Record, SendError, Topic};

/// The TLS library, for [`Security::custom`].
#[cfg(feature = "tls")]
pub use tokio_rustls::rustls;

/// The protocol crate: batches, messages, ids and error codes.
pub use tidemark_protocol as protocol;
pub use tidemark_protocol::{
    Compression, ErrorCode, Failure,
    batch::RecordHeader,
    messages::{Acks, Durability, GroupMember, Isolation, QueueOutcome},
};
