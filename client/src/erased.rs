//! Requests and responses without their types, so that the code that routes, sends and retries them
//! is compiled once.
//!
//! A generic function is compiled for each type of request, and an `async fn` again in each crate that
//! awaits it. So the typed `ask` functions only convert, and call a function that is neither generic
//! nor inlined and returns a boxed future. Produce and fetch requests stay typed, and are not boxed.

use std::any::Any;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidemark_protocol::{
    Failure,
    api::{Api, Request},
    frame::{Frame, FrameError, FrameKind, encode_head},
};

use crate::error::RequestError;

/// A request that is under way.
pub(crate) type Asking<'a, T = AnyResponse> = BoxFuture<'a, Result<T, RequestError>>;

/// A request of any API, without a payload.
pub(crate) trait AnyRequest: Sync {
    fn api(&self) -> Api;
    /// The whole frame of one attempt.
    fn encode(&self, correlation: u32) -> Result<Bytes, FrameError>;
    /// The broker's response or refusal.
    fn decode_response(&self, frame: &Frame) -> Result<Result<AnyResponse, Failure>, FrameError>;
}

impl<R: Request> AnyRequest for R {
    fn api(&self) -> Api {
        R::API
    }

    fn encode(&self, correlation: u32) -> Result<Bytes, FrameError> {
        encode_head(FrameKind::Request, R::API.number(), correlation, self, 0)
    }

    fn decode_response(&self, frame: &Frame) -> Result<Result<AnyResponse, Failure>, FrameError> {
        let outcome: Result<R::Response, Failure> = frame.message()?;
        Ok(outcome.map(|response| AnyResponse(Box::new(response))))
    }
}

/// The response to an [`AnyRequest`].
pub(crate) struct AnyResponse(Box<dyn Any + Send>);

impl AnyResponse {
    /// # Panics
    /// If the request was not an `R`.
    pub(crate) fn typed<R: Request>(self) -> R::Response {
        *self.0.downcast().expect("a request decodes its own type of response")
    }
}
