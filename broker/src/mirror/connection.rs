//! A connection to one broker of a source. Errors are sentences for the operator.

use std::{fmt, io, sync::Arc, time::Duration};

use bytes::{BufMut as _, Bytes};
use rustls::pki_types::ServerName;
use tidemark_controller::names::quote;
use tidemark_mirror::kafka::{
    self, ApiVersions, Call, Fetch, Metadata, ResponseError, SaslAuthenticate, SaslHandshake,
    Versions,
};
use tidemark_protocol::{
    limits::BATCH_BYTES_MAX,
    messages::Mechanism,
    scram::{self, ITERATIONS_MIN, attribute},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::source::{Login, Source};
use crate::{memory::CONNECTION_RESERVE_BYTES, node::Node, process::sandbox::Halves};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Room for the largest batch. Of a longer response to a fetch, this much is read.
const RESPONSE_BYTES_MAX: usize = BATCH_BYTES_MAX + (8 << 20);
/// Requests that are sent before their responses are read.
pub(super) const PIPELINED_MAX: usize = 32;
/// Kafka allows 16,384. The bound keeps a source from using up this broker's CPU.
const ITERATIONS_MAX: u32 = 1 << 17;

pub(super) struct Connection {
    node: Arc<Node>,
    address: String,
    stream: Halves,
    versions: Versions,
    correlation: i32,
    /// Whether a response is unread, wholly or in part.
    is_broken: bool,
}

impl fmt::Debug for Connection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Connection").field(&self.address).finish()
    }
}

impl Connection {
    /// Connects and logs in. Fails unless the broker belongs to the cluster with this id, if any.
    pub(super) async fn open(
        node: &Arc<Node>,
        source: &Source,
        (host, port): (&str, u16),
        cluster_id: Option<&str>,
    ) -> Result<Self, String> {
        if !source.allows(host) {
            let host = quote(host);
            return Err(format!(
                "the source advertises {host}; add it to `allowed_hosts` if that is right"
            ));
        }
        let address =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let dialing = timeout(CONNECT_TIMEOUT, Box::pin(dial(node, source, host, &address)));
        let stream = dialing.await.unwrap_or_else(|_| Err("timed out".to_owned()));
        let stream = stream.map_err(|why| format!("cannot connect to {address}: {why}"))?;
        let (node, versions) = (Arc::clone(node), Versions::default());
        let mut it = Self { node, address, stream, versions, correlation: 0, is_broken: false };
        let hint = |why| format!("{why}; check whether the source requires TLS, mTLS or SASL");
        it.versions = it.exchange(&[ApiVersions], &[0]).await.map_err(hint)?.remove(0);
        if let Some(login) = &source.login {
            let user = quote(&login.user);
            let refused = |why| {
                format!(
                    "cannot log in as {user}: {why}; check `sasl_mechanism`, `user` and `password`"
                )
            };
            // The source's message could repeat what it was sent.
            let hidden = |why: String| why.replace(&login.password, "***");
            it.log_in(login).await.map_err(hidden).map_err(refused)?;
        }
        let found = it.call(Metadata::BROKERS).await.map_err(hint)?.id;
        match cluster_id {
            Some(id) if id != found => Err(format!(
                "{} belongs to cluster {}, but the mirror copies cluster {id}; correct `bootstrap`",
                it.address,
                quote(&found)
            )),
            _ => Ok(it),
        }
    }

    pub(super) fn is_usable(&self) -> bool {
        !self.is_broken
    }

    pub(super) async fn call<C: Call>(&mut self, call: C) -> Result<C::Response, String> {
        Ok(self.call_all(&[call]).await?.remove(0))
    }

    /// Takes at most [`PIPELINED_MAX`] calls.
    pub(super) async fn call_all<C: Call>(
        &mut self,
        calls: &[C],
    ) -> Result<Vec<C::Response>, String> {
        let versions: Option<Vec<_>> = calls.iter().map(|call| self.versions.of(call)).collect();
        let too_old = || {
            format!(
                "{} lacks a version of {}; sources need Kafka 2.6 or later",
                self.address,
                C::NAME
            )
        };
        self.exchange(calls, &versions.ok_or_else(too_old)?).await
    }

    async fn exchange<C: Call>(
        &mut self,
        calls: &[C],
        versions: &[i16],
    ) -> Result<Vec<C::Response>, String> {
        let first = self.correlation;
        let numbered = || {
            calls
                .iter()
                .zip(versions)
                .zip(0..)
                .map(|((call, version), at)| (call, (*version, first.wrapping_add(at))))
        };
        let mut requests = Vec::new();
        for (call, (version, correlation)) in numbered() {
            requests.extend_from_slice(&kafka::encode(call, version, correlation));
            self.correlation = correlation.wrapping_add(1);
        }
        let address = self.address.clone();
        let failed = |why: &dyn fmt::Display| format!("{} to {address} failed: {why}", C::NAME);
        self.is_broken = true;
        let writer = &mut self.stream.1;
        let sent = within(async { writer.write_all(&requests).await.and(writer.flush().await) });
        sent.await.map_err(|error| failed(&error))?;
        let mut responses = Vec::new();
        for (call, numbers) in numbered() {
            let may_cut = C::KEY == Fetch::KEY && calls.len() == 1;
            let (frame, is_whole) = self.receive(may_cut).await.map_err(|error| failed(&error))?;
            let response = kafka::decode(call, numbers, frame);
            responses.push(response.map_err(|error| failed(&explain(error)))?);
            if !is_whole {
                return Ok(responses);
            }
        }
        self.is_broken = false;
        Ok(responses)
    }

    /// The next response, and whether it is whole. It counts like a producer's request until the
    /// last of its bytes is dropped.
    async fn receive(&mut self, may_cut: bool) -> io::Result<(Bytes, bool)> {
        let reader = &mut self.stream.0;
        let claimed = within(reader.read_u32()).await? as usize;
        if claimed > RESPONSE_BYTES_MAX && !may_cut {
            let message =
                format!("the response claims {claimed} bytes, more than {RESPONSE_BYTES_MAX}");
            return Err(io::Error::other(message));
        }
        let length = claimed.min(RESPONSE_BYTES_MAX);
        let is_large = length > CONNECTION_RESERVE_BYTES;
        let lease =
            if is_large { Some(self.node.memory.uploads.claim(length).await) } else { None };
        let mut frame = Vec::with_capacity(length);
        within(async {
            while frame.len() < length {
                let rest = length - frame.len();
                if reader.read_buf(&mut (&mut frame).limit(rest)).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Ok(())
        })
        .await?;
        let frame = match lease {
            Some(lease) => lease.attach(frame.into()),
            None => frame.into(),
        };
        Ok((frame, length == claimed))
    }

    async fn log_in(&mut self, Login { scram, user, password }: &Login) -> Result<(), String> {
        self.call(SaslHandshake(scram.map_or("PLAIN", Mechanism::name))).await?;
        let Some(mechanism) = *scram else {
            return self.call(SaslAuthenticate(format!("\0{user}\0{password}"))).await.map(drop);
        };
        let nonce = self.node.tasks.random_id().simple().to_string();
        let first = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        let challenge = self.call(SaslAuthenticate(format!("n,,{first}"))).await?;
        let challenge = String::from_utf8_lossy(&challenge).into_owned();
        let parts = || {
            let both = attribute(&challenge, 'r').filter(|both| both.starts_with(&nonce))?;
            let iterations = attribute(&challenge, 'i')?.parse().ok();
            let iterations =
                iterations.filter(|it| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(it))?;
            Some((both, scram::from_text(attribute(&challenge, 's')?)?, iterations))
        };
        let (both, salt, iterations) = parts().ok_or("its SCRAM challenge is invalid")?;
        let password = password.clone();
        let salting = move || mechanism.salt(password.as_bytes(), &salt, iterations);
        let salted = self.node.tasks.blocking().run("scram", salting).await;
        let last = format!("c=biws,r={both}");
        let exchange = format!("{first},{challenge},{last}");
        let (proof, signature) =
            scram::prove(mechanism, &salted.ok_or("the broker is stopping")?, &exchange);
        let outcome =
            self.call(SaslAuthenticate(format!("{last},p={}", scram::to_text(&proof)))).await?;
        let signed = attribute(&String::from_utf8_lossy(&outcome), 'v').and_then(scram::from_text);
        if signed == Some(signature) {
            Ok(())
        } else {
            Err("it does not know the password".to_owned())
        }
    }
}

async fn dial(node: &Node, source: &Source, host: &str, address: &str) -> Result<Halves, String> {
    if let Some(sandbox) = &node.tasks.sandbox {
        return sandbox.connect(address).await.map_err(|error| error.to_string());
    }
    let socket = TcpStream::connect(address).await.map_err(|error| error.to_string())?;
    socket.set_nodelay(true).map_err(|error| error.to_string())?;
    let Some(config) = &source.tls else {
        let (reader, writer) = socket.into_split();
        return Ok((Box::new(reader), Box::new(writer)));
    };
    let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
    let stream = TlsConnector::from(Arc::clone(config)).connect(name, socket).await;
    let stream =
        stream.map_err(|error| match error.get_ref().and_then(|it| it.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(
                rustls::CertificateError::UnknownIssuer | rustls::CertificateError::BadSignature,
            )) => {
                "its certificate's CA is not trusted; name that CA's certificate in `ca`".to_owned()
            }
            _ => tidemark_tls::explain(&error),
        })?;
    let (reader, writer) = tokio::io::split(stream);
    Ok((Box::new(reader), Box::new(writer)))
}

async fn within<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    match timeout(RESPONSE_TIMEOUT, work).await {
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(io::Error::other("it closed the connection"))
        }
        outcome => outcome.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
    }
}

fn explain(error: ResponseError) -> String {
    match error {
        ResponseError::Refused(code, message) if message.is_empty() => error_name(code),
        ResponseError::Refused(code, message) => format!("{}: {message}", error_name(code)),
        other => other.to_string(),
    }
}

/// Kafka's name for an error code.
pub(super) fn error_name(code: i16) -> String {
    let known = tidemark_protocol::kafka::ResponseError::try_from_code(code);
    known.map_or_else(|| format!("error {code}"), |error| format!("{error:?}"))
}
