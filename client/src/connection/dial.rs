//! Resolves and connects to an address, and negotiates the protocol version.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tidemark_protocol::frame::{PREFACE_BYTES, Preface};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, lookup_host},
    time::{sleep, timeout},
};

use super::stream::Stream;
use crate::{error::ConnectError, security::Security};

/// After this much silence from one address, the name's next address is tried as well.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// Connects to the first of the name's addresses that answers. Resolves the name on every call, so
/// that it finds a broker that has moved.
pub(super) async fn dial(
    address: &Arc<str>,
    security: &Security,
    limit: Duration,
) -> Result<Stream, ConnectError> {
    let timed_out = |_| ConnectError::TimedOut { address: address.clone(), after: limit };
    timeout(limit, dial_without_timeout(address, security)).await.map_err(timed_out)?
}

async fn dial_without_timeout(
    address: &Arc<str>,
    security: &Security,
) -> Result<Stream, ConnectError> {
    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if !has_port || address.contains([',', ' ', '/']) {
        return Err(ConnectError::BadAddress { address: address.to_string() });
    }
    let resolved: Vec<SocketAddr> = lookup_host(&**address)
        .await
        .map_err(|source| ConnectError::Resolve {
            address: address.clone(),
            source: source.into(),
        })?
        .collect();
    race(resolved, address, security).await
}

/// Connects to all candidates, each a little later than the one before, and returns the first
/// connection that agrees on a version.
async fn race(
    candidates: Vec<SocketAddr>,
    address: &Arc<str>,
    security: &Security,
) -> Result<Stream, ConnectError> {
    let nowhere = io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    let mut last = ConnectError::Refused { address: address.clone(), source: nowhere.into() };
    let mut candidates = candidates.into_iter();
    let mut dialing = FuturesUnordered::new();
    loop {
        if let Some(candidate) = candidates.next() {
            dialing.push(connect(candidate, address, security));
        }
        let next_attempt = sleep(NEXT_ADDRESS_AFTER);
        tokio::select! {
            biased;
            dialed = dialing.next() => match dialed {
                Some(Ok(stream)) => return Ok(stream),
                // Another server at this address says more than a refused connection.
                Some(Err(error)) if last.is_retriable() => last = error,
                Some(Err(_)) => {}
                None => return Err(last),
            },
            () = next_attempt, if candidates.len() > 0 => {}
        }
    }
}

#[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "it has no settings then"))]
async fn connect(
    candidate: SocketAddr,
    address: &Arc<str>,
    security: &Security,
) -> Result<Stream, ConnectError> {
    let io_error =
        |error: io::Error| ConnectError::Refused { address: address.clone(), source: error.into() };
    let mut socket = TcpStream::connect(candidate).await.map_err(io_error)?;
    // No delay (Nagle) is needed: the writer already gathers frames.
    socket.set_nodelay(true).map_err(io_error)?;
    #[cfg(feature = "tls")]
    if let Some(tls) = &security.tls {
        let socket = Arc::new(socket);
        let mut stream = Box::new(tls.handshake(Arc::clone(&socket), address).await?);
        negotiate(&mut stream, address).await.map_err(|error| match error {
            ConnectError::Refused { source, .. } if source.kind() == io::ErrorKind::InvalidData => {
                crate::security::failed(&source, address)
            }
            error => error,
        })?;
        return Ok(Stream::Tls { stream, socket });
    }
    negotiate(&mut socket, address).await?;
    Ok(Stream::Plain(socket))
}

async fn negotiate(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    address: &Arc<str>,
) -> Result<(), ConnectError> {
    let io_error = |source: io::Error| ConnectError::Refused {
        address: address.clone(),
        source: source.into(),
    };
    stream.write_all(&Preface::OURS.encode()).await.map_err(io_error)?;
    stream.flush().await.map_err(io_error)?;
    let mut answer = [0; PREFACE_BYTES];
    match stream.read_exact(&mut answer).await {
        Ok(_) => {}
        // A broker that is shutting down may close the connection without an answer. Another kind
        // of server answers something else.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            return Err(io_error(io::Error::new(error.kind(), "it closed the connection")));
        }
        Err(error) => return Err(io_error(error)),
    }
    let theirs = Preface::decode(&answer)
        .map_err(|_| ConnectError::NotTidemark { address: address.clone() })?;
    if Preface::OURS.negotiate(theirs).is_none() {
        let (min, max) = (theirs.min, theirs.max);
        return Err(ConnectError::Version { address: address.clone(), min, max });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_silent_address_does_not_delay_the_others_of_its_name() {
        // The kernel accepts the connection, but no program answers.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let broker = tidemark_fake::FakeBroker::start().await.unwrap();
        let broker: SocketAddr = broker.address().parse().unwrap();
        let candidates = vec![silent.local_addr().unwrap(), broker];
        let name = "cluster:9092".into();
        let security = Security::default();
        let dialing = race(candidates, &name, &security);
        let stream = timeout(Duration::from_secs(20), dialing).await.unwrap().unwrap();
        let Stream::Plain(stream) = stream else { panic!("nothing asked for TLS") };
        assert_eq!(stream.peer_addr().unwrap(), broker);
    }
}
