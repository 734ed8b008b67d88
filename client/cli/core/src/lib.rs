//! The part of the `tidemark` command that is optimized for speed: the [`commands`] that handle
//! every record, and what they share with the administrative commands of `tidemark-cli`, which is
//! optimized for size. This crate is not meant for outside use.

pub mod backups;
pub mod commands;
pub mod exit;
pub mod format;
pub mod pattern;
pub mod session;
pub mod stop;

use tidemark_formats::position;
