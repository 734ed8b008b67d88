//! `tidemark user can`: check whether a user is authorized for an operation.

use clap::Args;
use serde::Serialize;
use tidemark_protocol::messages::{Operation, ResourceKind};

use super::{Holder, grant::parse_operation};
use crate::{
    exit::{CliError, Exit},
    format::output::{Page, Report, Tone},
    session::Session,
};

/// Check whether the ACLs allow a user an operation on a topic or group
///
/// Exits with 4 if the operation is denied.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark user can shop write invoices
  tidemark user can shop read --group billing")]
pub(crate) struct CanArgs {
    #[command(flatten)]
    holder: Holder,

    /// read, write, create, delete, alter, describe, describe-configs or alter-configs
    #[arg(value_parser = parse_operation)]
    operation: Operation,

    /// Name of the topic
    #[arg(required_unless_present = "group", conflicts_with = "group")]
    topic: Option<String>,

    /// Check a group instead of a topic
    #[arg(long)]
    group: Option<String>,
}

#[derive(Serialize)]
struct Answer {
    user: String,
    operation: &'static str,
    resource: &'static str,
    name: String,
    allowed: bool,
}

impl Report for Answer {
    const SCHEMA: &'static str = "tidemark/user.can/1";

    fn page(&self, page: &mut Page) {
        let Self { user, operation, resource, name, allowed } = self;
        if *allowed {
            page.line(&format!("yes: {user} may {operation} {resource} {name}"), Tone::Good);
            return;
        }
        page.line("no: no ACL allows it, or one denies it", Tone::Bad);
        let command = format!("tidemark user grant {user} --allow '{operation} {resource} {name}'");
        page.line(&format!("to allow it: {command}"), Tone::Plain);
    }

    fn names(&self) -> Vec<String> {
        vec![if self.allowed { "yes" } else { "no" }.to_owned()]
    }
}

pub(super) async fn run(session: &Session, args: CanArgs) -> Result<Exit, CliError> {
    let CanArgs { holder, operation, topic, group } = args;
    let admin = session.admin().await?;
    let user = holder.principal(&admin).await?;
    let (resource, name) = match group {
        Some(group) => (ResourceKind::Group, group),
        None => (ResourceKind::Topic, topic.unwrap_or_default()),
    };
    let allowed = admin.may(&user, vec![(operation, resource, name.clone())]).await?;
    let allowed = allowed == [true];
    let (operation, resource) = (operation.name(), resource.name());
    session.output.print(&Answer { user, operation, resource, name, allowed })?;
    Ok(if allowed { Exit::Success } else { Exit::Conflict })
}
