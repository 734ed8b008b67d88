//! `tidemark schema`: the schema registry.

mod config;
mod conflicts;
mod delete;
mod export;
mod import;
mod register;
mod remote;
mod show;
mod snapshot;

use clap::{Args, Subcommand};

pub(crate) use self::{
    conflicts::{Conflict, Provenance, first_conflict},
    export::{all_settings, all_versions},
    import::import_one,
    register::type_of,
    snapshot::Entry,
};
use crate::{
    exit::{CliError, Exit},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct SchemaArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Register(register::RegisterArgs),
    Check(register::CheckArgs),
    List(show::ListArgs),
    #[command(visible_alias = "get")]
    Show(show::ShowArgs),
    Config(config::ConfigArgs),
    Delete(delete::DeleteArgs),
    Import(import::ImportArgs),
    Export(export::ExportArgs),
}

pub(crate) async fn run(session: &Session, args: SchemaArgs) -> Result<Exit, CliError> {
    let admin = &session.admin().await?;
    match args.verb {
        Verb::Register(args) => register::register(session, admin, args).await,
        Verb::Check(args) => register::check(session, admin, args).await,
        Verb::List(args) => show::list(session, admin, &args).await,
        Verb::Show(args) => show::show(session, admin, args).await,
        Verb::Config(args) => config::run(session, admin, args).await,
        Verb::Delete(args) => delete::run(session, admin, args).await,
        Verb::Import(args) => import::run(session, admin, &args).await,
        Verb::Export(args) => export::run(admin, &args).await,
    }
}
