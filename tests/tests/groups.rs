//! Consumer groups on real brokers: members join, leave and are killed, coordinators are killed,
//! and committed offsets survive.

mod commands;
mod coordinators;
mod members;
mod progress;
mod refusals;
mod rig;
mod settings;
