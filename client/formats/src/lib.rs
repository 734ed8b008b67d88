//! The forms of records and positions that the command line, the console and the HTTP API share.

pub mod confluent;
pub mod consent;
pub mod csv;
pub mod dependents;
pub mod durations;
pub mod json;
pub mod lag_causes;
pub mod listing;
pub mod newest;
pub mod position;
pub mod schemas;
pub mod topic_changes;
pub mod units;
