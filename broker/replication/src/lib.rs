//! One replica of one partition, as a pure state machine.
//!
//! The replica decides when records are committed, when a produce request is answered, what must be
//! flushed first, what a follower truncates, and which replicas are proposed as in sync. It reads
//! no clock, touches no file or socket, never blocks and never fails: whatever can fail is an
//! [`Effect`], and its outcome comes back as an [`Event`].
//!
//! Reading order: [`event`] (inputs and outputs), [`replica`] (the machine and its roles), `core`
//! (the state that all roles share), `leader`, `progress` (a leader's view of each follower), `isr`
//! (which replicas are in sync), `parked` (produce requests that wait), `follower`.

mod core;
pub mod event;
mod first_release;
mod follower;
mod isr;
mod leader;
mod parked;
mod progress;
pub mod replica;

pub use event::{
    Answer, Assignment, Config, Effect, EpochEnd, Event, FetchId, Fetched, FollowerFetch,
    FollowerStatus, IsrChange, LogState, ProduceOutcome, Produced, Receipt, ReplicaBroker,
    ReplicaId, Settings, StorageDurability, Token,
};
pub use parked::PARKED_PRODUCES_MAX;
pub use replica::Replica;

// Names of the first release.
#[doc(hidden)]
pub use self::event::{AnswerTo, Member};
