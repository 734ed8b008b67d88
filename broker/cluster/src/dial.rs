//! Opens a byte stream to another node: resolves its name, secures the connection and exchanges
//! prefaces. The name is resolved again each time.

use std::{io, net::SocketAddr, time::Duration};

use tidemark_protocol::{
    NodeId,
    frame::{PREFACE_BYTES, Preface},
};
use tidemark_runtime::{
    platform,
    sandbox::{Halves, Sandbox},
};
use tidemark_security::tls::Tls;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, lookup_host},
    time::timeout,
};

/// How long connecting, the TLS handshake and the exchange of prefaces may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Data that is not acknowledged by the peer's kernel for this long ends the connection: after a cut the kernel's own
/// pauses would grow past the cut.
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(2);

/// How a connection to a node is protected.
#[derive(Clone, Copy, Debug)]
pub enum Protection<'a> {
    /// Not at all: this node has no certificates.
    Plain,
    /// mTLS with certificates of the cluster, so only the intended node can respond. `or_plain`: while the
    /// nodes of a running cluster get their certificates one after the other, those without are connected to all the
    /// same.
    Tls { tls: &'a Tls, node: NodeId, or_plain: bool },
}

/// Connects to `address` (`host:port`). Also returns whether the connection uses TLS.
pub async fn open(address: &str, protection: Protection<'_>) -> io::Result<(Halves, bool)> {
    if let Protection::Tls { tls, node, or_plain } = protection {
        let connecting = async {
            let socket = reach(address).await?;
            match tls.connect(socket, node).await {
                Ok(mut stream) => greet(&mut stream).await.map(|()| Some(stream)),
                // Only a refused handshake: a node that is starting or slow may have certificates.
                Err(error) if or_plain => {
                    tracing::debug!(%address, %error, "no secure connection to a node; trying a plain one");
                    Ok(None)
                }
                Err(error) => Err(io::Error::other(tidemark_tls::explain(&error))),
            }
        };
        // A session of TLS is large, and every future that may connect would have room for it.
        if let Some(stream) = within(Box::pin(connecting)).await? {
            let (reader, writer) = tokio::io::split(stream);
            return Ok(((Box::new(reader), Box::new(writer)), true));
        }
    }
    let connecting = async {
        let mut socket = reach(address).await?;
        greet(&mut socket).await?;
        Ok(socket)
    };
    let (reader, writer) = within(connecting).await?.into_split();
    Ok(((Box::new(reader), Box::new(writer)), false))
}

/// Connects over a simulated network.
pub(super) async fn open_in(sandbox: &dyn Sandbox, address: &str) -> io::Result<Halves> {
    let connecting = async {
        let (mut reader, mut writer) = sandbox.connect(address).await?;
        greet(&mut tokio::io::join(&mut reader, &mut writer)).await?;
        Ok((reader, writer))
    };
    within(connecting).await
}

async fn within<T>(connecting: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let connected = timeout(CONNECT_TIMEOUT, connecting).await;
    connected.map_err(|_elapsed| io::Error::from(io::ErrorKind::TimedOut))?
}

async fn reach(address: &str) -> io::Result<TcpStream> {
    let socket = dial(lookup_host(address).await?.collect()).await?;
    socket.set_nodelay(true)?;
    platform::limit_unacknowledged_time(&socket, UNACKNOWLEDGED_TIMEOUT)?;
    Ok(socket)
}

/// Connects to the first of a name's addresses that answers. One that is silent leaves the others their share of the time.
async fn dial(candidates: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let shares = u32::try_from(candidates.len()).unwrap_or(u32::MAX).max(1);
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    for candidate in candidates {
        match timeout(CONNECT_TIMEOUT / shares, TcpStream::connect(candidate)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last = error,
            Err(_elapsed) => last = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(last)
}

async fn greet(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    stream.write_all(&Preface::OURS.encode()).await?;
    stream.flush().await?;
    let mut theirs = [0; PREFACE_BYTES];
    stream.read_exact(&mut theirs).await?;
    let theirs = Preface::decode(&theirs).map_err(io::Error::other)?;
    match Preface::OURS.negotiate(theirs) {
        Some(_version) => Ok(()),
        None => Err(io::Error::other("the node supports no common protocol version")),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_address_that_is_silent_does_not_hide_the_others_of_its_name() {
        // With its queue full the kernel answers no connection.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = socket.listen(0).unwrap();
        let silent_address = silent.local_addr().unwrap();
        let _queued = TcpStream::connect(silent_address).await.unwrap();
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = node.local_addr().unwrap();
        let dialing = timeout(CONNECT_TIMEOUT, dial(vec![silent_address, node]));
        assert_eq!(dialing.await.unwrap().unwrap().peer_addr().unwrap(), node);
    }
}
