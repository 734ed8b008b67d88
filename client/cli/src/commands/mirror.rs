//! `tidemark mirror`: copy topics from Kafka or another Tidemark, with their offsets.

mod accept;
mod alter;
mod fail_back;
mod older;
mod promote;
mod remove;
mod start;
mod status;
mod verdict;
mod verify;

use std::time::Duration;

use clap::{Args, Subcommand};
use tidemark_client::{Admin, AdminError};
use tidemark_protocol::{
    ErrorCode,
    messages::{MirrorStatus, MirrorTopic, MirrorWaiver},
};

use crate::{
    exit::{CliError, Exit},
    format::output::{Page, Tone},
    session::Session,
};

/// For one request, which may have to read from the source.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);
/// The pause before a request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
struct IdOverlap {
    /// Go on although schema ids of the source may mean other schemas here, because no copied record names them
    #[arg(long)]
    allow_id_overlap: bool,
}

impl IdOverlap {
    fn waiver(&self) -> Option<MirrorWaiver> {
        self.allow_id_overlap.then_some(MirrorWaiver::SchemaIds)
    }
}

#[derive(Debug, Args)]
pub(crate) struct MirrorArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Check(start::CheckArgs),
    Start(start::StartArgs),
    Alter(alter::AlterArgs),
    #[command(visible_alias = "list")]
    Status(status::StatusArgs),
    Verify(verify::VerifyArgs),
    Promote(promote::PromoteArgs),
    Failback(fail_back::FailBackArgs),
    Accept(accept::AcceptArgs),
    Resync(remove::ResyncArgs),
    Delete(remove::DeleteArgs),
}

pub(crate) async fn run(session: &Session, args: MirrorArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?.with_timeout(session.timeout.unwrap_or(REQUEST_TIMEOUT));
    match args.verb {
        Verb::Check(args) => start::check(session, &admin, args).await,
        Verb::Start(args) => start::start(session, &admin, args).await,
        Verb::Alter(args) => alter::run(session, &admin, args).await,
        Verb::Status(args) => status::run(session, &admin, &args).await,
        Verb::Verify(args) => verify::run(session, &admin, &args).await,
        Verb::Promote(args) => promote::run(session, &admin, &args).await,
        Verb::Failback(args) => fail_back::run(session, &admin, &args).await,
        Verb::Accept(args) => accept::run(session, &admin, args).await,
        Verb::Resync(args) => remove::resync(session, &admin, &args).await,
        Verb::Delete(args) => remove::delete(session, &admin, &args).await,
    }
}

async fn look_up(admin: &Admin, name: &str) -> Result<Option<MirrorStatus>, CliError> {
    let described = match admin.describe_mirrors().await {
        // The broker that was asked may have stopped.
        Err(error) if error.code().is_none() => admin.describe_mirrors().await?,
        described => described?,
    };
    Ok(described.into_iter().find(|it| it.name == name))
}

async fn find(admin: &Admin, name: &str) -> Result<MirrorStatus, CliError> {
    look_up(admin, name).await?.ok_or_else(|| {
        CliError::new(Exit::NotFound, format!("there is no mirror `{name}`"))
            .with_hint("`tidemark mirror status` lists the mirrors")
    })
}

/// The mirror's topics that match one of the patterns, or all without any. Fails for a user who
/// may not change mirrors, and whose list may therefore be incomplete.
fn choose(mirror: MirrorStatus, patterns: &[String]) -> Result<Vec<MirrorTopic>, CliError> {
    use tidemark_protocol::wildcard::matches;
    if mirror.is_restricted {
        return Err(CliError::error("not authorized: this requires the ACL `alter cluster`")
            .with_hint(
                "an administrator adds it with `tidemark user grant USER --allow 'alter cluster'`",
            ));
    }
    let mut topics = mirror.topics;
    if let Some(pattern) = patterns.iter().find(|it| !topics.iter().any(|t| matches(it, &t.name))) {
        let message = format!("no read-only topic of mirror `{}` matches `{pattern}`", mirror.name);
        return Err(CliError::new(Exit::NotFound, message));
    }
    topics
        .retain(|topic| patterns.is_empty() || patterns.iter().any(|it| matches(it, &topic.name)));
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(topics)
}

/// Whether the error may pass, as it does when a broker of either cluster fails over.
fn may_pass(error: &AdminError) -> bool {
    error.code().is_none_or(ErrorCode::is_retriable)
}

/// The usual hints are about this cluster, but the cause may be at the source.
fn explain(error: AdminError) -> CliError {
    if !matches!(error.code(), Some(ErrorCode::NotReady | ErrorCode::Timeout)) {
        return error.into();
    }
    CliError::from(error).with_hint("see `tidemark mirror status`")
}

fn list(page: &mut Page, label: &str, findings: &[String], tone: Tone) {
    for finding in findings {
        page.line(&format!("{label}: {finding}"), tone);
    }
}
