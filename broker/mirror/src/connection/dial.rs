//! Opens the socket to a broker of a source, with TLS if its file asks for it.

use std::{sync::Arc, time::Duration};

use rustls::pki_types::ServerName;
use tidemark_controller::names::quote;
use tidemark_node::Node;
use tidemark_runtime::{config::listeners::join_address, sandbox::Halves};
use tidemark_source::Tls;
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::TlsConnector;

use crate::source::Source;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the address as messages show it, and the stream.
pub(super) async fn dial(
    node: &Node,
    source: &Source,
    host: &str,
    port: u16,
) -> Result<(String, Halves), String> {
    if !source.allows(host) {
        let (host, key) = (quote(host), source.hosts_key());
        return Err(format!("the source advertises {host}; add it to {key} if that is right"));
    }
    let address = join_address(host, port);
    let dialing = timeout(CONNECT_TIMEOUT, Box::pin(connect(node, source, host, &address)));
    let stream = dialing.await.unwrap_or_else(|_| Err("timed out".to_owned()));
    let stream = stream.map_err(|why| format!("cannot connect to {address}: {why}"))?;
    Ok((address, stream))
}

async fn connect(
    node: &Node,
    source: &Source,
    host: &str,
    address: &str,
) -> Result<Halves, String> {
    if let Some(sandbox) = &node.tasks.sandbox {
        return sandbox.connect(address).await.map_err(|error| error.to_string());
    }
    let found = lookup_host(address).await.map_err(|error| error.to_string())?;
    let allowed: Vec<_> = found.filter(|it| source.allows_address(host, it.ip())).collect();
    if allowed.is_empty() {
        let key = source.hosts_key();
        return Err(format!("its address is link-local; add it to {key} if that is right"));
    }
    let socket = TcpStream::connect(&*allowed).await.map_err(|error| error.to_string())?;
    socket.set_nodelay(true).map_err(|error| error.to_string())?;
    let Some(tls) = &source.tls else {
        let (reader, writer) = socket.into_split();
        return Ok((Box::new(reader), Box::new(writer)));
    };
    let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
    let stream = TlsConnector::from(Arc::clone(&tls.config)).connect(name, socket).await;
    let (reader, writer) = tokio::io::split(stream.map_err(|error| Tls::explain(&error))?);
    Ok((Box::new(reader), Box::new(writer)))
}
