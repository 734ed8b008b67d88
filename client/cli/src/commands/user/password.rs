//! `tidemark user password`: change a user's password.

use clap::Args;
use tidemark_client::AccessChanges;

use super::{
    no_user,
    secret::{PasswordSource, Secret},
    settings::{NewLogin, Print},
};
use crate::{
    exit::{CliError, Exit},
    session::Session,
};

/// Change a user's password
///
/// Clients that use the old password are disconnected and cannot authenticate again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark user password shop --print java > shop.properties
  tidemark user password anna --password")]
pub(crate) struct PasswordArgs {
    /// Name of the user
    #[arg(value_name = "USER")]
    name: String,

    #[command(flatten)]
    source: PasswordSource,

    #[command(flatten)]
    print: Print,
}

pub(super) async fn run(session: &Session, args: PasswordArgs) -> Result<Exit, CliError> {
    let PasswordArgs { name, source, print } = args;
    let admin = session.admin().await?;
    if admin.describe_access(Some(&name)).await?.users.is_empty() {
        return Err(no_user(&name));
    }
    let secret = Secret::obtain(source)?;
    let set_verifiers = secret.verifiers(&name);
    let login = NewLogin::new(session, &admin, name, secret, &print).await?;
    print.prepare()?;
    let changes = AccessChanges { set_verifiers, ..AccessChanges::default() };
    for outcome in admin.change_access(changes).await? {
        outcome.map_err(|failure| CliError::from_failure(&failure))?;
    }
    login.print(session, &print)?;
    Ok(Exit::Success)
}
