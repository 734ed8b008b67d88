//! Tests of command evaluation, rejections, and the plans derived from images.

mod access;
mod all_elections;
mod brokers;
pub(crate) mod cluster;
mod elections;
mod in_sync;
mod plan;
mod reassignment;
mod topics;
