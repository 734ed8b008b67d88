//! The forms of records and positions that the command line, the console and the HTTP API share.

pub mod confluent;
#[doc(hidden)]
pub mod durations;
pub mod json;
#[doc(hidden)]
pub mod listing;
#[doc(hidden)]
pub mod newest;
pub mod position;
pub mod schemas;
#[doc(hidden)]
pub mod topic_changes;
