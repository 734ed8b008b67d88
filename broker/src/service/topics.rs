//! Topic administration: create, describe, alter and delete topics, and delete records.

pub(crate) mod add_partitions;
pub(crate) mod alter_topic;
pub(crate) mod create_topic;
pub(crate) mod delete_records;
pub(crate) mod delete_topic;
pub(crate) mod describe_topic;
