//! The typed ways to send a request to the cluster. See [`crate::erased`].

use std::{sync::Arc, time::Duration};

use tidemark_protocol::api::Request;
use tokio::time::Instant;

use super::{Cluster, Retry, Target};
use crate::{
    erased::{AnyRequest, AnyResponse, Asking},
    error::RequestError,
};

/// Where a request goes, and how often.
#[derive(Clone, Copy)]
enum Route<'a> {
    WithRetries(&'a Target, Retry),
    ReadOnce(&'a Target),
    UntilOneAnswers,
    Address(&'a Arc<str>),
    FirstThatConnects,
}

impl Cluster {
    /// Retries until a broker answers, a retry cannot help, or `deadline` has passed.
    pub(crate) async fn ask<R: Request>(
        &self,
        target: &Target,
        request: &R,
        retry: Retry,
        deadline: Instant,
    ) -> Result<R::Response, RequestError> {
        self.send(Route::WithRetries(target, retry), request, deadline)
            .await
            .map(AnyResponse::typed::<R>)
    }

    /// Sends a read once. Unlike [`Self::ask_at`], it stops waiting for a broker that has been fenced.
    pub(crate) async fn read_once<R: Request>(
        &self,
        target: &Target,
        request: &R,
        deadline: Instant,
    ) -> Result<R::Response, RequestError> {
        self.send(Route::ReadOnce(target), request, deadline).await.map(AnyResponse::typed::<R>)
    }

    /// Asks one broker after the other until one answers, each once.
    pub(crate) async fn ask_any<R: Request>(
        &self,
        request: &R,
        deadline: Instant,
    ) -> Result<R::Response, RequestError> {
        self.send(Route::UntilOneAnswers, request, deadline).await.map(AnyResponse::typed::<R>)
    }

    /// Sends a request to one address, once.
    pub(crate) async fn ask_at<R: Request>(
        &self,
        address: &Arc<str>,
        request: &R,
        deadline: Instant,
    ) -> Result<R::Response, RequestError> {
        self.send(Route::Address(address), request, deadline).await.map(AnyResponse::typed::<R>)
    }

    /// Sends a request to the first broker that accepts a connection, once. The broker may hold it
    /// for `wait`.
    pub(crate) async fn ask_once<R: Request>(
        &self,
        request: &R,
        wait: Duration,
    ) -> Result<R::Response, RequestError> {
        self.send(Route::FirstThatConnects, request, Instant::now() + wait)
            .await
            .map(AnyResponse::typed::<R>)
    }

    #[inline(never)]
    fn send<'a>(
        &'a self,
        route: Route<'a>,
        request: &'a dyn AnyRequest,
        deadline: Instant,
    ) -> Asking<'a> {
        match route {
            Route::WithRetries(target, retry) => {
                Box::pin(self.send_with_retries(target, request, retry, deadline))
            }
            Route::ReadOnce(target) => {
                Box::pin(self.send_to_one(target, request, Retry::Read, deadline))
            }
            Route::UntilOneAnswers => Box::pin(self.send_to_any(request, deadline)),
            Route::Address(address) => Box::pin(self.send_to_address(address, request, deadline)),
            Route::FirstThatConnects => {
                Box::pin(self.send_to_one(&Target::Any, request, Retry::Idempotent, deadline))
            }
        }
    }
}
