//! The subcommands that handle every record.

pub mod bench;
pub mod consume;
pub mod produce;

use futures_util::future::LocalBoxFuture;

use crate::exit::{CliError, Exit};

/// A running subcommand. The future is boxed so that it is compiled once, in the crate that defines
/// it and with that crate's optimization level.
pub type Running<'a> = LocalBoxFuture<'a, Result<Exit, CliError>>;
