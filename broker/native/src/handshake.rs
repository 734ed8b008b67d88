//! The connection handshake, which determines the protocol and its version.

use std::io;

use bytes::BytesMut;
use tidemark_protocol::frame::{PREFACE_BYTES, Preface};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Why a connection is refused.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The first bytes belong to neither protocol.
    #[error("neither a Tidemark nor a Kafka client: the connection began with {first_bytes:?}")]
    OtherProtocol { first_bytes: String },
    #[error("the connection ended after {received} of the {PREFACE_BYTES} bytes of its preface")]
    Truncated { received: usize },
    #[error("no common protocol version: the client speaks {min} to {max}")]
    Version { min: u16, max: u16 },
    #[error("{0}")]
    Preface(String),
    #[error(
        "the client uses TLS, but this broker has no certificate; set `security_dir`, or disable \
         TLS in the client"
    )]
    TlsIsOff,
    #[error("TLS handshake failed: {}", tidemark_tls::explain(.0))]
    Tls(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads the client's preface, of which `received` is the beginning, and sends the broker's. Returns
/// the bytes that were read beyond the preface. The caller must apply a timeout.
pub async fn exchange_prefaces(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    mut received: BytesMut,
) -> Result<BytesMut, HandshakeError> {
    received.reserve(PREFACE_BYTES);
    let mut ended = false;
    loop {
        let compared = received.len().min(4);
        if received[..compared] != b"TIDE"[..compared] {
            let first_bytes = received[..compared].escape_ascii().to_string();
            return Err(HandshakeError::OtherProtocol { first_bytes });
        }
        if received.len() >= PREFACE_BYTES {
            break;
        }
        if ended {
            return Err(match received.len() {
                0 => io::Error::from(io::ErrorKind::UnexpectedEof).into(),
                received => HandshakeError::Truncated { received },
            });
        }
        ended = stream.read_buf(&mut received).await? == 0;
    }
    let preface = received.split_to(PREFACE_BYTES);
    let preface: &[u8; PREFACE_BYTES] = preface.first_chunk().expect("that many were split off");
    let preface = Preface::decode(preface);
    // The broker sends its preface even if it refuses the client's, so that the client learns which
    // versions the broker supports.
    stream.write_all(&Preface::OURS.encode()).await?;
    stream.flush().await?;
    let preface = preface.map_err(|error| HandshakeError::Preface(error.to_string()))?;
    match Preface::OURS.negotiate(preface) {
        Some(_version) => Ok(received),
        None => Err(HandshakeError::Version { min: preface.min, max: preface.max }),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Returns the error for a client that sends these bytes and then closes the connection.
    async fn refusal(sent: &[u8]) -> HandshakeError {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(sent).await.unwrap();
        client.shutdown().await.unwrap();
        let (mut accepted, _) = listener.accept().await.unwrap();
        exchange_prefaces(&mut accepted, BytesMut::new()).await.unwrap_err()
    }

    #[tokio::test]
    async fn a_truncated_preface_is_not_reported_as_another_protocol() {
        let cut = refusal(b"TIDE\0").await.to_string();
        assert_eq!(cut, "the connection ended after 5 of the 8 bytes of its preface");
        let other = refusal(b"GET / HTTP/1.1\r\n").await.to_string();
        assert!(other.ends_with(r#"began with "GET ""#), "{other}");
        assert!(matches!(refusal(b"").await, HandshakeError::Io(_)), "nothing was sent");
    }
}
