//! The group coordinator over a log in memory.

mod classic;
mod damaged_logs;
mod decision_size;
mod limits;
mod members;
mod mirrored;
mod mixed;
mod random_requests;
mod shares;
mod streams;
mod topologies;
mod transactional;
mod world;
