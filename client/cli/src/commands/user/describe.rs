//! `tidemark user describe`: list ACLs and quotas.

use clap::Args;
use serde::Serialize;
use tidemark_protocol::TimestampMs;

use super::{grant, no_user};
use crate::{
    commands::quota::Quotas,
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Rows, Tone},
        quantity,
    },
    session::Session,
};

/// List the ACLs and quotas of one user, or of all
///
/// A user also has the ACLs of `*`, which are listed with its own. `tidemark user can` checks a single
/// permission.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark user describe
  tidemark user describe shop -o json")]
pub(crate) struct DescribeArgs {
    /// User name, or the subject of an mTLS client certificate [default: all]
    #[arg(value_name = "USER")]
    name: Option<String>,
}

#[derive(Serialize)]
struct Described {
    /// Whether the cluster refuses what no ACL allows.
    enforced: bool,
    /// Those with a password.
    users: Vec<User>,
    acls: Vec<Acl>,
    #[serde(flatten)]
    quotas: Quotas,
}

#[derive(Serialize)]
struct User {
    name: String,
    old_password_until_ms: Option<TimestampMs>,
}

#[derive(Serialize)]
struct Acl {
    user: String,
    #[serde(flatten)]
    rule: grant::Row,
}

impl Report for Described {
    const SCHEMA: &'static str = "tidemark/user.describe/1";

    fn rows_field(&self) -> Option<&'static str> {
        Some("acls")
    }

    fn page(&self, page: &mut Page) {
        if self.acls.is_empty() {
            page.line("no ACLs", Tone::Plain);
        } else {
            let mut rows = Rows::new(&[&["USER"], &grant::Row::HEADINGS[..]].concat());
            self.acls
                .iter()
                .for_each(|acl| rows.push([vec![acl.user.clone()], acl.rule.cells()].concat()));
            page.table(&rows);
        }
        if !self.enforced {
            page.line("ACLs are not enforced; see `tidemark cluster enforce-access`", Tone::Bad);
        }
        for user in &self.users {
            if let Some(until) = user.old_password_until_ms.map(quantity::timestamp) {
                page.line(
                    &format!("the old password of {} works until {until}", user.name),
                    Tone::Plain,
                );
            }
        }
        if !self.quotas.is_empty() {
            page.title("Quotas");
            self.quotas.page(page);
        }
    }

    fn names(&self) -> Vec<String> {
        self.acls.iter().map(|acl| format!("{} {}", acl.user, acl.rule.cells().join(" "))).collect()
    }
}

pub(super) async fn run(session: &Session, args: DescribeArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let mut access = admin.describe_access(args.name.as_deref()).await?;
    access.rules.sort_by(|one, other| one.user.cmp(&other.user));
    if let Some(name) = args.name.filter(|name| name != "*") {
        if access.users.is_empty() && access.rules.is_empty() && access.quotas.is_empty() {
            return Err(no_user(&name));
        }
        access.rules.extend(admin.describe_access(Some("*")).await?.rules);
    }
    let users = access.users.into_iter();
    session.output.print(&Described {
        enforced: access.enforced,
        users: users
            .map(|user| User { name: user.name, old_password_until_ms: user.old_password_until_ms })
            .collect(),
        acls: access
            .rules
            .into_iter()
            .map(|rule| Acl { user: rule.user.clone(), rule: rule.into() })
            .collect(),
        quotas: Quotas::new(access.quotas),
    })?;
    Ok(Exit::Success)
}
