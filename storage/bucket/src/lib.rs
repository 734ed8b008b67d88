//! Tidemark's data in object storage. See `docs/design/object-storage.md`.
//!
//! A partition is a set of immutable data objects, and a numbered chain of [`Manifest`]s that say
//! which of them count. A number can be created only once, which is all that keeps two leaders apart.
//! The [`Catalog`] lists a cluster's topics in a chain of its own, and each [`consistent`] cut says where all
//! partitions began and ended at one moment.
//!
//! Reading order: [`Store`], [`layout`], [`Manifest`], [`Writer`], [`Sweeper`], [`restore`].

pub mod backup;
mod bucket;
mod catalog;
mod chain;
mod check;
mod claims;
mod cloud;
pub mod consistent;
mod document;
mod error;
pub mod import;
mod key;
pub mod layout;
mod manifest;
mod marks;
mod object;
mod old_data;
pub mod producers;
pub mod receipts;
pub mod restore;
mod retention;
mod store;
mod sweep;
pub mod verify;
mod writer;

pub use self::{
    bucket::Bucket,
    catalog::{Catalog, CatalogTopic, CatalogWriter},
    chain::Intact,
    claims::Register,
    cloud::{BucketUrl, CloudStore},
    error::BucketError,
    key::BackupKey,
    manifest::{Entry, Manifest, Moment},
    marks::Mark,
    object::{Object, ObjectBuilder},
    old_data::TimeCut,
    retention::Retention,
    store::{Listed, Store},
    sweep::Sweeper,
    writer::Writer,
};
