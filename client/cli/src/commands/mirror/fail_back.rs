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
use tidemark_protocol::messages::{
    MirrorAction, MirrorStatus, MirrorTopic, MirrorWaiver, OlderRecords, PromotionOptions,
};

use self::replace::Replaced;
use super::{
    explain, find, list, look_up,
    older::{self, Saved},
    promote::{AccessChoices, Promotion, promote},
    start::Mirror,
    verdict::Verdict,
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
/// get what they lack, and are promoted once the applications have stopped at the source. They take
/// the source's settings, including its retention, and keep those that a mirror does not copy. ACLs, quotas and users are copied if the standby's mirror copied them.
///
/// A topic with records that the source never got has diverged. With --export-dir, those records are
/// saved there, and the topic is copied again as by `tidemark mirror resync`. Of a compacted topic, or a
/// partition whose diverged part has transactions, all records are saved, so check before you replay them.
///
/// --export-dir also saves the older records that the settings here keep, and that the source has deleted
/// or its settings would.
///
/// It exits with 4 if a step is blocked. Run the same command to resume. --dry-run lists what would be
/// deleted, and the settings that would change.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark mirror failback west --dry-run
  tidemark mirror failback west --export-dir lost --no-promote
  tidemark mirror failback west --restore-writes shop")]
pub(crate) struct FailBackArgs {
    #[command(flatten)]
    mirror: Mirror,

    /// Save the records that only this cluster has in this directory, and then delete them here
    #[arg(long, value_name = "DIR")]
    export_dir: Option<PathBuf>,

    /// Stop once the copy has caught up, and leave this cluster a standby
    #[arg(long)]
    no_promote: bool,

    #[command(flatten)]
    access: AccessChoices,

    #[command(flatten)]
    consent: Consent,
}

impl FailBackArgs {
    fn waivers(&self) -> Vec<MirrorWaiver> {
        // Dropped options are among the warnings to which the operator consents.
        let mut waivers = [self.mirror.waivers(), self.access.waivers()].concat();
        waivers.push(MirrorWaiver::DroppedOptions);
        if self.export_dir.is_some() {
            waivers.extend([MirrorWaiver::OlderRecords, MirrorWaiver::DivergedRecords]);
        }
        waivers
    }

    fn promotion(&self) -> PromotionOptions {
        let mut options = self.access.options();
        // A broker of 0.5.0 knows no waivers, and compares access only with this.
        options.is_fail_back = !self.access.waivers().contains(&MirrorWaiver::LocalAccess);
        options
    }
}

#[derive(Default, Serialize)]
struct FailBack {
    mirror: String,
    dry_run: bool,
    topics: Vec<String>,
    /// The topics that are known to have diverged, and are not replaced yet.
    diverged: Vec<String>,
    replaced: Vec<Replaced>,
    /// The files with older records.
    saved: Vec<Saved>,
    #[serde(flatten)]
    verdict: Verdict,
    /// Whether an earlier run has done everything.
    already_complete: bool,
    /// `None` if none was tried.
    promotion: Option<Promotion>,
}

impl Report for FailBack {
    const SCHEMA: &'static str = "tidemark/mirror.failback/1";

    fn page(&self, page: &mut Page) {
        if let Some(promotion) = &self.promotion {
            return promotion.page(page);
        }
        list(page, "diverged", &self.diverged, Tone::Plain);
        self.verdict.page(page);
        let topics = quantity::counted(self.topics.len() as u64, "topic");
        if self.verdict.is_blocked() {
            page.line("nothing was promoted", Tone::Bad);
        } else if self.already_complete {
            let text = "nothing is left to do: the topics were last promoted here, and the source has \
                        got no records since";
            page.line(text, Tone::Good);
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

struct Run<'a> {
    session: &'a Session,
    admin: &'a Admin,
    args: &'a FailBackArgs,
    report: FailBack,
}

impl Run<'_> {
    /// Has the brokers judge the fail-back, and unless `dry_run` adopt the topics.
    async fn ask(&mut self, dry_run: bool) -> Result<Vec<OlderRecords>, CliError> {
        let args = self.args;
        let report = &mut self.report;
        // A blocker of the promotion need not keep the copy from catching up meanwhile.
        let promotion = (report.dry_run && !args.no_promote).then(|| args.promotion());
        let action = MirrorAction::FailBack { config: args.mirror.config(), dry_run, promotion };
        let waivers = args.waivers();
        let mut response =
            self.admin.change_mirror(&report.mirror, action, &waivers).await.map_err(explain)?;
        report.topics = response.topics.iter().map(|it| it.name.clone()).collect();
        report.diverged = stopped(&response.topics);
        report.verdict = Verdict::take_from(&mut response);
        report.already_complete = response.is_complete && !args.no_promote;
        if response.is_complete && args.no_promote {
            report.verdict.blockers.push(
                "the topics were last promoted here, so this cluster is the one in use; to make the other \
                 one its standby, run `tidemark mirror failback --no-promote` there"
                    .to_owned(),
            );
        }
        Ok(response.older_records)
    }

    fn goes_on(&self) -> bool {
        let FailBack { dry_run, verdict, already_complete, .. } = &self.report;
        !(*dry_run || verdict.is_blocked() || *already_complete)
    }

    /// Starts the mirror with the operator's consent, unless something blocks that.
    async fn adopt(&mut self) -> Result<(), CliError> {
        let older = self.ask(true).await?;
        if !self.goes_on() {
            return Ok(());
        }
        self.report.verdict.warning_lines().for_each(output::note);
        let topics = quantity::counted(self.report.topics.len() as u64, "topic");
        let text = format!("Make {topics} read-only copies of the source's?");
        self.args.consent.obtain(&Question::new(self.session, self.admin, text))?;
        self.save_older(older).await?;
        self.ask(false).await.map(drop)
    }

    async fn save_older(&mut self, mut older: Vec<OlderRecords>) -> Result<(), CliError> {
        let Some(dir) = &self.args.export_dir else { return Ok(()) };
        older.retain(|it| !self.report.saved.iter().any(|saved| saved.topic == it.topic));
        self.report.saved.extend(older::save(self.session, self.admin, &older, dir).await?);
        Ok(())
    }

    /// Ends the run, with the mirror's problems as the reasons.
    fn give_up(&mut self, status: MirrorStatus, why: &str) {
        self.report.verdict.blockers = status.problems;
        self.report.verdict.blockers.push(format!("{why}; see `tidemark mirror status`"));
    }

    /// Waits until every topic follows the source closely, and replaces those that have diverged.
    async fn catch_up(&mut self) -> Result<(), CliError> {
        let waiting = progress::Status::new();
        let mut progressed_at = Instant::now();
        let mut best = (usize::MAX, u64::MAX);
        let mut all_listed_at = Instant::now();
        loop {
            let status = find(self.admin, &self.report.mirror).await?;
            self.report.diverged = stopped(&status.topics);
            if !self.report.diverged.is_empty() {
                if !self.replace_diverged(status).await? {
                    return Ok(());
                }
                (best, progressed_at) = ((usize::MAX, u64::MAX), Instant::now());
                all_listed_at = Instant::now();
                continue;
            }
            let listed: BTreeSet<_> = status.topics.iter().map(|it| &it.name).collect();
            let absent = self
                .report
                .replaced
                .iter()
                .filter(|replaced| !listed.contains(&replaced.topic))
                .count();
            if absent > 0 {
                all_listed_at = Instant::now();
            }
            // The lag in time of a new copy counts from its creation, so at first it shows nothing.
            let is_new = all_listed_at.elapsed() <= 2 * Duration::from_millis(CAUGHT_UP_MS);
            let is_behind = |topic: &&MirrorTopic| {
                topic.may_have_own_records
                    || topic.lag_ms > CAUGHT_UP_MS
                    || (is_new && topic.lag_records != Some(0))
            };
            let behind = status.topics.iter().filter(is_behind).count() + absent;
            if behind == 0 {
                return Ok(());
            }
            let lag = status
                .topics
                .iter()
                .filter_map(|topic| topic.lag_records)
                .fold(0, u64::saturating_add);
            if behind < best.0 || lag < best.1 {
                progressed_at = Instant::now();
            }
            best = (behind.min(best.0), lag);
            if progressed_at.elapsed() > self.session.timeout.unwrap_or(STALL_TIMEOUT) {
                self.give_up(status, "the copy makes no progress");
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
        let waiting = progress::Status::new();
        let began = Instant::now();
        loop {
            let waited = began.elapsed();
            let status = find(self.admin, &self.report.mirror).await?;
            if status.offsets_age_ms.is_some_and(|ms| Duration::from_millis(ms) < waited) {
                return Ok(());
            }
            if waited > self.session.timeout.unwrap_or(GROUPS_TIMEOUT) {
                self.give_up(status, "the groups' offsets are not copied yet");
                return Ok(());
            }
            waiting.show("copying the groups' offsets".to_owned());
            tokio::time::sleep(STATUS_PAUSE).await;
        }
    }

    /// Returns whether it has replaced them all. Otherwise the report has a blocker.
    async fn replace_diverged(&mut self, status: MirrorStatus) -> Result<bool, CliError> {
        if self.report.replaced.iter().any(|it| self.report.diverged.contains(&it.topic)) {
            self.give_up(status, "a new copy has stopped again");
            return Ok(false);
        }
        // The brokers judge each topic that has stopped, and the first check may not have foreseen these.
        let older = self.ask(true).await?;
        self.report.diverged = stopped(&status.topics);
        if self.report.verdict.is_blocked() {
            return Ok(false);
        }
        let Some(dir) = &self.args.export_dir else {
            self.give_up(status, "copies have stopped, and are replaced only with --export-dir");
            return Ok(false);
        };
        self.save_older(older).await?;
        let report = &mut self.report;
        let text =
            format!("Export what only {} has, and copy that again?", report.diverged.join(", "));
        self.args.consent.obtain(&Question::new(self.session, self.admin, text))?;
        let client = self.session.client().await?;
        for topic in std::mem::take(&mut report.diverged) {
            let replaced =
                replace::replace(&client, self.admin, &report.mirror, &topic, dir).await?;
            // Report the replacement at once, because a later step may fail.
            output::note(&replaced);
            report.replaced.push(replaced);
        }
        Ok(true)
    }
}

pub(super) async fn run(
    session: &Session,
    admin: &Admin,
    args: &FailBackArgs,
) -> Result<Exit, CliError> {
    let mirror = args.mirror.name.clone();
    let dry_run = args.consent.dry_run;
    let known = look_up(admin, &mirror).await?;
    let mut run =
        Run { session, admin, args, report: FailBack { mirror, dry_run, ..FailBack::default() } };
    // Once the promotion of all topics has begun, it can only be completed.
    let is_promoting = |mirror: &MirrorStatus| {
        !mirror.topics.is_empty() && mirror.topics.iter().all(|topic| topic.is_promoting)
    };
    if dry_run || !known.as_ref().is_some_and(is_promoting) {
        run.adopt().await?;
        if run.goes_on() {
            run.catch_up().await?;
        }
        // A promotion copies them itself.
        if run.goes_on() && args.no_promote {
            run.await_groups().await?;
        }
    }
    let mut exit = if run.report.verdict.is_blocked() { Exit::Conflict } else { Exit::Success };
    if run.goes_on() && !args.no_promote {
        let mirror = find(admin, &args.mirror.name).await?;
        let promotion = promote(session, admin, mirror, &args.promotion(), &args.waivers()).await?;
        exit = promotion.exit();
        run.report.promotion = Some(promotion);
    }
    session.output.print(&run.report)?;
    if exit == Exit::Conflict && run.report.promotion.is_some() {
        output::note("the mirror keeps copying; remove the blockers, and run the command again");
    }
    Ok(exit)
}
