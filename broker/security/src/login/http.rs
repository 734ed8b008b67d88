//! Requests to identity providers, for signing keys and for tokens.
//!
//! They follow no redirects and use no proxy, so they reach only the configured server.

use std::{error::Error, io, iter::successors};

use bytes::Bytes;
use reqwest::{Client, RequestBuilder, StatusCode, redirect::Policy};
use rustls::{ClientConfig, RootCertStore};

/// A client with these TLS settings. Without any, it trusts no server for HTTPS.
pub fn client(tls: Option<ClientConfig>) -> Result<Client, String> {
    let trust_none = || {
        let builder = ClientConfig::builder_with_provider(tidemark_tls::provider());
        let builder = builder.with_safe_default_protocol_versions().expect("the provider has them");
        builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth()
    };
    Client::builder()
        .tls_backend_preconfigured(tls.unwrap_or_else(trust_none))
        .user_agent(format!("tidemarkd/{}", tidemark_protocol::release::VERSION))
        .http1_only()
        .redirect(Policy::none())
        .no_proxy()
        .build()
        .map_err(|error| format!("cannot set up HTTP: {error}"))
}

/// Sends a request and reads its response. `explain` says why a TLS handshake has failed. The caller
/// limits the time.
pub async fn send(
    request: RequestBuilder,
    explain: fn(&io::Error) -> String,
    body_bytes_max: usize,
) -> Result<(StatusCode, Bytes), String> {
    let mut response = request.send().await.map_err(|error| describe(error, explain))?;
    let (status, mut body) = (response.status(), Vec::new());
    let problem = loop {
        match response.chunk().await {
            Ok(Some(chunk)) if body.len() + chunk.len() > body_bytes_max => {
                break format!("the response is larger than {body_bytes_max} bytes");
            }
            Ok(Some(chunk)) => body.extend_from_slice(&chunk),
            Ok(None) => return Ok((status, body.into())),
            Err(error) => break describe(error, explain),
        }
    };
    // An error status says more than a problem with its body does.
    if status.is_success() { Err(problem) } else { Ok((status, Bytes::new())) }
}

/// Leaves out the URL, which may contain a secret, and the outer errors, which name no cause.
fn describe(error: reqwest::Error, explain: fn(&io::Error) -> String) -> String {
    let error = error.without_url();
    let chain: Vec<_> = successors(Some(&error as &dyn Error), |&it| it.source()).collect();
    let root = chain[chain.len() - 1];
    // The connector wraps the error of a TLS handshake in a second `io::Error`.
    let handshake =
        chain.iter().find_map(|it| it.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref());
    match (handshake, &chain[..]) {
        (Some(handshake), _) if error.is_connect() => explain(handshake),
        _ if error.is_connect() => format!("cannot connect: {root}"),
        (_, [.., outer, _]) => format!("{outer}: {root}"),
        _ => root.to_string(),
    }
}
