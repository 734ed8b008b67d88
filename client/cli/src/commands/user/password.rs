//! `tidemark user password`: change a user's password.

use std::time::Duration;

use clap::Args;
use tidemark_client::AccessChanges;

use super::{
    no_user,
    secret::{PasswordSource, Secret},
    settings::{NewLogin, Print},
};
use crate::{
    exit::{CliError, Exit},
    format::{output, quantity},
    session::Session,
};

/// Change a user's password
///
/// Clients that use the old password are disconnected and cannot authenticate again. With --keep-old, that
/// happens only after the given time, or at the next change of the password.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark user password shop --print java > shop.properties
  tidemark user password shop --keep-old 1h --save shop
  tidemark user password anna --password")]
pub(crate) struct PasswordArgs {
    /// Name of the user
    #[arg(value_name = "USER")]
    name: String,

    /// Let the present password work for this long too, so that clients can move to the new one
    #[arg(long, value_name = "DURATION", value_parser = quantity::parse_duration)]
    keep_old: Option<Duration>,

    #[command(flatten)]
    source: PasswordSource,

    #[command(flatten)]
    print: Print,
}

pub(super) async fn run(session: &Session, args: PasswordArgs) -> Result<Exit, CliError> {
    let PasswordArgs { name, keep_old, source, print } = args;
    let admin = session.admin().await?;
    let user =
        admin.describe_access(Some(&name)).await?.users.pop().ok_or_else(|| no_user(&name))?;
    let secret = Secret::obtain(source)?;
    let verifiers = match keep_old {
        Some(_) => secret.verifiers_like(&user).ok_or_else(|| {
            CliError::error("a broker of release 0.5.0 cannot keep the old password")
                .with_hint("upgrade all nodes, and run `tidemark cluster upgrade`")
        })?,
        None => secret.verifiers(&name).into_iter().map(|(_, verifier)| verifier).collect(),
    };
    let login = NewLogin::new(session, &admin, name, secret, &print).await?;
    print.prepare()?;
    if let Some(time) = keep_old {
        admin.rotate_password(&user.name, verifiers, time).await?;
        if user.old_password_until_ms.is_some() {
            output::note(
                "note: the password before the present one was still kept, and no longer works",
            );
        }
    } else {
        let set_verifiers =
            verifiers.into_iter().map(|verifier| (user.name.clone(), verifier)).collect();
        for outcome in
            admin.change_access(AccessChanges { set_verifiers, ..AccessChanges::default() }).await?
        {
            outcome.map_err(|failure| CliError::from_failure(&failure))?;
        }
    }
    login.print(session, &print)?;
    Ok(Exit::Success)
}
