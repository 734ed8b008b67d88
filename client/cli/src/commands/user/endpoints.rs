//! Determines the broker addresses and CA certificates that a new user's clients need.
//!
//! The administrator's connection cannot reveal them: it is always served a certificate issued from
//! `cluster.pem`, whereas clients are served `tls.crt` if the broker has one. This module therefore
//! connects as a client would. It takes CA certificates only from local files, never from the
//! network.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidemark_tls::{
    client_config,
    directory::{OWN_CA_FILE, OWN_CERTIFICATE_FILE},
    explain, pem_certificates, root_certificates, system_certificates, trusts,
};
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time::timeout};
use tokio_rustls::{
    TlsConnector,
    rustls::{self, pki_types::ServerName},
};

use crate::{exit::CliError, format::output, target::Environment};

/// Time limit for a handshake at an address that the operator gave.
const GIVEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for an advertised address, which may be unreachable from this machine.
const ADVERTISED_TIMEOUT: Duration = Duration::from_secs(3);

/// What goes into a client's settings.
pub(super) struct Endpoints {
    pub(super) brokers: Vec<String>,
    /// CA certificates in PEM format.
    pub(super) ca: String,
}

/// The outcome of a handshake.
enum Probe {
    /// The index of the first candidate that verifies the broker's certificate.
    Verified(usize),
    Rejected(String),
    Unreachable,
}

/// Keeps the addresses at which clients can verify the broker, and finds the CA certificates for them.
///
/// `own_ca` is what this program trusts. `fallback` is the advertised address of the broker that it has reached, for the
/// case that the broker's certificate is not valid for the `given` address.
pub(super) async fn verify(
    own_ca: &str,
    given: &[String],
    mut brokers: Vec<String>,
    fallback: Option<String>,
) -> Result<Endpoints, CliError> {
    let candidates = candidates(own_ca);
    let config = client_config(candidates.concat().as_bytes())
        .map_err(|error| CliError::error(format!("cannot load the CA certificates: {error}")))?;
    let connector = TlsConnector::from(Arc::new(config));
    let probe = async |address: &String| {
        let limit = if given.contains(address) { GIVEN_TIMEOUT } else { ADVERTISED_TIMEOUT };
        timeout(limit, probe(&connector, &candidates, address)).await.unwrap_or(Probe::Unreachable)
    };
    let mut probes = join_all(brokers.iter().map(&probe)).await;
    let is_rejected = probes.iter().any(|probe| matches!(probe, Probe::Rejected(_)));
    if let Some(fallback) = fallback.filter(|address| is_rejected && !brokers.contains(address)) {
        probes.push(probe(&fallback).await);
        brokers.push(fallback);
    }

    let (mut usable, mut needed, mut rejected) = (Vec::new(), Vec::new(), Vec::new());
    for (address, probe) in brokers.into_iter().zip(probes) {
        match probe {
            Probe::Rejected(reason) => rejected.push((address, reason)),
            Probe::Unreachable => usable.push(address),
            Probe::Verified(candidate) => {
                needed.push(candidate);
                usable.push(address);
            }
        }
    }
    if needed.is_empty() {
        return Err(unverified(rejected.last()));
    }
    // Clients go on to the advertised addresses, whichever one they start with.
    for (address, reason) in rejected.iter().filter(|(address, _)| !given.contains(address)) {
        output::note(format_args!(
            "warning: clients cannot verify the broker at {address}: {reason}"
        ));
    }
    needed.sort_unstable();
    needed.dedup();
    Ok(Endpoints { brokers: usable, ca: needed.into_iter().map(|at| &*candidates[at]).collect() })
}

/// Sets of CA certificates in PEM format, in order of preference. A file stays whole, since it holds two CAs during a
/// rotation.
fn candidates(own_ca: &str) -> Vec<String> {
    let Environment { security_dir, ca, .. } = Environment::read();
    let in_dir = |name| tidemark_text::read(security_dir.as_ref()?.join(name)).ok();
    let files = [ca.and_then(|path| tidemark_text::read(path).ok()), in_dir(OWN_CA_FILE)];
    let files = files.into_iter().flatten();
    let files = files.filter_map(|text| pem_certificates(text.as_bytes()).ok());
    let chain = in_dir(OWN_CERTIFICATE_FILE);
    let roots = chain.and_then(|chain| root_certificates(chain.as_bytes()).ok());
    let local = files.chain(roots).map(|certificates| certificates.concat());
    let local = local.filter(|text| client_config(text.as_bytes()).is_ok());
    [own_ca.to_owned()].into_iter().chain(local).chain(system_certificates()).collect()
}

async fn probe(connector: &TlsConnector, candidates: &[String], address: &str) -> Probe {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let Ok(name) = ServerName::try_from(host.to_owned()) else { return Probe::Unreachable };
    let Ok(socket) = TcpStream::connect(address).await else { return Probe::Unreachable };
    let mut stream = match connector.connect(name.clone(), socket).await {
        Ok(stream) => stream,
        Err(error)
            if error
                .get_ref()
                .is_some_and(<dyn std::error::Error + Send + Sync>::is::<rustls::Error>) =>
        {
            return Probe::Rejected(explain(&error));
        }
        Err(_) => return Probe::Unreachable,
    };
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let found = candidates.iter().position(|trusted| trusts(trusted.as_bytes(), chain, &name));
    // The outcome is known; a clean close only keeps the broker's log quiet.
    stream.shutdown().await.ok();
    found.map_or(Probe::Unreachable, Probe::Verified)
}

fn unverified(rejected: Option<&(String, String)>) -> CliError {
    let Some((address, reason)) = rejected else {
        return CliError::error(
            "no broker completed a TLS handshake for a client; nothing was changed",
        )
        .with_hint("check `tidemark cluster health`, and try again");
    };
    let message = format!(
        "nothing was changed, because clients could not verify the broker at {address}: {reason}"
    );
    CliError::error(message).with_hint(format!(
        "if the broker has its own `{OWN_CERTIFICATE_FILE}`, put the certificate of the CA that issued it into \
         TIDEMARK_SECURITY_DIR as `{OWN_CA_FILE}`, and set `advertised_address` to a name in `{OWN_CERTIFICATE_FILE}`"
    ))
}
