//! `tidemark user delete`: delete a user and its ACLs.

use clap::Args;
use serde::Serialize;
use tidemark_client::AccessChanges;

use super::no_user;
use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::output::{Page, Report, Tone},
    session::Session,
};

/// Delete a user and its ACLs
///
/// Also deletes the ACLs of a user that has no password here, as after a restore.
#[derive(Debug, Args)]
#[command(
    visible_alias = "rm",
    after_help = "\
Examples:
  tidemark user delete shop
  tidemark user delete shop --yes"
)]
pub(crate) struct DeleteArgs {
    /// Name of the user
    #[arg(value_name = "USER")]
    name: String,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Deleted {
    name: String,
    dry_run: bool,
}

impl Report for Deleted {
    const SCHEMA: &'static str = "tidemark/user.delete/1";

    fn page(&self, page: &mut Page) {
        let done = if self.dry_run { "would be deleted" } else { "is deleted" };
        page.line(&format!("user {} {done}", self.name), Tone::Plain);
    }

    fn names(&self) -> Vec<String> {
        vec![self.name.clone()]
    }
}

pub(super) async fn run(session: &Session, args: DeleteArgs) -> Result<Exit, CliError> {
    let DeleteArgs { name, consent } = args;
    let admin = session.admin().await?;
    let access = admin.describe_access(Some(&name)).await?;
    if access.users.is_empty() && access.rules.iter().all(|rule| rule.user != name) {
        return Err(no_user(&name));
    }
    if !consent.dry_run {
        let text = if access.users.is_empty() {
            format!("Delete the ACLs of user {name}, which has no password?")
        } else {
            format!("Delete user {name}? Its clients will no longer be able to authenticate.")
        };
        consent.obtain(&Question::new(session, &admin, text))?;
        let remove_users = vec![name.clone()];
        let changes = AccessChanges { remove_users, ..AccessChanges::default() };
        for outcome in admin.change_access(changes).await? {
            outcome.map_err(|failure| CliError::from_failure(&failure))?;
        }
    }
    session.output.print(&Deleted { name, dry_run: consent.dry_run })?;
    Ok(Exit::Success)
}
