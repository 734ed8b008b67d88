//! `tidemark bucket`: the backup in object storage. Except for `status`, the verbs read the bucket
//! directly and need no broker.

mod check;
mod clean;
mod list;
mod status;
mod verify;

use clap::{Args, Subcommand};
use tidemark_cli_core::backups::{Cluster, Source, open, parse};

use crate::{
    exit::{CliError, Exit},
    session::Session,
};

/// Partitions whose manifests are read at the same time.
const PARTITIONS_IN_FLIGHT: usize = 32;

#[derive(Debug, Args)]
pub(crate) struct BucketArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Status(status::StatusArgs),
    Check(check::CheckArgs),
    List(list::ListArgs),
    Verify(verify::VerifyArgs),
    Clean(clean::CleanArgs),
}

pub(crate) async fn run(session: &Session, args: BucketArgs) -> Result<Exit, CliError> {
    match args.verb {
        Verb::Status(args) => status::run(session, &args).await,
        Verb::Check(args) => check::run(session, &args).await,
        Verb::List(args) => list::run(session, &args).await,
        Verb::Verify(args) => verify::run(session, &args).await,
        Verb::Clean(args) => clean::run(session, &args).await,
    }
}
