//! gRPC's standard services: health, which follows the broker's readiness, and reflection.

use std::{convert::Infallible, sync::OnceLock, time::Duration};

use axum::{
    body::Body,
    http::{Request, Response},
};
use futures_util::{StreamExt as _, future::BoxFuture, stream};
use protox::{
    Compiler, Error,
    file::{File, FileResolver},
    prost_reflect::prost_types::FileDescriptorSet,
};
use tonic::{Status, codegen::Service};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_check_response::ServingStatus,
    health_server::{Health, HealthServer},
};
use tonic_reflection::server::Builder;

use super::{Responses, unknown_method};
use crate::{Call, is_health_check};

pub(crate) const PROTO: &str = include_str!("../../spec/tidemark.proto");
const FILE_NAME: &str = "tidemark.proto";
const MESSAGE_BYTES_MAX: usize = 4 << 10;
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

type Handler = Box<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Reflection in its versions `v1` and `v1alpha`, made on first use.
#[derive(Default)]
pub(crate) struct Standard(OnceLock<[Handler; 2]>);

pub(super) async fn serve(call: Call, request: Request<Body>) -> Response<Body> {
    let path = request.uri().path();
    if is_health_check(path) {
        return handler(HealthServer::new(call).max_decoding_message_size(MESSAGE_BYTES_MAX))(
            request,
        )
        .await;
    }
    let version = match path.split('/').nth(1) {
        Some("grpc.reflection.v1.ServerReflection") => 0,
        Some("grpc.reflection.v1alpha.ServerReflection") => 1,
        _ => return unknown_method(path),
    };
    call.shared.services.0.get_or_init(reflection)[version](request).await
}

fn reflection() -> [Handler; 2] {
    let builder = || {
        let builder = Builder::configure().register_file_descriptor_set(descriptors());
        builder.register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let (v1, v1alpha) = builder()
        .build_v1()
        .ok()
        .zip(builder().build_v1alpha().ok())
        .expect("the descriptors are constants");
    [
        handler(v1.max_decoding_message_size(MESSAGE_BYTES_MAX)),
        handler(v1alpha.max_decoding_message_size(MESSAGE_BYTES_MAX)),
    ]
}

fn handler<S>(service: S) -> Handler
where
    S: Service<
            Request<Body>,
            Response = Response<tonic::body::Body>,
            Error = Infallible,
            Future: Send,
        >,
    S: Clone + Send + Sync + 'static,
{
    Box::new(move |request| {
        let responding = service.clone().call(request);
        Box::pin(async move {
            let Ok(response) = responding.await;
            response.map(Body::new)
        })
    })
}

pub(crate) fn descriptors() -> FileDescriptorSet {
    struct Own;
    impl FileResolver for Own {
        fn open_file(&self, name: &str) -> Result<File, Error> {
            File::from_source(name, PROTO)
        }
    }
    let mut compiler = Compiler::with_file_resolver(Own);
    compiler.include_source_info(true).open_file(FILE_NAME).expect("a test compiles it");
    compiler.file_descriptor_set()
}

impl Call {
    fn health(&self, service: &str) -> ServingStatus {
        match service {
            ""
            | "tidemark.v1.Records"
            | "tidemark.v1.Queues"
            | "tidemark.v1.Topics"
            | "tidemark.v1.Groups" => {
                if self.shared.host.is_ready() {
                    ServingStatus::Serving
                } else {
                    ServingStatus::NotServing
                }
            }
            _ => ServingStatus::ServiceUnknown,
        }
    }
}

#[tonic::async_trait]
impl Health for Call {
    type WatchStream = Responses<HealthCheckResponse>;

    async fn check(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<HealthCheckResponse>, Status> {
        match self.health(&request.get_ref().service) {
            ServingStatus::ServiceUnknown => Err(Status::not_found("there is no such service")),
            status => Ok(HealthCheckResponse { status: status.into() }.into()),
        }
    }

    async fn watch(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<Self::WatchStream>, Status> {
        let start = (self.clone(), request.into_inner().service, None);
        let changes = stream::unfold(start, async |(call, service, last)| {
            while last == Some(call.health(&service)) {
                tokio::time::sleep(WATCH_INTERVAL).await;
            }
            let status = call.health(&service);
            Some((Ok(HealthCheckResponse { status: status.into() }), (call, service, Some(status))))
        });
        Ok(Responses(changes.take_until(self.caller.ended()).boxed()).into())
    }
}
