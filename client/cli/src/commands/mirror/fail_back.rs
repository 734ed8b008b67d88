//! `tidemark mirror failback`: make the old primary a copy of its promoted standby, and promote it.
//!
//! Every step reads its state from the clusters, so the same command resumes an interrupted one.

mod replace;

use std::{
    collections::BTreeSet,
    path::PathBuf,
    time::{Duration, Instant},
};

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::{MirrorAction, MirrorStatus, MirrorTopic, PromotionOptions};

use self::replace::Replaced;
use super::{
    choose, explain, find, list, list_warnings, look_up,
    promote::{self, Promotion},
    start::Mirror,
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

/// How long the copy may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);
/// Offsets can wait a minute for an open transaction.
const GROUPS_TIMEOUT: Duration = Duration::from_mins(2);
const STATUS_PAUSE: Duration = Duration::from_millis(500);
/// With less lag the promotion is tried, which says what is still missing.
const CAUGHT_UP_MS: u64 = 5_000;

/// Return to the old primary after its standby was promoted
///
/// Run it on the old primary, with the promoted cluster as the source. The topics become read-only here,
/// get what they lack, and are promoted once the applications have stopped at the source. They keep
/// their own settings. ACLs, quotas and users are copied if the standby's mirror copied them.
///
/// A topic with records that the source never got has diverged. With --export-dir, those records are
/// saved there, and the topic is copied again as by `tidemark mirror resync`. Of a compacted topic, or a
/// partition whose diverged part has transactions, all records are saved, so check before you replay them.
///
/// It exits with 4 if a step is blocked. Run the same command to resume.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark mirror failback west --dry-run
  tidemark mirror failback west --export-dir lost --no-promote
  tidemark mirror failback west --restore-writes shop")]
pub(crate) struct FailBackArgs {
    #[command(flatten)]
    mirror: Mirror,

    /// Replace diverged topics, after saving the records that only they have in this directory
    #[arg(long, value_name = "DIR")]
    export_dir: Option<PathBuf>,

    /// Stop once the copy has caught up, and leave this cluster a standby
    #[arg(long)]
    no_promote: bool,

    /// Revert the source's recent restrictions of writes for these users; * is `User:*` [default: none]
    #[arg(long, value_name = "USER")]
    restore_writes: Vec<String>,

    /// Promote although this cluster has users, passwords or ACLs that the source lacks, and may have revoked
    #[arg(long)]
    keep_local_access: bool,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Default, Serialize)]
struct FailBack {
    mirror: String,
    dry_run: bool,
    topics: Vec<String>,
    /// Those that are known to have diverged, and are not replaced yet.
    diverged: Vec<String>,
    replaced: Vec<Replaced>,
    blockers: Vec<String>,
    warnings: Vec<String>,
    /// Those of the warnings that need no action.
    notes: Vec<String>,
    /// `None` if none was tried.
    promotion: Option<Promotion>,
}

impl Report for FailBack {
    const SCHEMA: &'static str = "tidemark/mirror.failback/1";

    fn page(&self, page: &mut Page) {
        self.replaced.iter().for_each(|it| page.line(&it.to_string(), Tone::Plain));
        if let Some(promotion) = &self.promotion {
            return promotion.page(page);
        }
        list_warnings(page, &self.warnings, &self.notes);
        list(page, "diverged", &self.diverged, Tone::Plain);
        list(page, "blocker", &self.blockers, Tone::Bad);
        let topics = quantity::counted(self.topics.len() as u64, "topic");
        if !self.blockers.is_empty() {
            page.line("nothing was promoted", Tone::Bad);
        } else if self.dry_run {
            page.line(&format!("would fail back {topics}"), Tone::Plain);
        } else {
            page.line(&format!("mirror {} has caught up with {topics}", self.mirror), Tone::Good);
        }
    }

    fn names(&self) -> Vec<String> {
        self.topics.clone()
    }
}

fn stopped(topics: &[MirrorTopic]) -> Vec<String> {
    topics.iter().filter(|it| it.is_stopped).map(|it| it.name.clone()).collect()
}

const NEEDS_EXPORT_DIR: &str = "the diverged topics may have records that the source lacks; add --export-dir \
                                DIR to save those there and copy the topics again";

struct Run<'a> {
    session: &'a Session,
    admin: &'a Admin,
    args: &'a FailBackArgs,
    report: FailBack,
}

impl Run<'_> {
    /// Checks the source, and unless `dry_run` makes the topics its copies.
    async fn start(&mut self, dry_run: bool) -> Result<(), CliError> {
        let action = MirrorAction::FailBack { config: self.args.mirror.config(), dry_run };
        let response =
            self.admin.change_mirror(&self.report.mirror, action).await.map_err(explain)?;
        let report = &mut self.report;
        report.topics = response.topics.iter().map(|it| it.name.clone()).collect();
        report.diverged = stopped(&response.topics);
        (report.blockers, report.warnings) = (response.blockers, response.warnings);
        report.notes = response.notes;
        Ok(())
    }

    /// Starts the mirror with the operator's consent, unless something blocks that.
    async fn begin(&mut self, known: Option<MirrorStatus>) -> Result<(), CliError> {
        self.start(true).await?;
        let (args, report) = (self.args, &mut self.report);
        report.diverged.extend(known.iter().flat_map(|it| stopped(&it.topics)));
        if report.blockers.is_empty() && !report.diverged.is_empty() && args.export_dir.is_none() {
            report.blockers.push(NEEDS_EXPORT_DIR.to_owned());
        }
        if report.dry_run && !args.no_promote && !args.keep_local_access {
            // The broker only warns of these, because they do not keep the copy from starting.
            let blocking = report.warnings.extract_if(.., |it| it.contains("--keep-local-access"));
            report.blockers.extend(blocking);
        }
        if report.dry_run || !report.blockers.is_empty() {
            return Ok(());
        }
        for warning in report.warnings.iter().filter(|it| !report.notes.contains(it)) {
            output::note(format_args!("warning: {warning}"));
        }
        let topics = quantity::counted(report.topics.len() as u64, "topic");
        let text = format!("Make {topics} read-only copies of the source's?");
        args.consent.obtain(&Question::new(self.session, self.admin, text))?;
        self.start(false).await
    }

    /// Waits until every topic follows the source closely, and replaces those that have diverged.
    async fn catch_up(&mut self) -> Result<(), CliError> {
        let (waiting, mut progressed_at) = (progress::Status::new(), Instant::now());
        let (mut best, mut all_listed_at) = ((usize::MAX, u64::MAX), Instant::now());
        loop {
            let status = find(self.admin, &self.report.mirror).await?;
            self.report.diverged = stopped(&status.topics);
            if !self.report.diverged.is_empty() {
                if !self.replace_diverged(&status).await? {
                    return Ok(());
                }
                (best, progressed_at) = ((usize::MAX, u64::MAX), Instant::now());
                all_listed_at = Instant::now();
                continue;
            }
            let listed: BTreeSet<_> = status.topics.iter().map(|it| &it.name).collect();
            let absent =
                self.report.replaced.iter().filter(|it| !listed.contains(&it.topic)).count();
            if absent > 0 {
                all_listed_at = Instant::now();
            }
            // The lag in time of a new copy counts from its creation, so at first it shows nothing.
            let is_new = all_listed_at.elapsed() <= 2 * Duration::from_millis(CAUGHT_UP_MS);
            let is_behind = |it: &&MirrorTopic| {
                it.may_have_own_records
                    || it.lag_ms > CAUGHT_UP_MS
                    || (is_new && it.lag_records != Some(0))
            };
            let behind = status.topics.iter().filter(is_behind).count() + absent;
            if behind == 0 {
                return Ok(());
            }
            let lag =
                status.topics.iter().filter_map(|it| it.lag_records).fold(0, u64::saturating_add);
            if behind < best.0 || lag < best.1 {
                progressed_at = Instant::now();
            }
            best = (behind.min(best.0), lag);
            if progressed_at.elapsed() > self.session.timeout.unwrap_or(STALL_TIMEOUT) {
                self.report.blockers = status.problems;
                self.report
                    .blockers
                    .push("the copy makes no progress; see `tidemark mirror status`".to_owned());
                return Ok(());
            }
            waiting.show(format!("copying: {} behind", quantity::counted(lag, "record")));
            // Polls, because no event tells when a copy has caught up.
            tokio::time::sleep(STATUS_PAUSE).await;
        }
    }

    /// Waits for a copy of the groups' offsets and queue progress that begins now. An earlier one lacks the
    /// topics that were replaced, and a forced promotion would leave their groups without progress.
    async fn await_groups(&mut self) -> Result<(), CliError> {
        let (waiting, began) = (progress::Status::new(), Instant::now());
        loop {
            let waited = began.elapsed();
            let status = find(self.admin, &self.report.mirror).await?;
            if status.offsets_age_ms.is_some_and(|ms| Duration::from_millis(ms) < waited) {
                return Ok(());
            }
            if waited > self.session.timeout.unwrap_or(GROUPS_TIMEOUT) {
                let blocker =
                    "the groups' offsets are not copied yet; see `tidemark mirror status`";
                self.report.blockers = [&status.problems[..], &[blocker.to_owned()]].concat();
                return Ok(());
            }
            waiting.show("copying the groups' offsets".to_owned());
            tokio::time::sleep(STATUS_PAUSE).await;
        }
    }

    /// Returns whether it has replaced them all. Otherwise the report has a blocker.
    async fn replace_diverged(&mut self, status: &MirrorStatus) -> Result<bool, CliError> {
        let report = &mut self.report;
        let Some(dir) = &self.args.export_dir else {
            report.blockers = [&status.problems[..], &[NEEDS_EXPORT_DIR.to_owned()]].concat();
            return Ok(false);
        };
        if report.replaced.iter().any(|it| report.diverged.contains(&it.topic)) {
            report.blockers =
                [&status.problems[..], &["a new copy has stopped again".to_owned()]].concat();
            return Ok(false);
        }
        let text =
            format!("Export what only {} has, and copy that again?", report.diverged.join(", "));
        self.args.consent.obtain(&Question::new(self.session, self.admin, text))?;
        let client = self.session.client().await?;
        for topic in std::mem::take(&mut report.diverged) {
            let replaced =
                replace::replace(&client, self.admin, &report.mirror, &topic, dir).await?;
            // At once, because a later step may fail.
            output::note(&replaced);
            report.replaced.push(replaced);
        }
        Ok(true)
    }

    async fn promote(&mut self) -> Result<Exit, CliError> {
        let (name, mut options) = (&self.report.mirror, PromotionOptions::default());
        options.restored_writes = promote::named_users(&self.args.restore_writes);
        options.refuses_local_access = !self.args.keep_local_access;
        let planned = Promotion::of(name, false, choose(find(self.admin, name).await?, &[])?);
        let promotion =
            planned.conclude(promote::attempt(self.session, self.admin, name, &options).await?);
        let exit = promotion.exit();
        self.report.promotion = Some(promotion);
        Ok(exit)
    }
}

pub(super) async fn run(
    session: &Session,
    admin: &Admin,
    args: &FailBackArgs,
) -> Result<Exit, CliError> {
    let (mirror, dry_run) = (args.mirror.name.clone(), args.consent.dry_run);
    let known = look_up(admin, &mirror).await?;
    let mut run =
        Run { session, admin, args, report: FailBack { mirror, dry_run, ..FailBack::default() } };
    // Once the promotion of all topics has begun, it can only be completed.
    let is_promoting =
        |it: &MirrorStatus| !it.topics.is_empty() && it.topics.iter().all(|it| it.is_promoting);
    if dry_run || !known.as_ref().is_some_and(is_promoting) {
        run.begin(known).await?;
        if !dry_run && run.report.blockers.is_empty() {
            run.catch_up().await?;
        }
        // A promotion copies them itself.
        if !dry_run && args.no_promote && run.report.blockers.is_empty() {
            run.await_groups().await?;
        }
    }
    let exit = match run.report.blockers[..] {
        [] if dry_run || args.no_promote => Exit::Success,
        [] => run.promote().await?,
        _ => Exit::Conflict,
    };
    session.output.print(&run.report)?;
    if exit == Exit::Conflict && run.report.promotion.is_some() {
        output::note(
            "the mirror keeps copying; remove the blockers, and run the same command again \
             (--keep-local-access accepts users and ACLs that differ from the source's)",
        );
    }
    Ok(exit)
}
