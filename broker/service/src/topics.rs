//! Topic administration: create, describe, alter and delete topics, and delete records.

pub mod change;
pub mod create_topic;
pub mod delete_records;
pub mod describe_topic;
