//! The Rust client of Tidemark: producers, consumers and administration over the native protocol.
//!
//! ```
//! use std::time::Duration;
//! use tidemark_client::{
//!     Client, ClientConfig, ConsumerConfig, NewTopic, Position, ProducerConfig, ProducerRecord,
//! };
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let broker = tidemark_client::testing::FakeBroker::start().await?;
//! # let address = broker.address();
//! // `address` is any broker of the cluster, such as "127.0.0.1:9092".
//! let client = Client::connect(ClientConfig::new(address)).await?;
//! client.admin().create_topic(NewTopic::new("orders")).await?;
//!
//! let producer = client.producer(ProducerConfig::default());
//! producer.send(ProducerRecord::to("orders").value("two teas")).await?;
//! producer.close().await?; // waits until every record is acknowledged
//!
//! let mut consumer = client.consumer(ConsumerConfig::default());
//! consumer.assign_topic("orders", Position::Earliest).await?;
//! let records = consumer.poll(Duration::from_secs(5)).await?;
//! assert_eq!(records[0].value.as_deref(), Some(&b"two teas"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! | To | use |
//! |---|---|
//! | write records | [`Producer`] |
//! | write to several partitions atomically | [`TransactionalProducer`] |
//! | read partitions that the program chooses | [`Consumer`] |
//! | share topics among several processes | [`GroupConsumer`] |
//! | process jobs one by one, with retries | [`Queue`] |
//! | manage topics, groups, transactions and brokers | [`Admin`] |
//! | test a program without a cluster | [`testing::FakeBroker`] |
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
mod login;
mod login_file;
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
mod security;
mod send_all;
mod tasks;
pub mod testing;

pub use admin::{
    AccessChanges, Admin, AuditResult, Backup, DefaultsMode, GroupList, NewTopic, OpenTransactions,
    Reassignment, Redrive, RedriveError, Redriven, TopicChanges, TransactionList,
};
pub use client::Client;
pub use config::ClientConfig;
pub use consumer::{Consumer, ConsumerConfig, OutOfRange, Position, Transport};
pub use error::{AdminError, ConnectError, ConsumeError, GroupError, ProduceError, RequestError};
pub use group::{GroupConfig, GroupConsumer, Rebalance, StartAt};
pub use health::Health;
pub use login_file::{LoginFile, LoginFileError};
pub use partitions::OffsetSpec;
pub use producer::{
    Delivery, Producer, ProducerConfig, TransactionError, TransactionalConfig,
    TransactionalProducer, TrySendError,
};
pub use queue::{
    DeletedJobs, FailedRecord, InvalidReceipt, LockLost, Queue, QueueBatch, QueueConfig, QueueLock,
    QueueMember, QueueReceipt, QueueRecord,
};
pub use record::{ConsumedBatch, ConsumedRecord, Delivered, ProducerRecord};
pub use security::{Security, SecurityError};

/// The protocol crate: batches, messages, ids and error codes.
pub use tidemark_protocol as protocol;
pub use tidemark_protocol::{
    Compression, ErrorCode, Failure,
    batch::RecordHeader,
    messages::{Acks, Durability, GroupMember, Isolation, QueueOutcome},
};
