//! Reads the registry that `schema import` takes over, with credentials from the environment.

use std::path::Path;

use tidemark_formats::confluent::{Remote, RemoteError, basic_authorization};
use tidemark_tls::{client_config, system_client_config};
use url::Url;

use super::snapshot::Snapshot;
use crate::{exit::CliError, format::progress::Status};

const USER_INFO_VARIABLE: &str = "SCHEMA_REGISTRY_USER_INFO";
const TOKEN_VARIABLE: &str = "SCHEMA_REGISTRY_TOKEN";

pub(super) async fn read(url: &str, ca: Option<&Path>) -> Result<Snapshot, CliError> {
    let base =
        Url::parse(url).map_err(|error| CliError::usage(format!("the URL is invalid: {error}")))?;
    if !base.username().is_empty() || base.password().is_some() {
        return Err(CliError::usage("other users of this machine can see credentials in a URL")
            .with_hint(format!("set {USER_INFO_VARIABLE} to USER:PASSWORD instead")));
    }
    let trusted = ca.map(tidemark_text::read).transpose().map_err(|error| error.to_string());
    let tls = trusted.and_then(|trusted| {
        trusted
            .map_or_else(system_client_config, |it| client_config(it.as_bytes()))
            .map_err(|error| error.to_string())
    });
    let tls = tls.map_err(|why| CliError::error(format!("cannot use --source-ca: {why}")))?;
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let authorization = variable(TOKEN_VARIABLE).map(|token| format!("Bearer {token}"));
    let authorization =
        authorization.or_else(|| variable(USER_INFO_VARIABLE).map(|it| basic_authorization(&it)));
    let remote = Remote::new(base, tls, authorization.as_deref(), u64::MAX).map_err(explain)?;
    let status = Status::new();
    let show = |done, all| status.show(format!("reading subjects: {done} of {all}"));
    let (contents, mut snapshot) = (remote.read(show).await.map_err(explain)?, Snapshot::new());
    (snapshot.max_ids, snapshot.settings) = (contents.max_ids, contents.settings);
    (snapshot.versions, snapshot.empty_subjects) = (contents.versions, contents.empty_subjects);
    snapshot.cluster_id = remote.cluster_id().await;
    Ok(snapshot)
}

fn explain(error: RemoteError) -> CliError {
    match error {
        RemoteError::Unauthorized(why) => CliError::error(why).with_hint(format!(
            "set {USER_INFO_VARIABLE} to USER:PASSWORD, or {TOKEN_VARIABLE} to a bearer token"
        )),
        RemoteError::Changed(why) => CliError::error(why)
            .with_hint("run the command again, preferably while the source is read-only"),
        RemoteError::Other(why) => CliError::error(why),
    }
}
