//! One replica of one partition, as a pure state machine.
//!
//! The replica decides when records are committed, when a produce request is acknowledged, what
//! must be flushed first, where a follower truncates, and which ISR changes to propose. It uses no
//! clock, file or socket, never blocks and never fails: anything fallible is an [`Effect`], and its
//! outcome comes back as an [`Event`].
//!
//! Reading order: [`event`] (inputs and outputs), [`replica`] (the machine and its roles), `core`
//! (the state that all roles share), `leader`, `progress` (a leader's view of each follower), `isr`
//! (ISR changes), `handover` (planned changes of leader), `parked` (waiting produce requests),
//! `follower`, `committed` (what a follower refuses to truncate).

mod committed;
mod core;
pub mod event;
mod follower;
mod handover;
mod isr;
mod leader;
mod parked;
mod progress;
pub mod replica;

pub use committed::Committed;
pub use event::{
    Answer, Assignment, Config, Effect, EpochEnd, Event, FetchId, Fetched, FollowerFetch,
    FollowerStatus, HandoverState, IsrChange, LagOrigin, LogState, ProduceOutcome, Produced,
    Receipt, ReplicaBroker, ReplicaId, Settings, StorageDurability, Token,
};
pub use follower::Fallback;
pub use parked::PARKED_PRODUCES_MAX;
pub use replica::Replica;
