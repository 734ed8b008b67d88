//! `tidemark user list`: list all users and their authentication methods.

use clap::Args;
use serde::Serialize;

use crate::{
    exit::{CliError, Exit},
    format::output::{Page, Report, Rows, Tone},
    session::Session,
};

/// List users, with their SASL mechanisms and number of ACLs
#[derive(Debug, Args)]
#[command(
    visible_alias = "ls",
    after_help = "\
Examples:
  tidemark user list
  tidemark user list -o json"
)]
pub(crate) struct ListArgs {}

#[derive(Serialize)]
struct Listed {
    /// Whether the cluster refuses what no rule allows.
    enforced: bool,
    users: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    name: String,
    /// How it can log in.
    mechanisms: Vec<&'static str>,
    /// Rules that name it.
    rules: usize,
}

impl Report for Listed {
    const SCHEMA: &'static str = "tidemark/user.list/1";

    fn page(&self, page: &mut Page) {
        if self.users.is_empty() {
            page.line("no users; `tidemark user create NAME` creates one", Tone::Plain);
            return;
        }
        let mut rows = Rows::new(&["NAME", "MECHANISMS", "RULES"]);
        for user in &self.users {
            let mechanisms = user.mechanisms.join(", ");
            rows.push(vec![user.name.clone(), mechanisms, user.rules.to_string()]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.users.iter().map(|user| user.name.clone()).collect()
    }
}

pub(super) async fn run(session: &Session, _args: &ListArgs) -> Result<Exit, CliError> {
    let access = session.admin().await?.describe_access(None).await?;
    let users = access.users.into_iter().map(|user| Row {
        mechanisms: user.verifiers.iter().map(|(mechanism, _)| mechanism.name()).collect(),
        rules: access.rules.iter().filter(|rule| rule.user == user.name).count(),
        name: user.name,
    });
    session.output.print(&Listed { enforced: access.enforced, users: users.collect() })?;
    Ok(Exit::Success)
}
