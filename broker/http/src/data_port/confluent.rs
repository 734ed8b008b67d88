//! Confluent's Schema Registry API, translated into the calls of `service::registry`.

mod error;
mod lists;
mod schemas;
mod settings;

use axum::{
    body::Body,
    http::{HeaderValue, Response, header, request::Parts},
};
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tidemark_formats::confluent::{ACCEPTS_UNKNOWN_HEADER, CONTENT_TYPE, ServerId};
use tidemark_gateway::{REQUEST_BYTES_MAX, Target, read_body};
use tidemark_protocol::{
    messages::{RegistryCall, RegistryRequest, RegistryResponse, SchemaType},
    subject::qualified,
};
use tidemark_service::{Guarded, registry};
use tokio::sync::Semaphore;

pub(super) use self::error::Error;
use self::error::Named;
use crate::budget::Upload;

/// How long a request waits for the registry's coordinator. It covers a failover, since some clients do not
/// retry.
const TIMEOUT_MS: u32 = 10_000;
/// Confluent's clients send their language and version, as in `python/2.12.0`.
const CLIENT_HEADER: &str = "confluent-client-version";

type Outcome = Result<Response<Body>, Error>;

/// One request.
struct Exchange<'a> {
    broker: &'a Guarded,
    lists: &'a Semaphore,
    parts: &'a Parts,
    target: Target,
    body: Bytes,
    /// From a path that begins with `/contexts/.NAME`.
    context: String,
    /// Whether the client tolerates the fields that later versions of the API have added.
    takes_new_fields: bool,
}

pub(super) async fn serve(
    broker: &Guarded,
    lists: &Semaphore,
    parts: Parts,
    body: Body,
    upload: &Upload,
) -> Response<Body> {
    let serving = async {
        let mut target = Target::parse(&parts.uri)?;
        let body = read_body(body, REQUEST_BYTES_MAX).await?;
        let (_memory, segments) = (upload.take(), target.take_segments());
        let segments: Vec<_> = segments.iter().map(String::as_str).collect();
        let (context, segments) = match &segments[..] {
            ["contexts", name, rest @ ..] => {
                (format!(":.{}:", name.trim_matches([':', '.'])), rest)
            }
            all => (String::new(), all),
        };
        let takes_new_fields = [ACCEPTS_UNKNOWN_HEADER, CLIENT_HEADER]
            .iter()
            .any(|it| parts.headers.contains_key(*it));
        let mut exchange =
            Exchange { broker, lists, parts: &parts, target, body, context, takes_new_fields };
        let outcome = Box::pin(exchange.route(parts.method.as_str(), segments)).await;
        outcome.map_err(|error| error.about(&Named::by(segments)))
    };
    serving.await.unwrap_or_else(Error::into_response)
}

impl Exchange<'_> {
    async fn route(&mut self, method: &str, segments: &[&str]) -> Outcome {
        match (method, segments) {
            ("GET" | "HEAD" | "POST", []) => Ok(json(&serde_json::Map::new())),
            ("GET", ["schemas", "types"]) => {
                Ok(json(&SchemaType::ALL.iter().map(|it| it.name()).collect::<Vec<_>>()))
            }
            ("GET", ["schemas"]) => self.list_schemas().await,
            ("GET", ["schemas", "guids", guid]) => self.schema_by_guid(guid).await,
            ("GET", ["schemas", "ids", id]) => self.schema_by_id(id, false).await,
            ("GET", ["schemas", "ids", id, "schema"]) => self.schema_by_id(id, true).await,
            ("GET", ["schemas", "ids", id, "subjects"]) => self.list_users(id, false).await,
            ("GET", ["schemas", "ids", id, "versions"]) => self.list_users(id, true).await,
            ("GET", ["v1", "metadata", "id"]) => Ok(json(&ServerId::of(&self.broker.cluster_id))),
            ("GET", ["contexts"]) => self.list_contexts().await,
            ("GET", ["subjects"]) => self.list_subjects().await,
            ("POST", ["subjects", name]) => self.look_up(name).await,
            ("DELETE", ["subjects", name]) => self.delete(name, None).await,
            ("GET", ["subjects", name, "metadata"]) => self.latest_with_metadata(name).await,
            ("GET", ["subjects", name, "versions"]) => self.list_versions(name).await,
            ("POST", ["subjects", name, "versions"]) => self.register(name).await,
            ("GET", ["subjects", name, "versions", version]) => {
                self.version(name, version, false).await
            }
            ("GET", ["subjects", name, "versions", version, "schema"]) => {
                self.version(name, version, true).await
            }
            ("GET", ["subjects", name, "versions", version, "referencedby"]) => {
                self.list_referrers(name, version).await
            }
            ("DELETE", ["subjects", name, "versions", version]) => {
                self.delete(name, Some(version)).await
            }
            ("POST", ["compatibility", "subjects", name, "versions"]) => {
                self.check(name, None).await
            }
            ("POST", ["compatibility", "subjects", name, "versions", version]) => {
                self.check(name, Some(version)).await
            }
            ("GET" | "PUT" | "DELETE", ["config", scope @ ..]) if scope.len() <= 1 => {
                self.config(method, &scope.concat()).await
            }
            ("GET" | "PUT" | "DELETE", ["mode", scope @ ..]) if scope.len() <= 1 => {
                self.mode(method, &scope.concat()).await
            }
            _ => wrong_method(segments).ok_or_else(Error::no_route),
        }
    }

    fn subject(&self, name: &str) -> String {
        qualified(&self.context, name)
    }

    async fn call(&self, call: RegistryCall) -> Result<RegistryResponse, Error> {
        Ok(registry::serve(self.broker, RegistryRequest::new(call, TIMEOUT_MS)).await?)
    }

    /// `code`: the error for a body that cannot be read.
    fn body<T: DeserializeOwned>(&self, code: u32) -> Result<T, Error> {
        let text = self.body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&self.body);
        serde_json::from_slice(text).map_err(|error| {
            Error::new(code, format!("the body is not the expected JSON: {error}"))
        })
    }
}

/// The response to a method that the path does not take; `None` if it takes none.
fn wrong_method(segments: &[&str]) -> Option<Response<Body>> {
    let allowed = match segments {
        [] => "GET, HEAD, POST",
        ["schemas" | "contexts" | "subjects"]
        | ["schemas", "types"]
        | ["v1", "metadata", "id"]
        | ["schemas", "guids" | "ids", _]
        | ["schemas", "ids", _, "schema" | "subjects" | "versions"]
        | ["subjects", _, "metadata"]
        | ["subjects", _, "versions", _, "schema" | "referencedby"] => "GET",
        ["subjects", _] => "POST, DELETE",
        ["subjects", _, "versions"] => "GET, POST",
        ["subjects", _, "versions", _] => "GET, DELETE",
        ["compatibility", "subjects", _, "versions"]
        | ["compatibility", "subjects", _, "versions", _] => "POST",
        ["config" | "mode"] | ["config" | "mode", _] => "GET, PUT, DELETE",
        _ => return None,
    };
    let message = format!("HTTP 405 Method Not Allowed: this path takes {allowed}");
    let mut response = Error::new(405, message).into_response();
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    Some(response)
}

fn text(body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    response
}

fn json(value: &impl Serialize) -> Response<Body> {
    text(serde_json::to_vec(value).expect("plain data encodes into a vector"))
}
