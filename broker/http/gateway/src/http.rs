//! The HTTP encoding: routes and plain JSON. `spec/openapi.json` describes it.

mod read;
pub(crate) mod rest_proxy;
pub(crate) mod write;

use axum::{
    body::Body,
    http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts},
};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use serde::{Serialize, de::DeserializeOwned};
use tidemark_protocol::ErrorCode;

pub use self::read::resumes_stream;
use crate::{
    ApiError, Call, REQUEST_BYTES_MAX, Target,
    messages::{
        AcknowledgeRequest, AlterTopicRequest, CommitRequest, Empty, Name, ReceiveRequest,
        SeekGroupRequest,
    },
    response::{json_response, response},
};

const OPENAPI: &str = include_str!("../spec/openapi.json");
/// Largest body of a request about topics or groups.
const SMALL_BYTES_MAX: usize = 256 << 10;

type Outcome = Result<Response<Body>, ApiError>;

pub(crate) async fn serve(call: Call, request: Request<Body>) -> Response<Body> {
    route(call, request).await.unwrap_or_else(ApiError::into_http)
}

async fn route(call: Call, request: Request<Body>) -> Outcome {
    let (parts, body) = request.into_parts();
    let mut target = Target::parse(&parts.uri)?;
    let segments = target.take_segments();
    let segments: Vec<_> = segments.iter().map(String::as_str).collect();
    let topic = |name: &str| name.to_owned();
    match (&parts.method, &segments[..]) {
        (&Method::POST, ["v1", "topics", name]) => {
            write::value(&call, topic(name), target, &parts, body).await
        }
        (&Method::POST, ["v1", "topics", name, "records"]) => {
            write::records(&call, topic(name), target, &parts, body).await
        }
        (&Method::GET, ["v1", "topics", name, "records"]) => {
            read::records(&call, topic(name), target, &parts).await
        }
        (&Method::POST, ["topics", name]) => {
            Ok(rest_proxy::produce(&call, name, None, target, &parts, body).await)
        }
        (&Method::POST, ["topics", name, "partitions", partition]) => {
            Ok(rest_proxy::produce(&call, name, Some(partition), target, &parts, body).await)
        }
        _ => {
            target.finish()?;
            Box::pin(manage(call, &parts, &segments, body)).await
        }
    }
}

async fn manage(call: Call, parts: &Parts, segments: &[&str], body: Body) -> Outcome {
    let named = |name: &str| Name { name: name.to_owned() };
    match (&parts.method, segments) {
        (&Method::POST, ["v1", "commit"]) => {
            let request: CommitRequest = read_json(body, REQUEST_BYTES_MAX).await?;
            call.commit(&request.cursor).await.map(|()| ok(&Empty {}))
        }
        (&Method::GET, ["v1", "topics"]) => Ok(ok(&call.list_topics(Empty {}).await?)),
        (&Method::POST, ["v1", "topics"]) => {
            let created = call.create_topic(read_json(body, SMALL_BYTES_MAX).await?).await?;
            Ok(json_response(StatusCode::CREATED, &created))
        }
        (&Method::GET, ["v1", "topics", name]) => Ok(ok(&call.describe_topic(named(name)).await?)),
        (&Method::PATCH, ["v1", "topics", name]) => {
            let request = AlterTopicRequest {
                name: (*name).to_owned(),
                ..read_json(body, SMALL_BYTES_MAX).await?
            };
            Ok(ok(&call.alter_topic(request).await?))
        }
        (&Method::DELETE, ["v1", "topics", name]) => {
            Ok(ok(&call.delete_topic(named(name)).await?))
        }
        (&Method::GET, ["v1", "groups"]) => Ok(ok(&call.list_groups(Empty {}).await?)),
        (&Method::GET, ["v1", "groups", name]) => Ok(ok(&call.describe_group(named(name)).await?)),
        (&Method::DELETE, ["v1", "groups", name]) => {
            Ok(ok(&call.delete_group(named(name)).await?))
        }
        (&Method::POST, ["v1", "groups", name, "seek"]) => {
            let request = SeekGroupRequest {
                name: (*name).to_owned(),
                ..read_json(body, SMALL_BYTES_MAX).await?
            };
            Ok(ok(&call.seek_group(request).await?))
        }
        (&Method::POST, ["v1", "queues", name, "receive"]) => {
            let request = ReceiveRequest {
                group: (*name).to_owned(),
                ..read_json(body, SMALL_BYTES_MAX).await?
            };
            read::jobs(&call, request).await
        }
        (&Method::POST, ["v1", "queues", name, "acknowledge"]) => {
            let request = AcknowledgeRequest {
                group: (*name).to_owned(),
                ..read_json(body, SMALL_BYTES_MAX).await?
            };
            Ok(ok(&call.acknowledge(request).await?))
        }
        (&Method::GET, ["v1", "openapi.json"]) => {
            Ok(response(StatusCode::OK, "application/json", OPENAPI))
        }
        (&Method::GET, ["v1", "tidemark.proto"]) => {
            Ok(response(StatusCode::OK, "text/plain; charset=utf-8", crate::grpc::PROTO))
        }
        _ => Ok(no_route(parts, segments)),
    }
}

/// Status 405 if the path takes other methods, and otherwise 404.
fn no_route(parts: &Parts, segments: &[&str]) -> Response<Body> {
    let (method, path) = (&parts.method, parts.uri.path());
    let message = format!("there is no route {method} {path}; /v1/openapi.json lists them");
    let mut response = ApiError::new(ErrorCode::UnsupportedApi, message).into_http();
    let allowed = match segments {
        ["v1", "topics"] | ["v1", "topics", _, "records"] => "GET, POST",
        ["v1", "topics", _] => "GET, POST, PATCH, DELETE",
        ["v1", "groups" | "openapi.json" | "tidemark.proto"] => "GET",
        ["v1", "groups", _] => "GET, DELETE",
        ["v1", "commit"]
        | ["v1", "groups", _, "seek"]
        | ["v1", "queues", _, "receive" | "acknowledge"]
        | ["topics", _]
        | ["topics", _, "partitions", _] => "POST",
        _ => return response,
    };
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}

/// Reads a whole body. One that declares more than `bytes_max` is refused unread.
pub async fn read_body(mut body: Body, bytes_max: usize) -> Result<Bytes, ApiError> {
    use axum::body::HttpBody as _;
    let too_large = || {
        let message =
            format!("the request's body exceeds the limit of {} KiB; split it", bytes_max >> 10);
        ApiError::new(ErrorCode::TooLarge, message)
    };
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_large());
    }
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ApiError::of_body(&error))?;
        let Some(data) = frame.data_ref() else { continue };
        if bytes.len() + data.len() > bytes_max {
            return Err(too_large());
        }
        bytes.extend_from_slice(data);
    }
    Ok(bytes.into())
}

async fn read_json<T: DeserializeOwned>(body: Body, bytes_max: usize) -> Result<T, ApiError> {
    let bytes = read_body(body, bytes_max).await?;
    serde_json::from_str(json_text(&bytes)?)
        .map_err(|error| ApiError::invalid(format!("the body is not the expected JSON: {error}")))
}

/// Without a byte-order mark.
fn json_text(body: &[u8]) -> Result<&str, ApiError> {
    let text = std::str::from_utf8(body).map_err(|error| {
        let at = error.valid_up_to();
        ApiError::invalid(format!(
            "byte {at} of the body is not UTF-8; send uncompressed JSON in UTF-8"
        ))
    })?;
    Ok(text.trim_start_matches('\u{feff}'))
}

fn ok(value: &impl Serialize) -> Response<Body> {
    json_response(StatusCode::OK, value)
}
