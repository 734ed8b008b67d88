//! `tidemark mirror promote`: make the copies writable.

use std::{
    io::{self, IsTerminal as _},
    time::{Duration, Instant},
};

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::{
    ChangeMirrorResponse, MirrorAction, MirrorStatus, MirrorTopic, Permission, PromotionOptions,
    RestoredWrites, Rule,
};

use super::{
    RETRY_PAUSE, choose, explain, find, list, list_warnings, may_pass,
    status::{Topic, lags},
};
use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Tone},
        progress, quantity,
    },
    session::Session,
};

const DRAIN_TIME: Duration = Duration::from_mins(1);
/// How long a dry run waits for a supervisor.
const PREVIEW_TIME: Duration = Duration::from_secs(15);

/// Make mirrored topics writable, and stop copying them
///
/// Stop their producers and consumers at the source first. The command waits, for --timeout or else a
/// minute, until every record and group offset is copied and the source is quiet; otherwise it
/// changes nothing, and exits with 4. It exits with 7 if the source got records meanwhile.
///
/// Promoting all topics also ends the mirror. --dry-run makes the same checks once, and exits with 4 if
/// something blocks the promotion now.
///
/// With `start --access`, the mirror copies the ACLs that fence the source. Name the users that may write
/// again with --restore-writes. Otherwise a planned promotion lists all restrictions of writes of the
/// last 24 hours, asks on a terminal, and reverts them.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark mirror promote kafka
  tidemark mirror promote kafka --topics 'orders*' --restore-writes shop
  tidemark mirror promote east --force --dry-run")]
pub(crate) struct PromoteArgs {
    /// The mirror
    #[arg(value_name = "NAME")]
    name: String,

    /// Only these topics; * matches anything
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    topics: Vec<String>,

    /// Do not ask the source, because it is gone. What is not copied yet is left behind, and open
    /// transactions are aborted. It asks for confirmation
    #[arg(long)]
    force: bool,

    /// Revert the source's recent restrictions of writes only for these users; * is `User:*`
    #[arg(long, value_name = "USER")]
    restore_writes: Vec<String>,

    /// Revert none of them
    #[arg(long, conflicts_with = "restore_writes")]
    restore_no_writes: bool,

    #[command(flatten)]
    consent: Consent,
}

/// The principals of `--restore-writes`, which may be spelled as in Kafka's ACLs.
pub(super) fn named_users(users: &[String]) -> RestoredWrites {
    let bare = |user: &String| user.strip_prefix("User:").unwrap_or(user).to_owned();
    RestoredWrites::Users(users.iter().map(bare).collect())
}

#[derive(Serialize)]
pub(super) struct Promotion {
    mirror: String,
    promoted: bool,
    forced: bool,
    /// Their lag is what was not copied. After a forced promotion, the source may have had more.
    topics: Vec<Topic>,
    groups: u32,
    blockers: Vec<String>,
    warnings: Vec<String>,
    /// Those of the warnings that need no action.
    notes: Vec<String>,
    restored_acls: Vec<String>,
}

impl Promotion {
    fn new(mirror: &str, forced: bool, response: ChangeMirrorResponse) -> Self {
        let ChangeMirrorResponse {
            topics, groups, blockers, warnings, notes, restored_acls, ..
        } = response;
        Self {
            mirror: mirror.to_owned(),
            promoted: false,
            forced,
            topics: topics.into_iter().map(Topic::from).collect(),
            groups,
            blockers,
            warnings,
            notes,
            restored_acls: restored_acls.iter().map(describe_restored).collect(),
        }
    }

    /// Before the broker has said more.
    pub(super) fn of(mirror: &str, forced: bool, topics: Vec<MirrorTopic>) -> Self {
        let mut response = ChangeMirrorResponse::default();
        response.topics = topics;
        Self::new(mirror, forced, response)
    }

    /// Takes the outcome of [`attempt`].
    pub(super) fn conclude(mut self, response: Option<ChangeMirrorResponse>) -> Self {
        match response {
            Some(response) => self = Self::new(&self.mirror, self.forced, response),
            None if self.forced => {}
            None => self.topics.iter_mut().for_each(|topic| topic.lag_records = None),
        }
        self.promoted = self.blockers.is_empty();
        self
    }

    pub(super) fn exit(&self) -> Exit {
        match self.left_behind() {
            _ if !self.promoted => Exit::Conflict,
            Some(1..) if !self.forced => Exit::Partial,
            _ => Exit::Success,
        }
    }

    fn left_behind(&self) -> Option<u64> {
        self.topics.iter().try_fold(0_u64, |sum, it| sum.checked_add(it.lag_records?))
    }

    /// What is lost, or may be.
    fn losses(&self) -> Option<String> {
        let records = self.left_behind().map(|it| quantity::counted(it, "record"));
        let undecided = self.topics.iter().map(|it| u64::from(it.undecided_partitions)).sum();
        let aborted = match undecided {
            0 => String::new(),
            _ => format!(
                "; open transactions in {} abort",
                quantity::counted(undecided, "partition")
            ),
        };
        match (self.forced, records) {
            (true, records) => Some(format!(
                "not copied: {}, and whatever the source got after its last response{aborted}",
                records.unwrap_or("an unknown number of records".to_owned())
            )),
            (false, _) if self.left_behind() == Some(0) => None,
            (false, Some(records)) => {
                Some(format!("not copied: {records} that the source got during the promotion"))
            }
            (false, None) => Some(
                "could not check whether the source got records during the promotion".to_owned(),
            ),
        }
    }
}

impl Report for Promotion {
    const SCHEMA: &'static str = "tidemark/mirror.promote/1";

    fn page(&self, page: &mut Page) {
        list_warnings(page, &self.warnings, &self.notes);
        if !self.blockers.is_empty() {
            list(page, "blocker", &self.blockers, Tone::Bad);
            return page.line("nothing was promoted", Tone::Bad);
        }
        let topics = quantity::counted(self.topics.len() as u64, "topic");
        if !self.promoted && !self.forced {
            page.table(&lags(&self.topics));
        } else if let Some(losses) = self.losses() {
            page.table(&lags(&self.topics));
            page.line(&losses, Tone::Bad);
        }
        if self.promoted {
            page.line(&format!("promoted {topics}"), Tone::Good);
        } else {
            page.line(&format!("would promote {topics}"), Tone::Plain);
        }
    }

    fn names(&self) -> Vec<String> {
        self.topics.iter().map(|topic| topic.name.clone()).collect()
    }
}

fn describe_restored(rule: &Rule) -> String {
    let verb = if rule.permission == Permission::Allow { "allow" } else { "no longer deny" };
    let star =
        if rule.pattern == tidemark_protocol::messages::Pattern::Prefixed { "*" } else { "" };
    let (operation, resource) = (rule.operation.name(), rule.resource.name());
    format!("{verb} {:?} {operation} {resource} {:?}", rule.user, rule.name.clone() + star)
}

/// Repeats the request until nothing blocks it, or time is up. `None`: the topics were promoted, but
/// the response was lost.
pub(super) async fn attempt(
    session: &Session,
    admin: &Admin,
    name: &str,
    options: &PromotionOptions,
) -> Result<Option<ChangeMirrorResponse>, CliError> {
    let deadline = Instant::now() + session.timeout.unwrap_or(DRAIN_TIME);
    let (waiting, mut is_unsure) = (progress::Status::new(), false);
    let is_done = |mirrors: Vec<MirrorStatus>| !mirrors.iter().any(|it| it.name == name);
    loop {
        match admin.change_mirror(name, MirrorAction::PromoteWith(options.clone())).await {
            // It has ended its checks, and waits for a confirmation at most.
            Ok(response) if !response.restored_acls.is_empty() => return Ok(Some(response)),
            Ok(response) => match response.blockers.first() {
                Some(blocker) if Instant::now() < deadline => waiting.show(blocker.clone()),
                _ => return Ok(Some(response)),
            },
            Err(_) if is_unsure && admin.describe_mirrors().await.is_ok_and(is_done) => {
                return Ok(None);
            }
            Err(error) if may_pass(&error) && Instant::now() < deadline => {
                is_unsure = true;
                waiting.show(error.to_string());
            }
            Err(error) => return Err(explain(error)),
        }
        // Polls, because no event tells when the source is quiet.
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Has the broker make the checks of a promotion.
async fn preview(
    admin: &Admin,
    name: &str,
    options: &PromotionOptions,
) -> Result<ChangeMirrorResponse, CliError> {
    let deadline = Instant::now() + PREVIEW_TIME;
    loop {
        match admin.change_mirror(name, MirrorAction::PromoteWith(options.clone())).await {
            Ok(response) => return Ok(response),
            Err(error) if may_pass(&error) && Instant::now() < deadline => {}
            Err(error) => return Err(explain(error)),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Lists the ACLs that a promotion would restore, and returns what it may restore.
fn confirm_restored(
    session: &Session,
    admin: &Admin,
    args: &PromoteArgs,
    rules: &[Rule],
) -> Result<RestoredWrites, CliError> {
    output::note("the promotion reverts the source's recent restrictions of writes:");
    for rule in rules {
        output::note(format_args!("  {}", describe_restored(rule)));
    }
    if args.force {
        return Ok(RestoredWrites::Recent);
    }
    // Scripts have never had to confirm a planned promotion.
    if io::stdin().is_terminal() {
        output::note("if one of them is a revocation, name the other users with --restore-writes");
        args.consent.obtain(&Question::new(session, admin, "Revert them all?"))?;
    }
    let users: std::collections::BTreeSet<_> = rules.iter().map(|it| it.user.clone()).collect();
    Ok(RestoredWrites::Users(users.into_iter().collect()))
}

pub(super) async fn run(
    session: &Session,
    admin: &Admin,
    args: &PromoteArgs,
) -> Result<Exit, CliError> {
    let (name, mirror) = (&args.name, find(admin, &args.name).await?);
    let mut options = PromotionOptions::default();
    (options.topics, options.force) = (args.topics.clone(), args.force);
    options.dry_run = args.consent.dry_run;
    if args.restore_no_writes || !args.restore_writes.is_empty() {
        options.restored_writes = named_users(&args.restore_writes);
    } else if !options.dry_run {
        options.restored_writes = RestoredWrites::Ask;
    }
    let mut report = Promotion::of(name, args.force, choose(mirror, &args.topics)?);
    if options.dry_run {
        report = Promotion::new(name, args.force, preview(admin, name, &options).await?);
        session.output.print(&report)?;
        return Ok(if report.blockers.is_empty() { Exit::Success } else { Exit::Conflict });
    }
    if args.force {
        let question =
            Question::new(session, admin, "Promote without the source?").after_all(report.losses());
        args.consent.obtain(&question)?;
    }
    let mut response = attempt(session, admin, name, &options).await?;
    if options.restored_writes == RestoredWrites::Ask
        && let Some(asking) = response.take_if(|it| !it.restored_acls.is_empty())
    {
        options.restored_writes = confirm_restored(session, admin, args, &asking.restored_acls)?;
        response = attempt(session, admin, name, &options).await?;
    }
    let report = report.conclude(response);
    session.output.print(&report)?;
    Ok(report.exit())
}
