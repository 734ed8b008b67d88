//! The bucket's layout and commit protocol, on a store in memory that injects faults, and the contract
//! of real stores.

#![cfg(test)]

mod commits;
mod cuts;
mod damage;
mod history;
mod hostile;
mod producers;
mod receipts;
mod requests;
mod rig;
mod store;
mod sweeps;
mod times;
