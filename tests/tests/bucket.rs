//! Backup, restore and tiered storage on real processes, with a `file://` bucket.

mod commands;
mod consistent;
mod copies;
mod crossing;
mod cut;
mod damage;
mod deletion;
mod formats;
mod forms;
mod partial;
mod recovery;
mod repair;
mod repeated;
mod restore;
mod schemas;
mod tiering;
mod times;
mod unrecorded_election;
