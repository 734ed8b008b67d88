//! A connection to one broker of a source. Errors are sentences for the operator.

mod dial;
mod login;

use std::{fmt, io, sync::Arc, time::Duration};

use bytes::{BufMut as _, Bytes};
use tidemark_controller::names::quote;
use tidemark_mirror_core::kafka::{
    self, ApiVersions, CLIENT_ID, Call, Fetch, Metadata, ResponseError, Versions,
};
use tidemark_node::Node;
use tidemark_protocol::limits::BATCH_BYTES_MAX;
use tidemark_runtime::{memory::CONNECTION_RESERVE_BYTES, sandbox::Halves};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{Instant, sleep_until, timeout},
};

use self::login::Session;
use crate::source::Source;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest that the source's quota may hold back the next request.
const THROTTLE_MAX: Duration = Duration::from_mins(5);
/// Room for the largest batch. Of a longer response to a fetch, this much is read.
const RESPONSE_BYTES_MAX: usize = BATCH_BYTES_MAX + (8 << 20);
/// Requests that are sent before their responses are read.
pub(super) const PIPELINED_MAX: usize = 32;

pub(super) struct Connection {
    node: Arc<Node>,
    address: String,
    stream: Halves,
    versions: Versions,
    /// `None` unless the login expires.
    session: Option<Box<Session>>,
    client_id: String,
    correlation: i32,
    /// Whether a response is unread, wholly or in part.
    is_broken: bool,
    /// When the source's quota allows the next request.
    throttled_until: Option<Instant>,
    /// The size of all requests and responses since [`Self::take_traffic`].
    traffic_bytes: u64,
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
        host: &str,
        port: u16,
        cluster_id: Option<&str>,
    ) -> Result<Self, String> {
        let (mut it, renewal) = Self::logged_in(node, source, host, port).await?;
        let found = it.call(Metadata::BROKERS).await.map_err(hint)?.id;
        if let Some(id) = cluster_id.filter(|id| *id != found) {
            let (address, found, key) = (it.address, quote(&found), source.bootstrap_key());
            return Err(format!(
                "{address} belongs to cluster {found}, but the mirror copies cluster {id}; correct {key}"
            ));
        }
        it.session = Session::new(renewal, source, host, port, &found);
        Ok(it)
    }

    /// Connects, and learns the versions of the broker's requests. It does not log in.
    pub(super) async fn connect(
        node: &Arc<Node>,
        source: &Source,
        host: &str,
        port: u16,
    ) -> Result<Self, String> {
        let (address, stream) = dial::dial(node, source, host, port).await?;
        let (node, versions, session) = (Arc::clone(node), Versions::default(), None);
        let mut it = Self {
            node,
            address,
            stream,
            versions,
            session,
            client_id: source.client_id().unwrap_or(CLIENT_ID).to_owned(),
            correlation: 0,
            is_broken: false,
            throttled_until: None,
            traffic_bytes: 0,
        };
        it.negotiate().await.map_err(hint)?;
        Ok(it)
    }

    pub(super) fn is_usable(&self) -> bool {
        !self.is_broken
    }

    /// For how long the source's quota still holds back the next request.
    pub(super) fn pause(&self) -> Duration {
        self.throttled_until.map_or(Duration::ZERO, |at| at.duration_since(Instant::now()))
    }

    pub(super) fn take_traffic(&mut self) -> u64 {
        std::mem::take(&mut self.traffic_bytes)
    }

    /// The version that a call is sent in. Fails if the broker has none that the mirror has too.
    pub(super) fn version<C: Call>(&self, call: &C) -> Result<i16, String> {
        let lack = || format!("{} {}", self.address, self.versions.lack(call));
        self.versions.of(call).ok_or_else(lack)
    }

    pub(super) fn is_tidemark(&self) -> bool {
        self.versions.is_tidemark()
    }

    /// Asks which versions the broker supports.
    async fn negotiate(&mut self) -> Result<(), String> {
        let mut next = Some(*ApiVersions::VERSIONS.end());
        while let Some(version) = next {
            self.versions = self.exchange(&[ApiVersions], &[version]).await?.remove(0);
            next = self.versions.retry_in(version);
        }
        Ok(())
    }

    pub(super) async fn call<C: Call>(&mut self, call: C) -> Result<C::Response, String> {
        Ok(self.call_all(&[call]).await?.remove(0))
    }

    /// Takes at most [`PIPELINED_MAX`] calls.
    pub(super) async fn call_all<C: Call>(
        &mut self,
        calls: &[C],
    ) -> Result<Vec<C::Response>, String> {
        if let Some(at) = self.throttled_until.filter(|at| *at > Instant::now()) {
            sleep_until(at).await;
        }
        self.renew_session().await?;
        let versions: Result<Vec<_>, _> = calls.iter().map(|call| self.version(call)).collect();
        self.exchange(calls, &versions?).await
    }

    async fn exchange<C: Call>(
        &mut self,
        calls: &[C],
        versions: &[i16],
    ) -> Result<Vec<C::Response>, String> {
        // A Tidemark source recognizes a mirror by the client id of this request.
        let client_id = if C::KEY == ApiVersions::KEY { CLIENT_ID } else { &self.client_id };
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
            requests.extend_from_slice(&kafka::encode(client_id, call, (version, correlation)));
            self.correlation = correlation.wrapping_add(1);
        }
        let address = self.address.clone();
        let failed = |why: &dyn fmt::Display| format!("{} to {address} failed: {why}", C::NAME);
        self.is_broken = true;
        self.traffic_bytes += requests.len() as u64;
        let writer = &mut self.stream.1;
        let sent = within(async { writer.write_all(&requests).await.and(writer.flush().await) });
        sent.await.map_err(|error| failed(&error))?;
        let mut responses = Vec::new();
        for (call, numbers) in numbered() {
            let may_cut = C::KEY == Fetch::KEY && calls.len() == 1;
            let (frame, is_whole) = self.receive(may_cut).await.map_err(|error| failed(&error))?;
            self.traffic_bytes += frame.len() as u64;
            let (response, throttle_ms) = kafka::decode(call, numbers, frame);
            if throttle_ms > 0 && self.versions.throttles_clients() {
                let at =
                    Instant::now() + Duration::from_millis(throttle_ms.into()).min(THROTTLE_MAX);
                self.throttled_until = self.throttled_until.max(Some(at));
                if calls.len() > responses.len() + 1 {
                    // The source does not read the next request of the pipeline before then.
                    sleep_until(at).await;
                }
            }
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
}

/// For a failure of the first requests.
fn hint(why: String) -> String {
    why + "; check whether the source requires TLS, mTLS or SASL"
}

async fn within<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    match timeout(RESPONSE_TIMEOUT, work).await {
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(io::Error::other("it closed the connection"))
        }
        outcome => outcome.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
    }
}

pub(super) fn explain(error: ResponseError) -> String {
    match error {
        ResponseError::Refused(code, message) if message.is_empty() => error_name(code),
        ResponseError::Refused(code, message) => format!("{}: {message}", error_name(code)),
        malformed @ ResponseError::Malformed(_) => malformed.to_string(),
    }
}

/// Kafka's name for an error code.
pub(super) fn error_name(code: i16) -> String {
    let known = tidemark_protocol::kafka::ResponseError::try_from_code(code);
    known.map_or_else(|| format!("error {code}"), |error| format!("{error:?}"))
}
