//! `tidemark user create`: create a user with its ACLs, and generate its client configuration.

use clap::Args;
use tidemark_client::AccessChanges;

use super::{
    overlap,
    rights::Rights,
    secret::{PasswordSource, Secret},
    settings::{NewLogin, Print},
};
use crate::{
    exit::{CliError, Exit},
    session::Session,
};

/// Create a SASL/SCRAM user and print its client configuration
///
/// Unless you supply a password, one is generated and shown only once. Brokers store only the SCRAM
/// verifier. When ACLs are enforced, a user without ACLs can authenticate but do nothing else.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark user create shop --produce 'orders*' --consume prices --print java > shop.properties
  tidemark user create audit --consume '*' --save audit
  tidemark user create anna --admin --password")]
pub(crate) struct CreateArgs {
    /// Name of the user: letters, digits and any of . _ - @ / + $ # % ~
    #[arg(value_name = "USER")]
    name: String,

    #[command(flatten)]
    rights: Rights,

    #[command(flatten)]
    source: PasswordSource,

    #[command(flatten)]
    print: Print,
}

pub(super) async fn run(session: &Session, args: CreateArgs) -> Result<Exit, CliError> {
    let CreateArgs { name, rights, source, print } = args;
    let admin = session.admin().await?;
    if !admin.describe_access(Some(&name)).await?.users.is_empty() {
        let message = format!("user `{name}` already exists");
        let hint = format!("`tidemark user password {name}` sets a new password");
        return Err(CliError::new(Exit::Conflict, message).with_hint(hint));
    }
    overlap::refuse(&admin, &rights.named(&name), &rights.own(&name)).await?;
    let secret = Secret::obtain(source)?;
    let changes = AccessChanges {
        set_verifiers: secret.verifiers(&name),
        add_rules: rights.rules(&name),
        ..AccessChanges::default()
    };
    let login = NewLogin::new(session, &admin, name, secret, &print).await?;
    print.prepare()?;
    for outcome in admin.change_access(changes).await? {
        outcome.map_err(|failure| CliError::from_failure(&failure))?;
    }
    login.print(session, &print)?;
    Ok(Exit::Success)
}
