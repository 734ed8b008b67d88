//! Topic administration: create, describe, alter and delete topics, and delete records.

pub mod add_partitions;
pub mod alter_topic;
pub mod create_topic;
pub mod delete_records;
pub mod delete_topic;
pub mod describe_topic;
