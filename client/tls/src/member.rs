//! The identity in a certificate issued by the cluster's CA.

use std::fmt;

use rustls::pki_types::{CertificateDer, ServerName};
use webpki::EndEntityCert;

const ADMINISTRATOR: &str = "tidemark:admin";
const NODE_PREFIX: &str = "tidemark:node:";
/// Domain of the nodes' names in certificates. `.internal` is reserved for private use, so no name service has them.
const NODE_DOMAIN: &str = ".tidemark.internal";
/// The name that all nodes' certificates have.
pub(crate) const ANY_NODE: &str = "node.tidemark.internal";

/// Who has `cluster.pem`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Member {
    /// A node of the cluster, by its `node_id`.
    Node(u32),
    Administrator,
}

impl Member {
    /// Reads it from a certificate that has been verified against the cluster's authority. `None`: it belongs to
    /// neither.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = EndEntityCert::try_from(certificate).ok()?;
        certificate.valid_uri_names().find_map(|name| match name.strip_prefix(NODE_PREFIX) {
            Some(node) => node.parse().ok().map(Self::Node),
            None => (name == ADMINISTRATOR).then_some(Self::Administrator),
        })
    }

    /// Its name in a certificate, as a URI.
    pub(crate) fn uri(self) -> String {
        match self {
            Self::Node(node) => format!("{NODE_PREFIX}{node}"),
            Self::Administrator => ADMINISTRATOR.to_owned(),
        }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(out, "node {node}"),
            Self::Administrator => out.write_str("the administrator"),
        }
    }
}

/// The name that a node's certificate has for other members, wherever the node is.
pub fn node_name(node: u32) -> ServerName<'static> {
    server_name(node_host(node))
}

/// The name that the certificate of each node has, for members that do not know which one they connect to.
pub fn any_node_name() -> ServerName<'static> {
    server_name(ANY_NODE.to_owned())
}

fn server_name(host: String) -> ServerName<'static> {
    host.try_into().expect("letters, digits, hyphens and dots are a host name")
}

pub(crate) fn node_host(node: u32) -> String {
    format!("node-{node}{NODE_DOMAIN}")
}

/// Whether only a node itself may have this name in its certificate.
pub(crate) fn is_reserved(host: &str) -> bool {
    host.to_ascii_lowercase().ends_with(NODE_DOMAIN)
}
