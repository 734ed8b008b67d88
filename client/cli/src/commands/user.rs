//! `tidemark user`: create, list, describe and delete users, and change their passwords and ACLs. One file
//! per subcommand.

mod can;
mod create;
mod delete;
mod describe;
mod endpoints;
mod grant;
mod list;
pub(crate) mod overlap;
mod password;
mod rights;
mod save;
mod secret;
mod settings;

use std::path::Path;

use clap::{Args, Subcommand};
use tidemark_client::Admin;
use tidemark_protocol::messages::ANONYMOUS;
use tidemark_tls::{KEY_TYPES, x509};

pub(crate) use self::{
    grant::{Allowed, parse_allowed},
    rights::Rights,
    secret::Secret,
};
use crate::{
    exit::{CliError, Exit},
    format::output,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Create(create::CreateArgs),
    List(list::ListArgs),
    Describe(describe::DescribeArgs),
    Password(password::PasswordArgs),
    Grant(grant::GrantArgs),
    Revoke(grant::RevokeArgs),
    Can(can::CanArgs),
    Delete(delete::DeleteArgs),
}

pub(crate) async fn run(session: &Session, args: UserArgs) -> Result<Exit, CliError> {
    match args.verb {
        Verb::Create(args) => create::run(session, args).await,
        Verb::List(args) => list::run(session, &args).await,
        Verb::Describe(args) => describe::run(session, args).await,
        Verb::Password(args) => password::run(session, args).await,
        Verb::Grant(args) => grant::grant(session, args).await,
        Verb::Revoke(args) => grant::revoke(session, args).await,
        Verb::Can(args) => can::run(session, args).await,
        Verb::Delete(args) => delete::run(session, args).await,
    }
}

/// Who has rights, or is to have them.
#[derive(Debug, Args)]
struct Holder {
    /// User name, or the subject of an mTLS client certificate
    #[arg(value_name = "USER")]
    name: String,

    /// The user authenticates with SASL/OAUTHBEARER tokens, so it need not exist in the cluster
    #[arg(long)]
    token: bool,

    /// USER is the path of an mTLS client certificate, in PEM format
    #[arg(long, conflicts_with = "token")]
    certificate: bool,
}

impl Holder {
    /// Returns the name for ACLs, or fails if no client can have it. A name with `=` or `:` comes from a certificate, and
    /// brokers have no list of those.
    async fn principal(self, admin: &Admin) -> Result<String, CliError> {
        if self.certificate {
            return principal_in(&self.name);
        }
        let is_unlisted = self.token || has_no_password(&self.name) && self.name != "*";
        if is_unlisted || !admin.describe_access(Some(&self.name)).await?.users.is_empty() {
            return Ok(self.name);
        }
        let error = no_user(&self.name);
        if Path::new(&self.name).is_file() {
            return Err(
                error.with_hint("use --certificate to read the name from a certificate file")
            );
        }
        Err(error)
    }
}

/// Whether no user with a password can have this name: that of a certificate, of anonymous clients, or of all users.
pub(crate) fn has_no_password(name: &str) -> bool {
    name.contains(['=', ':']) || [ANONYMOUS, "*"].contains(&name)
}

fn principal_in(path: &str) -> Result<String, CliError> {
    let unusable =
        |why: String| CliError::usage(format!("cannot read a user name from {path}: {why}"));
    let text = tidemark_text::read(path).map_err(|error| unusable(error.to_string()))?.into_bytes();
    let principal = x509::principal_in_pem(&text).map_err(|error| unusable(error.to_string()))?;
    for subject in x509::unsupported_keys(&text) {
        output::note(format_args!(
            "warning: brokers do not support the key of the certificate {subject:?}; supported \
             types: {KEY_TYPES}"
        ));
    }
    Ok(principal)
}

fn no_user(name: &str) -> CliError {
    CliError::new(Exit::NotFound, format!("no user `{name}`"))
        .with_hint("`tidemark user list` shows all users")
}
