//! `tidemark user can`: check whether a user is authorized for an operation.

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::{
    ids::{AUDIT_TOPIC, AUDIT_TOPIC_ALIAS},
    messages::{Operation, Pattern, Permission, ResourceKind, Rule},
};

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
    /// The DENY ACLs for this user and operation.
    denied_by: Vec<String>,
}

impl Report for Answer {
    const SCHEMA: &'static str = "tidemark/user.can/1";

    fn page(&self, page: &mut Page) {
        let Self { user, operation, resource, name, allowed, denied_by } = self;
        if *allowed {
            page.line(&format!("yes: {user} may {operation} {resource} {name}"), Tone::Good);
            return;
        }
        if !denied_by.is_empty() {
            page.line("no: a DENY ACL overrides every grant", Tone::Bad);
            for rule in denied_by {
                page.line(&format!("  {rule}"), Tone::Plain);
            }
            let cure =
                "to allow it: remove that ACL, as with `kafka-acls.sh --remove --deny-principal`";
            return page.line(cure, Tone::Plain);
        }
        page.line("no: no ACL allows it", Tone::Bad);
        let name =
            if *resource == "topic" && name == AUDIT_TOPIC_ALIAS { AUDIT_TOPIC } else { name };
        let command = format!("tidemark user grant {user} --allow '{operation} {resource} {name}'");
        page.line(&format!("to allow it: {command}"), Tone::Plain);
    }

    fn names(&self) -> Vec<String> {
        vec![if self.allowed { "yes" } else { "no" }.to_owned()]
    }
}

/// Describes the DENY ACLs for the user, or for all users, that name the operation and the resource.
async fn denials(
    admin: &Admin,
    user: &str,
    operation: Operation,
    resource: ResourceKind,
    name: &str,
) -> Result<Vec<String>, CliError> {
    let applies = |rule: &&Rule| {
        let names_it = match rule.pattern {
            Pattern::Literal => rule.name == name || rule.name == "*",
            Pattern::Prefixed => name.starts_with(&rule.name),
        };
        rule.permission == Permission::Deny
            && rule.resource == resource
            && [operation, Operation::All].contains(&rule.operation)
            && names_it
    };
    let describe = |rule: &Rule| {
        let Rule { user, name, host, .. } = rule;
        let star = if rule.pattern == Pattern::Prefixed { "*" } else { "" };
        format!(
            "deny {user} {} {} {name}{star} from host {host}",
            rule.operation.name(),
            resource.name()
        )
    };
    let mut denials = Vec::new();
    for principal in [user, "*"] {
        let rules = admin.describe_access(Some(principal)).await?.rules;
        denials.extend(rules.iter().filter(applies).map(describe));
    }
    denials.sort();
    denials.dedup();
    Ok(denials)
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
    let denied_by = if allowed {
        Vec::new()
    } else {
        denials(&admin, &user, operation, resource, &name).await?
    };
    let (operation, resource) = (operation.name(), resource.name());
    session.output.print(&Answer { user, operation, resource, name, allowed, denied_by })?;
    Ok(if allowed { Exit::Success } else { Exit::Conflict })
}
