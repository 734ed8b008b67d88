//! The suites that use real brokers and need nothing else, in one binary: it is linked once, and one suite can
//! run while another waits.

mod addresses;
mod bucket;
mod cluster;
mod command_line;
mod console;
mod deploy;
mod dev;
mod elections;
mod gateway;
mod groups;
mod handover;
mod harness;
mod healing;
mod health;
mod hostile;
mod kafka;
mod lost_quorum;
mod mirror;
mod nodes;
mod queues;
mod real_text;
mod refusals;
mod runbooks;
mod rust_client;
mod security;
mod storage;
mod transactions;
mod up;
