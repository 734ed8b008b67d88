//! `tidemark mirror promote`: make the copies writable.

use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::{
    messages::{
        ChangeMirrorResponse, MirrorAction, MirrorStatus, MirrorTopic, MirrorWaiver, Permission,
        PromotionOptions, RestoredWrites, Rule,
    },
    wildcard,
};

use super::{
    IdOverlap, RETRY_PAUSE, choose, explain, find, look_up, may_pass,
    status::{Topic, lags},
    verdict::Verdict,
};
use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Tone},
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
/// promotes nothing, and exits with 4. It does that at once if a blocker needs your action. It exits with 7
/// if the source got records meanwhile.
///
/// Promoting all topics also ends the mirror. --dry-run makes the same checks once, changes nothing, and exits with 4 if
/// something blocks the promotion now.
///
/// With `start --access`, the mirror copies the ACLs that fence the source, and cannot tell them from
/// revocations. If the source has restricted writes in the last 24 hours, a planned promotion needs
/// --restore-writes or --restore-no-writes. Only named users get their writes back, also with --force.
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

    #[command(flatten)]
    access: AccessChoices,

    #[command(flatten)]
    overlap: IdOverlap,

    #[command(flatten)]
    consent: Consent,
}

/// What a promotion does about access that differs from the source's.
#[derive(Debug, Args)]
pub(super) struct AccessChoices {
    /// Revert the source's recent restrictions of writes for these users; * is `User:*`
    #[arg(long, value_name = "USER")]
    restore_writes: Vec<String>,

    /// Revert none of them
    #[arg(long, conflicts_with = "restore_writes")]
    restore_no_writes: bool,

    /// After an adoption, promote although this cluster has users, passwords or ACLs that the source lacks,
    /// and may have revoked
    #[arg(long)]
    keep_local_access: bool,
}

impl AccessChoices {
    pub(super) fn options(&self) -> PromotionOptions {
        let mut options = PromotionOptions::default();
        if self.restore_no_writes || !self.restore_writes.is_empty() {
            // They may be spelled as in Kafka's ACLs.
            let bare = |user: &String| user.strip_prefix("User:").unwrap_or(user).to_owned();
            options.restored_writes =
                RestoredWrites::Users(self.restore_writes.iter().map(bare).collect());
        }
        options
    }

    pub(super) fn waivers(&self) -> Vec<MirrorWaiver> {
        self.keep_local_access.then_some(MirrorWaiver::LocalAccess).into_iter().collect()
    }
}

#[derive(Serialize)]
pub(super) struct Promotion {
    mirror: String,
    promoted: bool,
    forced: bool,
    /// Their lag is what was not copied. After a forced promotion, the source may have had more.
    topics: Vec<Topic>,
    groups: u32,
    #[serde(flatten)]
    verdict: Verdict,
    restored_acls: Vec<String>,
}

impl Promotion {
    fn new(mirror: &str, forced: bool, mut response: ChangeMirrorResponse) -> Self {
        let verdict = Verdict::take_from(&mut response);
        let ChangeMirrorResponse { topics, groups, restored_acls, .. } = response;
        Self {
            mirror: mirror.to_owned(),
            promoted: false,
            forced,
            topics: topics.into_iter().map(Topic::from).collect(),
            groups,
            verdict,
            restored_acls: restored_acls.iter().map(describe_restored).collect(),
        }
    }

    /// Before the broker has said more.
    fn of(mirror: &str, forced: bool, topics: Vec<MirrorTopic>) -> Self {
        let mut response = ChangeMirrorResponse::default();
        response.topics = topics;
        Self::new(mirror, forced, response)
    }

    /// Takes the outcome of [`attempt`].
    fn conclude(mut self, response: Option<ChangeMirrorResponse>) -> Self {
        match response {
            Some(response) => self = Self::new(&self.mirror, self.forced, response),
            None if self.forced => {}
            None => self.topics.iter_mut().for_each(|topic| topic.lag_records = None),
        }
        self.promoted = !self.verdict.is_blocked();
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
        self.verdict.page(page);
        if self.verdict.is_blocked() {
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
    let operation = rule.operation.name();
    let resource = rule.resource.name();
    format!("{verb} {:?} {operation} {resource} {:?}", rule.user, rule.name.clone() + star)
}

/// What became of a promotion whose response is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Unknown,
    /// The brokers complete it by themselves.
    Begun,
    Complete,
}

impl Stage {
    /// `mirror` is `None` if it has ended.
    fn of(mirror: Option<&MirrorStatus>, patterns: &[String]) -> Self {
        let Some(mirror) = mirror else { return Self::Complete };
        let is_chosen = |topic: &&MirrorTopic| {
            patterns.is_empty()
                || patterns.iter().any(|pattern| wildcard::matches(pattern, &topic.name))
        };
        let left: Vec<_> = mirror.topics.iter().filter(is_chosen).collect();
        if left.iter().any(|it| it.is_promoting) {
            Self::Begun
        } else if left.is_empty() && !patterns.is_empty() && mirror.unlisted_topics == 0 {
            Self::Complete
        } else {
            Self::Unknown
        }
    }
}

/// Repeats the request until nothing blocks it, a blocker needs the operator, or time is up. `None`: the topics were promoted, but
/// the response was lost.
async fn attempt(
    session: &Session,
    admin: &Admin,
    name: &str,
    options: &PromotionOptions,
    waivers: &[MirrorWaiver],
) -> Result<Option<ChangeMirrorResponse>, CliError> {
    let deadline = Instant::now() + session.timeout.unwrap_or(DRAIN_TIME);
    let waiting = progress::Status::new();
    let mut is_unsure = false;
    let stage = async || match look_up(admin, name).await {
        Ok(mirror) => Stage::of(mirror.as_ref(), &options.topics),
        Err(_) => Stage::Unknown,
    };
    loop {
        match admin.change_mirror(name, MirrorAction::PromoteWith(options.clone()), waivers).await {
            Ok(response) if response.needs_operator => return Ok(Some(response)),
            Ok(response) => match response.blockers.first() {
                Some(blocker) if Instant::now() < deadline => waiting.show(blocker.clone()),
                _ => return Ok(Some(response)),
            },
            Err(error) => {
                is_unsure |= may_pass(&error);
                match if is_unsure { stage().await } else { Stage::Unknown } {
                    Stage::Complete => return Ok(None),
                    _ if may_pass(&error) && Instant::now() < deadline => {
                        waiting.show(error.to_string());
                    }
                    Stage::Begun => return Err(unfinished()),
                    Stage::Unknown => return Err(explain(error)),
                }
            }
        }
        // Polls, because no event tells when the source is quiet.
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn unfinished() -> CliError {
    let message =
        "the promotion has begun, and completes by itself once all its partitions can commit";
    CliError::new(Exit::Timeout, message)
        .with_hint("see `tidemark cluster health`, and run the command again to wait for the end")
}

/// Has the broker make the checks of a promotion.
async fn preview(
    admin: &Admin,
    name: &str,
    options: &PromotionOptions,
    waivers: &[MirrorWaiver],
) -> Result<Promotion, CliError> {
    let mut options = options.clone();
    options.dry_run = true;
    let deadline = Instant::now() + PREVIEW_TIME;
    loop {
        match admin.change_mirror(name, MirrorAction::PromoteWith(options.clone()), waivers).await {
            Ok(response) => return Ok(Promotion::new(name, options.force, response)),
            Err(error) if may_pass(&error) && Instant::now() < deadline => {}
            Err(error) => return Err(explain(error)),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The promotion of both `promote` and `failback`.
pub(super) async fn promote(
    session: &Session,
    admin: &Admin,
    mirror: MirrorStatus,
    options: &PromotionOptions,
    waivers: &[MirrorWaiver],
) -> Result<Promotion, CliError> {
    let name = mirror.name.clone();
    let report = Promotion::of(&name, options.force, choose(mirror, &options.topics)?);
    Ok(report.conclude(attempt(session, admin, &name, options, waivers).await?))
}

pub(super) async fn run(
    session: &Session,
    admin: &Admin,
    args: &PromoteArgs,
) -> Result<Exit, CliError> {
    let name = &args.name;
    let mirror = find(admin, &args.name).await?;
    choose(mirror.clone(), &args.topics)?;
    let mut options = args.access.options();
    let mut waivers = args.access.waivers();
    waivers.extend(args.overlap.waiver());
    (options.topics, options.force) = (args.topics.clone(), args.force);
    if args.force {
        // Nothing may block a forced promotion, so naming no user counts as a choice.
        options.restored_writes = RestoredWrites::Users(options.restored_writes.users().to_vec());
    }
    if args.consent.dry_run {
        let report = preview(admin, name, &options, &waivers).await?;
        session.output.print(&report)?;
        return Ok(if report.verdict.is_blocked() { Exit::Conflict } else { Exit::Success });
    }
    if args.force && !args.consent.yes {
        let report = preview(admin, name, &options, &waivers).await?;
        let details = report.verdict.warning_lines().chain(report.losses());
        let question = Question::new(session, admin, "Promote without the source?");
        args.consent.obtain(&question.after_all(details))?;
    }
    let report = promote(session, admin, mirror, &options, &waivers).await?;
    session.output.print(&report)?;
    Ok(report.exit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_tells_how_far_a_promotion_without_a_response_has_come() {
        let mut mirror = MirrorStatus::default();
        for (name, is_promoting) in [("orders", true), ("logs", false)] {
            let mut topic = MirrorTopic::default();
            (topic.name, topic.is_promoting) = (name.to_owned(), is_promoting);
            mirror.topics.push(topic);
        }
        let stage = |mirror: &MirrorStatus, name: &str| Stage::of(Some(mirror), &[name.to_owned()]);
        assert_eq!(stage(&mirror, "ord*"), Stage::Begun);
        assert_eq!(stage(&mirror, "logs"), Stage::Unknown);
        assert_eq!(stage(&mirror, "promoted"), Stage::Complete);
        mirror.unlisted_topics = 1;
        assert_eq!(stage(&mirror, "promoted"), Stage::Unknown);
        assert_eq!(Stage::of(Some(&MirrorStatus::default()), &[]), Stage::Unknown);
        assert_eq!(Stage::of(None, &[]), Stage::Complete);
    }
}
