//! All suites that use real brokers, in one binary: it is linked once, and one suite can run while
//! another waits.

mod addresses;
mod audit;
mod bucket;
mod cluster;
mod command_line;
mod console;
mod deploy;
mod elections;
mod embedded;
mod foreign_client;
mod gateway;
mod groups;
mod harness;
mod healing;
mod hostile;
mod kafka;
mod lost_quorum;
mod many_topics;
mod mirror;
mod nodes;
mod object_stores;
mod overload;
mod placement;
mod prometheus;
mod queues;
mod refusals;
mod runbooks;
mod scale;
mod security;
mod standby;
mod storage;
mod topic_defaults;
mod tour;
mod transactions;
mod up;
