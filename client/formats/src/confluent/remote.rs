//! Reads another schema registry through Confluent's API, without changing it.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures_util::{StreamExt as _, stream};
use reqwest::{
    StatusCode, Url,
    header::{ACCEPT, AUTHORIZATION, HeaderValue},
    redirect::Policy,
};
use serde::{Deserialize, de::DeserializeOwned};
use tidemark_protocol::{
    backoff::Schedule,
    batch::crc32c,
    subject::{context_of, split},
};

use super::{ACCEPTS_UNKNOWN_HEADER, CONTENT_TYPE, ConfigBody, SchemaBody, ServerId};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 64 << 20;
const SUBJECTS_IN_FLIGHT: usize = 8;
const PAGE_SUBJECTS: usize = 5_000;
/// Attempts of a request that is throttled or fails on the server.
const ATTEMPTS: u32 = 6;
const RETRY: Schedule = Schedule::doubling(Duration::from_millis(250), Duration::from_secs(4));
/// About the headers of a request and its response.
const HEADER_BYTES: u64 = 500;

#[derive(Debug)]
pub struct Remote {
    client: reqwest::Client,
    /// Without credentials.
    base: Url,
    authorization: Option<HeaderValue>,
    transferred_bytes: AtomicU64,
    bytes_max: u64,
}

/// Everything in a registry.
#[derive(Debug, Default)]
pub struct RemoteContents {
    /// By context.
    pub max_ids: BTreeMap<String, u32>,
    /// By subject or context; the registry's under the empty name.
    pub settings: BTreeMap<String, ConfigBody>,
    pub versions: Vec<SchemaBody>,
    /// The subjects that it lists, but has no versions for.
    pub empty_subjects: Vec<String>,
}

#[derive(Debug)]
pub enum RemoteError {
    Unauthorized(String),
    /// The registry has changed while it was read.
    Changed(String),
    Other(String),
}

impl fmt::Display for RemoteError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Unauthorized(why) | Self::Changed(why) | Self::Other(why)) = self;
        out.write_str(why)
    }
}

/// The header `Authorization` for `USER:PASSWORD`.
pub fn basic_authorization(user_info: &str) -> String {
    let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
    format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}")))
}

impl Remote {
    /// `tls` is a `rustls::ClientConfig`. Requests fail once `bytes_max` have been transferred since the
    /// last [`Self::take_transferred_bytes`].
    pub fn new(
        base: Url,
        tls: impl Any,
        authorization: Option<&str>,
        bytes_max: u64,
    ) -> Result<Self, RemoteError> {
        let builder = reqwest::Client::builder().tls_backend_preconfigured(tls).http1_only();
        let client = builder.redirect(Policy::none()).timeout(REQUEST_TIMEOUT).build();
        let client =
            client.map_err(|error| RemoteError::Other(format!("cannot set up HTTP: {error}")))?;
        let mut authorization =
            authorization.map(HeaderValue::from_str).transpose().map_err(|_| {
                RemoteError::Unauthorized("the credentials do not fit an HTTP header".to_owned())
            })?;
        if let Some(value) = &mut authorization {
            value.set_sensitive(true);
        }
        Ok(Self { client, base, authorization, transferred_bytes: AtomicU64::new(0), bytes_max })
    }

    pub fn take_transferred_bytes(&self) -> u64 {
        self.transferred_bytes.swap(0, Ordering::Relaxed)
    }

    /// `progress` is told how many subjects have been read, and how many there are.
    pub async fn read(
        &self,
        progress: impl Fn(usize, usize),
    ) -> Result<RemoteContents, RemoteError> {
        let (mut contents, subjects) = (RemoteContents::default(), self.subjects().await?);
        let count = subjects.len();
        let reading = stream::iter(subjects).map(|subject| async move {
            self.subject(&subject).await.map(|(versions, config)| (subject, versions, config))
        });
        let mut reading = reading.buffered(SUBJECTS_IN_FLIGHT).enumerate();
        while let Some((done, read)) = reading.next().await {
            progress(done, count);
            let (subject, versions, config) = read?;
            let context = context_of(&subject);
            if let Some(id) = versions.first().and_then(|it| it.id)
                && !contents.max_ids.contains_key(context)
            {
                let query = [("fetchMaxId", "true"), ("subject", &subject)];
                let body =
                    self.get::<SchemaBody>(&["schemas", "ids", &id.to_string()], &query).await?;
                let max_id = body.and_then(|it| it.max_id).unwrap_or(0);
                contents.max_ids.insert(context.to_owned(), max_id);
            }
            contents.empty_subjects.extend(versions.is_empty().then(|| subject.clone()));
            contents.settings.extend(config.map(|config| (subject, config)));
            contents.versions.extend(versions);
        }
        for context in contents.max_ids.keys() {
            if !context.is_empty() {
                let config = self.get(&["config", context], &[]).await?;
                contents.settings.extend(config.map(|config| (context.clone(), config)));
            }
        }
        contents.settings.extend(self.get(&["config"], &[]).await?.map(|it| (String::new(), it)));
        Ok(contents)
    }

    /// Some registries list only the default context unless they are asked for all, and some know
    /// neither contexts nor pages.
    async fn subjects(&self) -> Result<BTreeSet<String>, RemoteError> {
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
                    let base = &self.base;
                    RemoteError::Other(format!(
                        "{base} is not a schema registry: it has no /subjects"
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

    /// The id of the Kafka or Tidemark cluster that stores the registry, if it tells that.
    pub async fn cluster_id(&self) -> Option<String> {
        self.get::<ServerId>(&["v1", "metadata", "id"], &[])
            .await
            .ok()?
            .map(ServerId::into_cluster_id)
    }

    /// The subjects that have the schema with this id of the default context.
    pub async fn subjects_with(&self, id: u32) -> Result<BTreeSet<String>, RemoteError> {
        #[derive(Deserialize)]
        struct Use {
            subject: String,
        }
        let path = ["schemas", "ids", &id.to_string(), "versions"];
        let uses = self.get::<Vec<Use>>(&path, &[("deleted", "true")]).await?;
        Ok(uses.into_iter().flatten().map(|it| it.subject).collect())
    }

    /// A subject's versions, including soft-deleted ones, and its own settings.
    pub async fn subject(
        &self,
        subject: &str,
    ) -> Result<(Vec<SchemaBody>, Option<ConfigBody>), RemoteError> {
        let (path, deleted) = (["subjects", subject, "versions"], [("deleted", "true")]);
        let mut all: BTreeSet<u32> = self.get(&path, &deleted).await?.unwrap_or_default();
        let live: BTreeSet<u32> = self.get(&path, &[]).await?.unwrap_or_default();
        all.extend(&live);
        let mut bodies = Vec::new();
        for number in all {
            let path = ["subjects", subject, "versions", &number.to_string()];
            let mut body: SchemaBody = self.get(&path, &deleted).await?.ok_or_else(|| {
                let why = format!("the source lists {subject} version {number}, but lacks it");
                RemoteError::Changed(why)
            })?;
            if let Some(other) =
                body.subject.as_deref().filter(|it| split(it).1 != split(subject).1)
            {
                return Err(RemoteError::Other(format!(
                    "the source responds with subject {other:?} when it is asked for {subject:?}; \
                     check how it and its proxies decode paths"
                )));
            }
            (body.subject, body.deleted) =
                (Some(subject.to_owned()), Some(!live.contains(&number)));
            bodies.push(body);
        }
        Ok((bodies, self.get(&["config", subject], &[]).await?))
    }

    /// `None`: 404.
    async fn get<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &[(&str, &str)],
    ) -> Result<Option<T>, RemoteError> {
        let mut url = self.base.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().extend(path);
        // Karapace reads `+` as a space, and Jetty ends a name at `;`.
        url.set_path(&url.path().replace('+', "%2B").replace(';', "%3B"));
        url.query_pairs_mut().extend_pairs(query);
        let failed = |why: String| RemoteError::Other(format!("GET {url}: {why}"));
        let mut attempt = 0;
        let (status, body) = loop {
            let (status, body) = self.fetch(url.clone()).await.map_err(failed)?;
            attempt += 1;
            if attempt == ATTEMPTS
                || !(status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS)
            {
                break (status, body);
            }
            tokio::time::sleep(RETRY.pause(attempt, crc32c(url.path().as_bytes()).into())).await;
        };
        match status {
            StatusCode::OK => serde_json::from_slice(&body).map_err(|error| {
                failed(format!("the response is not a schema registry's: {error}"))
            }),
            StatusCode::NOT_FOUND => Ok(None),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err(RemoteError::Unauthorized(format!("GET {url}: {status}")))
            }
            _ => {
                let start = String::from_utf8_lossy(&body[..body.len().min(300)]);
                Err(failed(format!("{status}: {}", start.replace(char::is_control, " "))))
            }
        }
    }

    async fn fetch(&self, url: Url) -> Result<(StatusCode, Vec<u8>), String> {
        let mut request = self.client.get(url).header(ACCEPT, CONTENT_TYPE);
        request = request.header(ACCEPTS_UNKNOWN_HEADER, "true");
        if let Some(value) = &self.authorization {
            request = request.header(AUTHORIZATION, value);
        }
        self.count(HEADER_BYTES)?;
        let (mut response, mut body) = (request.send().await.map_err(cause)?, Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(cause)? {
            if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
                return Err(format!("the response exceeds {} MiB", RESPONSE_BYTES_MAX >> 20));
            }
            self.count(chunk.len() as u64)?;
            body.extend_from_slice(&chunk);
        }
        Ok((response.status(), body))
    }

    fn count(&self, bytes: u64) -> Result<(), String> {
        if self.transferred_bytes.fetch_add(bytes, Ordering::Relaxed) > self.bytes_max {
            return Err(format!("the registry has more than {} MiB", self.bytes_max >> 20));
        }
        Ok(())
    }
}

/// The outer errors only say that a request failed.
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn cause(error: reqwest::Error) -> String {
    let chain = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
    chain.last().map_or_default(ToString::to_string)
}
