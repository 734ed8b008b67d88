//! `tidemark cluster`: the cluster's nodes, health and controllers. One file per subject.

pub(crate) mod access;
mod balancer;
mod defaults;
mod health;
mod info;
mod quorum;
mod secure;
mod upgrade;

use clap::{Args, Subcommand};

use crate::{
    commands::{apply::export, restore},
    exit::{CliError, Exit},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Info(info::InfoArgs),
    Health(health::HealthArgs),
    Quorum(quorum::QuorumArgs),
    AddController(quorum::AddArgs),
    RemoveController(quorum::RemoveArgs),
    Defaults(defaults::DefaultsArgs),
    Export(export::ExportArgs),
    Balancer(balancer::BalancerArgs),
    Upgrade(upgrade::UpgradeArgs),
    Restore(restore::ClusterArgs),
    Secure(secure::SecureArgs),
    /// The same as `tidemark access`
    #[command(hide = true)]
    Access(access::AccessArgs),
    EnforceAccess(access::EnforceArgs),
}

pub(crate) async fn run(session: &Session, args: ClusterArgs) -> Result<Exit, CliError> {
    match args.verb {
        Verb::Info(args) => info::run(session, &args).await,
        Verb::Health(args) => health::run(session, &args).await,
        Verb::Quorum(args) => quorum::run(session, &args).await,
        Verb::AddController(args) => quorum::add(session, args).await,
        Verb::RemoveController(args) => quorum::remove(session, args).await,
        Verb::Defaults(args) => defaults::run(session, &args).await,
        Verb::Export(args) => export::run(session, &args).await,
        Verb::Balancer(args) => balancer::run(session, args).await,
        Verb::Upgrade(args) => upgrade::run(session, &args).await,
        Verb::Restore(args) => restore::cluster(session, args).await,
        Verb::Secure(args) => secure::run(session, &args),
        Verb::Access(args) => access::show(session, &args).await,
        Verb::EnforceAccess(args) => access::enforce(session, args).await,
    }
}
