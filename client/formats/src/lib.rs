//! The forms of records and positions that the command line, the console and the HTTP API share.

pub mod confluent;
pub mod json;
pub mod position;
pub mod schemas;
