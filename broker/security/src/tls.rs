//! This node's certificates. They are issued from `security_dir`, renewed at run time, and used for
//! both incoming and outgoing connections.

mod certificate;
mod enforcement;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fmt, io,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, Once, PoisonError},
    time::Duration,
};

use rustls::{
    ClientConfig, ServerConfig,
    pki_types::CertificateDer,
    server::{Acceptor, ClientHello},
};
use tidemark_controller::Image;
use tidemark_protocol::NodeId;
use tidemark_runtime::{
    clock::Clock,
    config::NodeConfig,
    health::{Health, Reason},
    tasks::Shutdown,
};
use tidemark_tls::{
    AuthorityError, CERTIFICATE_VALID, ClientAuthority, KEY_TYPES, MEMBER_PROTOCOL, Member,
    clients::Strictness,
    directory::{
        CLIENT_AUTHORITY_FILE, DirectoryError, Files, TOKEN_ISSUER_FILE, create_authority,
    },
    is_validity_error, node_name, x509,
};
use tokio::{net::TcpStream, sync::watch, task::spawn_blocking};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, client, server};
use x509_cert::der::DateTime;

pub(crate) use self::certificate::principal;
pub use self::enforcement::UNSECURED_FILE;
use self::{certificate::end_of_first, enforcement::Enforcement};
use crate::{
    access::Identity,
    login::{IssuerConfig, Issuers},
};

/// The first byte of a TLS connection, which is the type of a handshake record.
pub const TLS_FIRST_BYTE: u8 = 22;
/// How often the directory is read again. Kubernetes swaps links, which no watch on a file reports.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// Certificates are valid for [`CERTIFICATE_VALID`], and are reissued after this time.
const RENEWED_AFTER_MS: i64 = 24 * 60 * 60 * 1000;
/// How long a member with another time is reported after its last handshake. Nodes retry much sooner.
const CLOCK_MISMATCH_KEPT_MS: u64 = 30_000;
/// The maximum number of server names, as clients ask for them, for which a certificate is kept.
const NAMES_KEPT_MAX: usize = 64;

/// The security of this node's connections. It exists if `security_dir` is set.
pub struct Tls {
    dir: PathBuf,
    node: NodeId,
    strictness: Strictness,
    /// The names by which clients may reach this node without sending a server name.
    hosts: Vec<String>,
    clock: Clock,
    keys: Mutex<Arc<Keys>>,
    issuers: watch::Sender<Arc<Issuers>>,
    enforcement: Enforcement,
    /// See [`Self::clock_mismatch`]. The time is monotonic.
    clock_mismatch: Mutex<Option<(IpAddr, u64)>>,
}

/// The certificates and TLS configurations that are derived from one state of the directory.
struct Keys {
    files: Files,
    made_at_ms: i64,
    /// When the first of the certificates expires, since the Unix epoch.
    valid_until: Duration,
    authority: tidemark_tls::Authority,
    dialing: Arc<ClientConfig>,
    members: Arc<ServerConfig>,
    /// The server configuration with the certificate that the directory has for clients, if any.
    own: Option<Arc<ServerConfig>>,
    clients: ClientAuthority,
    /// Limits the warning about a client certificate without a name to one a day.
    nameless_client: Once,
    /// The server configurations with certificates that were issued for the names that clients ask
    /// for.
    named: Mutex<BTreeMap<String, Arc<ServerConfig>>>,
}

impl Tls {
    /// Reads the directory. `None`: the setting is empty. A node that is a cluster of its own makes what is missing.
    pub async fn open(
        config: &NodeConfig,
        clock: &Clock,
    ) -> Result<Option<Arc<Self>>, DirectoryError> {
        let Some(dir) = config.security_dir.clone() else { return Ok(None) };
        let node = config.node_id;
        let clock = clock.clone();
        let is_alone = config.controllers.is_empty();
        let advertised = config
            .advertised_address
            .iter()
            .chain(config.controllers.get(&node))
            .chain(config.advertised_listeners.values());
        let mut hosts = vec!["localhost".to_owned()];
        hosts.extend(advertised.filter_map(|address| Some(host_of(address)?.to_owned())));
        hosts.extend(rustix::system::uname().nodename().to_str().ok().map(str::to_owned));
        hosts.extend_from_slice(&config.tls_names);
        let data_dir = config.data_dir.clone();
        let strictness = if config.legacy_client_certificates {
            Strictness::Legacy
        } else {
            Strictness::Current
        };
        let open = move || {
            let files = match Files::read_certificates(&dir) {
                Err(DirectoryError::Missing { .. }) if is_alone => {
                    let path = create_authority(&dir, wall(&clock))?;
                    tracing::info!(path = %path.display(), "created the cluster CA");
                    Files::read_certificates(&dir)?
                }
                read => read?,
            };
            let keys = Mutex::new(Arc::new(Keys::make(&dir, files, node, strictness, &clock)?));
            let issuers = load_issuers(&dir, IssuerConfig::read_all(&dir)?, &Issuers::default())?;
            let issuers = watch::Sender::new(issuers);
            let enforcement = Enforcement::read(&data_dir);
            Ok(Some(Arc::new(Self {
                dir,
                node,
                strictness,
                hosts,
                clock,
                keys,
                issuers,
                enforcement,
                clock_mismatch: Mutex::default(),
            })))
        };
        spawn_blocking(open).await.expect("reading a few files does not panic")
    }

    /// Whether nodes without a certificate are refused, and never connected to.
    pub fn is_enforced(&self) -> bool {
        self.enforcement.is_in_force()
    }

    /// Refuses nodes without a certificate until the cluster's metadata is known and says otherwise. For the first start
    /// of a node, and for one that has settled in a cluster that enforces ACLs.
    pub async fn enforce(&self) {
        self.enforcement.begin().await;
    }

    /// Whether this node has run without `security_dir`, and [`Self::settle`] has not been called since.
    /// Meanwhile it does not begin to refuse nodes without a certificate.
    pub fn is_new(&self) -> bool {
        self.enforcement.is_new()
    }

    pub async fn settle(&self) {
        self.enforcement.settle().await;
    }

    /// Follows the cluster's metadata on whether nodes need a certificate, until shutdown.
    pub async fn follow(self: Arc<Self>, images: watch::Receiver<Arc<Image>>, shutdown: Shutdown) {
        self.enforcement.follow(images, shutdown).await;
    }

    /// Looks for replaced files, renews the certificates and fetches the keys of token issuers, until shutdown.
    pub async fn keep(self: Arc<Self>, health: Health, shutdown: Shutdown) {
        tokio::join!(
            self.watch_files(health, &shutdown),
            shutdown.or_stop(self.fetch_token_keys())
        );
    }

    async fn fetch_token_keys(&self) {
        let mut changes = self.issuers.subscribe();
        loop {
            let issuers = Arc::clone(&changes.borrow_and_update());
            let fetching = async {
                issuers.fetch_keys().await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                changed = changes.changed() => changed.expect("`self` has the sender"),
                () = fetching => {}
            }
        }
    }

    async fn watch_files(self: &Arc<Self>, health: Health, shutdown: &Shutdown) {
        let mut said = String::new();
        while shutdown.or_stop(tokio::time::sleep(LOOK_INTERVAL)).await.is_some() {
            let tls = Arc::clone(self);
            let looked = spawn_blocking(move || tls.look()).await;
            match looked.expect("reading a few files does not panic") {
                Ok(()) => {
                    said.clear();
                    health.clear(Reason::SecurityFiles);
                }
                Err(error) => {
                    let why = self.explain(&error);
                    // Logged once a day, not for as long as it lasts.
                    if why != said {
                        tracing::warn!("{why}");
                        health.raise(Reason::SecurityFiles, why.clone());
                        said = why;
                    }
                }
            }
        }
    }

    /// Certificates and token issuers are reloaded independently, so that a bad file of one kind does not block the other.
    fn look(&self) -> Result<(), DirectoryError> {
        let certificates = self.reload_certificates();
        let issuers = self.reload_issuers();
        certificates.and(issuers)
    }

    fn reload_issuers(&self) -> Result<(), DirectoryError> {
        let known = Arc::clone(&self.issuers.borrow());
        let configs = IssuerConfig::read_all(&self.dir)?;
        if !known.are_from(&configs) {
            self.issuers.send_replace(load_issuers(&self.dir, configs, &known)?);
        }
        Ok(())
    }

    /// Files that cannot be used change nothing. The certificates are then renewed from the files
    /// that are already in use.
    fn reload_certificates(&self) -> Result<(), DirectoryError> {
        let known = self.keys();
        let make = |files| {
            Keys::make(&self.dir, files, self.node, self.strictness, &self.clock).map(Arc::new)
        };
        let replaced = Files::read_certificates(&self.dir)
            .and_then(|files| (files != known.files).then(|| make(files)).transpose());
        if let Ok(Some(keys)) = replaced {
            *self.lock() = keys;
            tracing::info!(dir = %self.dir.display(), "reloaded the security files; new connections use them");
            return Ok(());
        }
        // The clock may have been set back, to when they were not valid yet.
        let age_ms = self.clock.wall_ms() - known.made_at_ms;
        if !(0..RENEWED_AFTER_MS).contains(&age_ms) {
            *self.lock() = make(known.files.clone())?;
        }
        replaced.map(|_| ())
    }

    /// What it means that the directory has something that cannot be used.
    fn explain(&self, error: &DirectoryError) -> String {
        let until = DateTime::from_unix_duration(self.keys().valid_until);
        let until = until.map_or_else(|_| "then".to_owned(), |until| until.to_string());
        format!(
            "{error}; the broker keeps using the previous files, and its certificates are valid \
             until {until}"
        )
    }

    /// Seconds until the first certificate expires, negative once it has.
    pub fn valid_seconds(&self) -> f64 {
        self.keys().valid_until.as_secs_f64() - wall(&self.clock).as_secs_f64()
    }

    /// Answers a client's handshake. Members of the cluster show a certificate, and are known by it.
    pub async fn accept(
        &self,
        socket: TcpStream,
        reached: SocketAddr,
    ) -> io::Result<(server::TlsStream<TcpStream>, Identity)> {
        self.accept_with(socket, reached, &[]).await
    }

    /// Like [`Self::accept`], and agrees by ALPN on the first of these protocols that the client offers. A
    /// client that offers only others is still accepted.
    pub async fn accept_with(
        &self,
        socket: TcpStream,
        reached: SocketAddr,
        protocols: &[&[u8]],
    ) -> io::Result<(server::TlsStream<TcpStream>, Identity)> {
        let peer = socket.peer_addr();
        let begun = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let hello = begun.client_hello();
        let keys = self.keys();
        let is_offered =
            |name: &[u8]| hello.alpn().is_some_and(|mut offered| offered.any(|one| one == name));
        if !is_offered(MEMBER_PROTOCOL) {
            let config = keys.for_client(&hello, reached.ip(), &self.hosts, &self.clock);
            let mut config = config.map_err(io::Error::other)?;
            if let Some(agreed) = protocols.iter().find(|name| is_offered(name)) {
                Arc::make_mut(&mut config).alpn_protocols = vec![agreed.to_vec()];
            }
            let stream = begun.into_stream(config).await?;
            let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            // Whatever other names it has: the authority may be one that does not know this cluster.
            let identity = shown.map_or(Identity::Anonymous, |shown| keys.identify(shown));
            return Ok((stream, identity));
        }
        let stream = begun.into_stream(Arc::clone(&keys.members)).await.inspect_err(|error| {
            if let Ok(peer) = peer
                && is_validity_error(error)
            {
                let mut last = self.clock_mismatch.lock().unwrap_or_else(PoisonError::into_inner);
                *last = Some((peer.ip(), self.clock.monotonic_ms()));
            }
        })?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let identity = match certificate.and_then(Member::of) {
            Some(Member::Node(node)) => Identity::Node(node),
            Some(Member::Administrator) => Identity::Administrator,
            None => {
                return Err(io::Error::new(
                    io::ErrorKind::PermissionDenied,
                    "its certificate does not identify a member of the cluster",
                ));
            }
        };
        Ok((stream, identity))
    }

    /// The address of a member whose handshake has recently failed on a certificate's period of validity.
    /// Members issue their own certificates, so its clock or this node's is wrong.
    pub fn clock_mismatch(&self) -> Option<IpAddr> {
        let (peer, at_ms) = (*self.clock_mismatch.lock().unwrap_or_else(PoisonError::into_inner))?;
        (self.clock.monotonic_ms().saturating_sub(at_ms) <= CLOCK_MISMATCH_KEPT_MS).then_some(peer)
    }

    /// Makes a connection to a node secure. Fails if another one is at the other end.
    pub async fn connect(
        &self,
        socket: TcpStream,
        node: NodeId,
    ) -> io::Result<client::TlsStream<TcpStream>> {
        let config = Arc::clone(&self.keys().dialing);
        TlsConnector::from(config).connect(node_name(node), socket).await
    }

    /// Whose tokens clients may log in with.
    pub fn token_issuers(&self) -> Option<Arc<Issuers>> {
        Some(Arc::clone(&self.issuers.borrow())).filter(|issuers| !issuers.is_empty())
    }

    fn keys(&self) -> Arc<Keys> {
        Arc::clone(&self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Keys>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Tls").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Keys {
    fn make(
        dir: &Path,
        files: Files,
        node: NodeId,
        strictness: Strictness,
        clock: &Clock,
    ) -> Result<Self, DirectoryError> {
        let authority = files.authority(dir)?;
        let unusable = |source: AuthorityError| DirectoryError::Authority {
            path: dir.join(tidemark_tls::directory::AUTHORITY_FILE),
            source,
        };
        let made_at_ms = clock.wall_ms();
        let now = wall(clock);
        let dialing = authority.member_client(Member::Node(node), now).map_err(unusable)?;
        let members = authority.member_server(node, now).map_err(unusable)?;
        let clients = files.clients(dir, strictness)?;
        // Not an error: the other CAs in the file work, and so do clients that authenticate otherwise.
        for subject in x509::unsupported_keys(files.clients.as_deref().unwrap_or_default()) {
            tracing::warn!(
                path = %dir.join(CLIENT_AUTHORITY_FILE).display(),
                "clients of the CA {subject:?} cannot connect, because its key type is not \
                 supported; supported types: {KEY_TYPES}"
            );
        }
        let own = files.own_server(dir, &clients)?;
        let shown = files.own.as_ref().and_then(|(chain, _)| end_of_first(chain));
        let valid_until = shown.into_iter().fold(now + CERTIFICATE_VALID, Duration::min);
        Ok(Self {
            files,
            made_at_ms,
            valid_until,
            authority,
            dialing: Arc::new(dialing),
            members: Arc::new(members),
            own: own.map(Arc::new),
            clients,
            nameless_client: Once::new(),
            named: Mutex::default(),
        })
    }

    /// A client whose certificate has no name stays anonymous, and can still authenticate with SASL.
    fn identify(&self, certificate: &CertificateDer<'_>) -> Identity {
        match principal(certificate) {
            Ok(name) => Identity::External(name),
            Err(error) => {
                self.nameless_client.call_once(|| {
                    tracing::warn!(
                        "treating a client as anonymous despite its certificate: {error}"
                    );
                });
                Identity::Anonymous
            }
        }
    }

    /// The server configuration with a certificate for the name that the client asks for. Without a
    /// name, the certificate covers all known names of this node: clients send no IP addresses, and
    /// some send no short names.
    fn for_client(
        &self,
        hello: &ClientHello<'_>,
        reached: IpAddr,
        hosts: &[String],
        clock: &Clock,
    ) -> Result<Arc<ServerConfig>, AuthorityError> {
        if let Some(own) = &self.own {
            return Ok(Arc::clone(own));
        }
        let asked =
            hello.server_name().map_or_else(|| reached.to_canonical().to_string(), str::to_owned);
        let known = || self.named.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(config) = known().get(&asked) {
            return Ok(Arc::clone(config));
        }
        let mut names = vec![asked.clone(), reached.to_canonical().to_string()];
        names.extend_from_slice(hosts);
        names.sort_unstable();
        names.dedup();
        let config = Arc::new(self.authority.host_server(&names, &self.clients, wall(clock))?);
        let mut known = known();
        if known.len() >= NAMES_KEPT_MAX {
            known.clear();
        }
        known.insert(asked, Arc::clone(&config));
        Ok(config)
    }
}

fn load_issuers(
    dir: &Path,
    configs: Vec<IssuerConfig>,
    previous: &Issuers,
) -> Result<Arc<Issuers>, DirectoryError> {
    let unusable = |why| DirectoryError::Tokens { path: dir.join(TOKEN_ISSUER_FILE), why };
    let issuers = Issuers::new(configs, previous).map_err(unusable)?;
    issuers.log_key_files();
    Ok(Arc::new(issuers))
}

fn wall(clock: &Clock) -> Duration {
    Duration::from_millis(u64::try_from(clock.wall_ms()).unwrap_or(0))
}

/// The host of `host:port`, without the brackets of an IPv6 address.
fn host_of(address: &str) -> Option<&str> {
    let (host, _port) = address.rsplit_once(':')?;
    Some(host.trim_start_matches('[').trim_end_matches(']'))
}
