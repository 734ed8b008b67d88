//! Reads another schema registry through Confluent's API, without changing it.

use std::{collections::BTreeSet, path::Path, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use reqwest::{StatusCode, header::ACCEPT, redirect::Policy};
use serde::de::DeserializeOwned;
use tidemark_formats::confluent::{ACCEPTS_UNKNOWN_HEADER, CONTENT_TYPE, ConfigBody, SchemaBody};
use tidemark_protocol::subject::context_of;
use tidemark_tls::{client_config, system_client_config};
use url::Url;

use super::snapshot::Snapshot;
use crate::{exit::CliError, format::progress::Status};

pub(super) const USER_INFO_VARIABLE: &str = "SCHEMA_REGISTRY_USER_INFO";
pub(super) const TOKEN_VARIABLE: &str = "SCHEMA_REGISTRY_TOKEN";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 64 << 20;
const SUBJECTS_IN_FLIGHT: usize = 8;
const PAGE_SUBJECTS: usize = 5_000;
/// Attempts of a request that is throttled or fails on the server. The pause doubles each time.
const ATTEMPTS: u32 = 6;
const FIRST_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Remote {
    client: reqwest::Client,
    /// Without credentials.
    base: Url,
    user_info: Option<String>,
    token: Option<String>,
}

impl Remote {
    pub(super) fn new(url: &str, ca: Option<&Path>) -> Result<Self, CliError> {
        let base = Url::parse(url)
            .map_err(|error| CliError::usage(format!("the URL is invalid: {error}")))?;
        if !base.username().is_empty() || base.password().is_some() {
            return Err(CliError::usage(
                "other users of this machine can see credentials in a URL",
            )
            .with_hint(format!("set {USER_INFO_VARIABLE} to USER:PASSWORD instead")));
        }
        let trusted = ca.map(std::fs::read).transpose().map_err(|error| error.to_string());
        let tls = trusted.and_then(|trusted| {
            trusted
                .map_or_else(system_client_config, |it| client_config(&it))
                .map_err(|error| error.to_string())
        });
        let tls = tls.map_err(|why| CliError::error(format!("cannot use --source-ca: {why}")))?;
        let builder = reqwest::Client::builder().tls_backend_preconfigured(tls).http1_only();
        let client = builder.redirect(Policy::none()).timeout(REQUEST_TIMEOUT).build();
        let client =
            client.map_err(|error| CliError::error(format!("cannot set up HTTP: {error}")))?;
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        Ok(Self {
            client,
            base,
            user_info: variable(USER_INFO_VARIABLE),
            token: variable(TOKEN_VARIABLE),
        })
    }

    pub(super) async fn read(&self) -> Result<Snapshot, CliError> {
        let (mut snapshot, subjects, status) =
            (Snapshot::new(), self.subjects().await?, Status::new());
        let reading = stream::iter(&subjects).map(|subject| self.subject(subject));
        let mut reading = reading.buffered(SUBJECTS_IN_FLIGHT).enumerate();
        while let Some((done, read)) = reading.next().await {
            status.show(format!("reading subjects: {done} of {}", subjects.len()));
            let (subject, versions, config) = read?;
            let context = context_of(subject);
            if let Some(id) = versions.first().and_then(|it| it.id)
                && !snapshot.max_ids.contains_key(context)
            {
                let query = [("fetchMaxId", "true"), ("subject", subject)];
                let body =
                    self.get::<SchemaBody>(&["schemas", "ids", &id.to_string()], &query).await?;
                snapshot
                    .max_ids
                    .insert(context.to_owned(), body.and_then(|it| it.max_id).unwrap_or(0));
            }
            snapshot.settings.extend(config.map(|config| (subject.to_owned(), config)));
            snapshot.versions.extend(versions);
        }
        for context in snapshot.max_ids.keys().filter(|it| !it.is_empty()) {
            let config = self.get(&["config", context], &[]).await?;
            snapshot.settings.extend(config.map(|config| (context.clone(), config)));
        }
        snapshot.settings.extend(self.get(&["config"], &[]).await?.map(|it| (String::new(), it)));
        Ok(snapshot)
    }

    /// Some registries list only the default context unless they are asked for all, and some know
    /// neither contexts nor pages.
    async fn subjects(&self) -> Result<BTreeSet<String>, CliError> {
        let mut subjects = BTreeSet::new();
        for prefix in [None, Some(("subjectPrefix", ":*:"))] {
            let mut found = BTreeSet::<String>::new();
            loop {
                let (before, limit) = (found.len(), PAGE_SUBJECTS.to_string());
                let offset = before.to_string();
                let mut query = vec![("deleted", "true"), ("offset", &offset), ("limit", &limit)];
                query.extend(prefix);
                let page = self.get::<Vec<String>>(&["subjects"], &query).await?;
                found.extend(page.ok_or_else(|| {
                    CliError::error(format!(
                        "{} is not a schema registry: it has no /subjects",
                        self.base
                    ))
                })?);
                if found.len() == before {
                    break;
                }
            }
            subjects.append(&mut found);
        }
        Ok(subjects)
    }

    async fn subject<'a>(
        &self,
        subject: &'a str,
    ) -> Result<(&'a str, Vec<SchemaBody>, Option<ConfigBody>), CliError> {
        let (path, deleted) = (["subjects", subject, "versions"], [("deleted", "true")]);
        let all: BTreeSet<u32> = self.get(&path, &deleted).await?.unwrap_or_default();
        let live: BTreeSet<u32> = self.get(&path, &[]).await?.unwrap_or_default();
        let bodies = stream::iter(all.union(&live)).then(async |number| {
            let path = ["subjects", subject, "versions", &number.to_string()];
            let mut body: SchemaBody = self.get(&path, &deleted).await?.ok_or_else(|| {
                CliError::error(format!(
                    "the source lists {subject} version {number}, but lacks it"
                ))
                .with_hint("run the command again, preferably while the source is read-only")
            })?;
            (body.subject, body.deleted) = (Some(subject.to_owned()), Some(!live.contains(number)));
            Ok::<_, CliError>(body)
        });
        Ok((subject, bodies.try_collect().await?, self.get(&["config", subject], &[]).await?))
    }

    /// `None`: 404.
    async fn get<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &[(&str, &str)],
    ) -> Result<Option<T>, CliError> {
        let mut url = self.base.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().extend(path);
        url.query_pairs_mut().extend_pairs(query);
        let failed = |why: String| CliError::error(format!("GET {url}: {why}"));
        let mut attempt = 0;
        let (status, body) = loop {
            let (status, body) = self.fetch(url.clone()).await.map_err(failed)?;
            attempt += 1;
            if attempt == ATTEMPTS
                || !(status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS)
            {
                break (status, body);
            }
            tokio::time::sleep(FIRST_PAUSE * (1 << (attempt - 1))).await;
        };
        match status {
            StatusCode::OK => serde_json::from_slice(&body)
                .map_err(|error| failed(format!("the response is not a schema registry's: {error}"))),
            StatusCode::NOT_FOUND => Ok(None),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(failed(status.to_string()).with_hint(
                format!("set {USER_INFO_VARIABLE} to USER:PASSWORD, or {TOKEN_VARIABLE} to a bearer token"),
            )),
            _ => Err(failed(format!("{status}: {}", String::from_utf8_lossy(&body[..body.len().min(300)])))),
        }
    }

    async fn fetch(&self, url: Url) -> Result<(StatusCode, Vec<u8>), String> {
        let request = self
            .client
            .get(url)
            .header(ACCEPT, CONTENT_TYPE)
            .header(ACCEPTS_UNKNOWN_HEADER, "true");
        let request = match (&self.token, &self.user_info) {
            (Some(token), _) => request.bearer_auth(token),
            (None, Some(info)) => {
                let (user, password) = info.split_once(':').unwrap_or((info, ""));
                request.basic_auth(user, Some(password))
            }
            (None, None) => request,
        };
        let (mut response, mut body) = (request.send().await.map_err(cause)?, Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(cause)? {
            if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
                return Err(format!("the response exceeds {} MiB", RESPONSE_BYTES_MAX >> 20));
            }
            body.extend_from_slice(&chunk);
        }
        Ok((response.status(), body))
    }
}

/// The outer errors only say that a request failed.
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn cause(error: reqwest::Error) -> String {
    let chain = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
    chain.last().map(ToString::to_string).unwrap_or_default()
}
