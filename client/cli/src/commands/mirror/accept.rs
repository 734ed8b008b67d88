//! `tidemark mirror accept`: forget findings that the operator has seen.

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::MirrorAction;

use super::{explain, list};
use crate::{
    exit::{CliError, Exit},
    format::output::{Page, Report, Tone},
    session::Session,
};

/// Accept a mirror's findings, so that they are no longer reported
///
/// These are offsets that the source deleted before they were copied, partitions that could not be
/// compared, and, without --topics, schemas that cannot be read. No record is changed.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark mirror accept kafka --topics clicks")]
pub(crate) struct AcceptArgs {
    /// The mirror
    #[arg(value_name = "NAME")]
    name: String,

    /// Only the findings about these topics; * matches anything
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    topics: Vec<String>,
}

#[derive(Serialize)]
struct Accepted {
    mirror: String,
    accepted: Vec<String>,
}

impl Report for Accepted {
    const SCHEMA: &'static str = "tidemark/mirror.accept/1";

    fn page(&self, page: &mut Page) {
        list(page, "accepted", &self.accepted, Tone::Plain);
        if self.accepted.is_empty() {
            page.line("there was nothing to accept", Tone::Plain);
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.mirror.clone()]
    }
}

pub(super) async fn run(
    session: &Session,
    admin: &Admin,
    AcceptArgs { name, topics }: AcceptArgs,
) -> Result<Exit, CliError> {
    let response = admin.change_mirror(&name, MirrorAction::Accept { topics }, &[]).await;
    session
        .output
        .print(&Accepted { mirror: name, accepted: response.map_err(explain)?.warnings })?;
    Ok(Exit::Success)
}
