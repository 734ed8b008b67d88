//! `tidemark broker remove`: remove a stopped broker from the cluster.

use clap::Args;
use serde::Serialize;
use tidemark_protocol::{BrokerId, messages::BrokerChange};

use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::output::{self, Page, Report, Tone},
    session::Session,
};

/// Remove a stopped, drained broker from the cluster
///
/// This is the last step of decommissioning. It fails while the broker is running or has replicas:
/// drain and stop it first. If the broker is also a controller, remove it from the quorum with
/// `tidemark cluster remove-controller`.
#[derive(Debug, Args)]
#[command(
    visible_alias = "rm",
    after_help = "\
Examples:
  tidemark broker remove 3
  tidemark broker remove 3 --dry-run"
)]
pub(crate) struct RemoveArgs {
    /// Broker ID
    #[arg(value_name = "BROKER")]
    id: BrokerId,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Removed {
    id: BrokerId,
    dry_run: bool,
}

impl Report for Removed {
    const SCHEMA: &'static str = "tidemark/broker.remove/1";

    fn page(&self, page: &mut Page) {
        let done = if self.dry_run { "would be removed" } else { "is removed" };
        page.line(&format!("broker {} {done}", self.id), Tone::Plain);
    }

    fn names(&self) -> Vec<String> {
        vec![self.id.to_string()]
    }
}

pub(super) async fn run(session: &Session, args: RemoveArgs) -> Result<Exit, CliError> {
    let (id, consent) = (args.id, args.consent);
    let admin = session.admin().await?;
    super::find(&admin.metadata(Some(Vec::new())).await?, id)?;
    let refused = |error: CliError| {
        let hint = || {
            format!(
                "move its replicas away with `tidemark broker drain {id}`, stop it, then remove it"
            )
        };
        CliError { hint: error.hint.clone().or_else(|| Some(hint())), ..error }
    };
    let change = BrokerChange::Unregister;
    admin.change_broker(id, change, true).await.map_err(|error| refused(error.into()))?;
    // The remaining brokers may agree on a default that deletes records. Not every user may read them.
    for warning in admin.topic_defaults_warnings().await {
        output::note(format_args!("warning: {warning}"));
    }
    if !consent.dry_run {
        let effect = format!("This removes broker {id} from the cluster.");
        consent.obtain(&Question::new(session, &admin, "Remove?").after(effect))?;
        admin.change_broker(id, change, false).await.map_err(|error| refused(error.into()))?;
    }
    session.output.print(&Removed { id, dry_run: consent.dry_run })?;
    Ok(Exit::Success)
}
