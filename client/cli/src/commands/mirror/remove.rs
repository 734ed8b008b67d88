//! `tidemark mirror resync` and `tidemark mirror delete`, which both delete copies.

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::{MirrorAction, MirrorTopic};

use super::{choose, explain, find, list};
use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Tone},
        quantity,
    },
    session::Session,
};

/// Most topics that get a warning of their own.
const NAMED_MAX: usize = 20;

/// Delete the copies of topics, so that the mirror copies them again
///
/// Use it after a copy has stopped because the source diverged or re-created the topic. Records that
/// only the copy has are lost; `tidemark topic export` saves them. The new copies keep the
/// settings that the mirror does not copy.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark mirror resync kafka orders")]
pub(crate) struct ResyncArgs {
    /// The mirror
    #[arg(value_name = "NAME")]
    name: String,

    /// Its topics; * matches anything
    #[arg(value_name = "TOPIC", required = true)]
    topics: Vec<String>,

    #[command(flatten)]
    consent: Consent,
}

/// Delete a mirror, and its topics that are not promoted
///
/// The source is not changed. To keep the topics, use `tidemark mirror promote` instead. Copied ACLs
/// and quotas stay in effect unless --access is given.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark mirror delete kafka --dry-run")]
pub(crate) struct DeleteArgs {
    /// The mirror
    #[arg(value_name = "NAME")]
    name: String,

    /// Also remove the ACLs and quotas that it has copied, except those that promoted topics may need
    #[arg(long)]
    access: bool,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Removal {
    dry_run: bool,
    mirror: String,
    /// Otherwise it copies the topics again.
    mirror_deleted: bool,
    topics: Vec<String>,
    warnings: Vec<String>,
}

impl Removal {
    fn plan(
        mirror: &str,
        mirror_deleted: bool,
        topics: Vec<MirrorTopic>,
        mut warnings: Vec<String>,
        dry_run: bool,
    ) -> Self {
        for topic in topics.iter().filter(|it| it.may_have_own_records).take(NAMED_MAX) {
            warnings.push(format!(
                "{0} does not follow the source, which may lack its records; `tidemark mirror promote \
                 {mirror} --force --topics {0}` keeps them",
                topic.name
            ));
        }
        let topics = topics.into_iter().map(|topic| topic.name).collect();
        Self { dry_run, mirror: mirror.to_owned(), mirror_deleted, topics, warnings }
    }

    fn question(&self, session: &Session, admin: &Admin) -> Question {
        Question::new(session, admin, format!("Delete {}?", self.subject()))
            .after_all(self.warnings.clone())
    }

    fn subject(&self) -> String {
        let topics = quantity::counted(self.topics.len() as u64, "read-only topic");
        if self.mirror_deleted {
            format!("mirror {} and its {topics}", self.mirror)
        } else {
            format!("{topics}, for mirror {} to copy again", self.mirror)
        }
    }
}

impl Report for Removal {
    const SCHEMA: &'static str = "tidemark/mirror.delete/1";

    fn page(&self, page: &mut Page) {
        if self.dry_run {
            page.line(&format!("would delete {}:", self.subject()), Tone::Plain);
            self.topics.iter().for_each(|topic| page.line(&format!("  {topic}"), Tone::Plain));
        } else {
            page.line(&format!("deleted {}", self.subject()), Tone::Good);
        }
        list(page, "warning", &self.warnings, Tone::Plain);
    }

    fn names(&self) -> Vec<String> {
        self.topics.clone()
    }
}

pub(super) async fn resync(
    session: &Session,
    admin: &Admin,
    args: &ResyncArgs,
) -> Result<Exit, CliError> {
    let topics = choose(find(admin, &args.name).await?, &args.topics)?;
    let plan = Removal::plan(&args.name, false, topics, Vec::new(), args.consent.dry_run);
    if !plan.dry_run {
        args.consent.obtain(&plan.question(session, admin))?;
        // A topic that was promoted while the question was open must stay.
        for topic in choose(find(admin, &args.name).await?, &plan.topics)? {
            admin.delete_topic(&topic.name, None).await?;
        }
    }
    session.output.print(&plan)?;
    Ok(Exit::Success)
}

pub(super) async fn delete(
    session: &Session,
    admin: &Admin,
    args: &DeleteArgs,
) -> Result<Exit, CliError> {
    let mirror = find(admin, &args.name).await?;
    let access = (mirror.copied_acls > 0 || mirror.copied_quotas > 0).then(|| {
        let acls = quantity::counted(mirror.copied_acls.into(), "ACL");
        let quotas = quantity::counted(mirror.copied_quotas.into(), "quota");
        let fate = if args.access {
            "are removed too, except those that promoted topics may need"
        } else {
            "stay in effect; only `delete --access` removes them with it"
        };
        format!("the {acls} and {quotas} that the mirror has copied {fate}")
    });
    let topics = choose(mirror, &[])?;
    let warnings = access.into_iter().collect();
    let mut plan = Removal::plan(&args.name, true, topics, warnings, args.consent.dry_run);
    if !plan.dry_run {
        args.consent.obtain(&plan.question(session, admin))?;
        let action =
            if args.access { MirrorAction::DeleteWithAccess } else { MirrorAction::Delete };
        plan.warnings
            .extend(admin.change_mirror(&args.name, action, &[]).await.map_err(explain)?.warnings);
    }
    session.output.print(&plan)?;
    Ok(Exit::Success)
}
