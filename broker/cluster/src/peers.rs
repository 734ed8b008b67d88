//! The other nodes of the cluster, and the shared connections to them.
//!
//! A node responds in request order. One-way messages and pings therefore have their own
//! connection, as does each kind of request, so that a request blocked on a slow disk does not look
//! like a dead node.
//!
//! A one-way message is dropped while there is no connection; its sender repeats it. Lost
//! connections are reported, because they are the earliest sign that a process has exited.

use std::{
    collections::HashMap,
    fmt,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, Failure, NodeId,
    api::Request,
    backoff::Schedule,
    messages::{IntroduceRequest, MetadataRequest},
};
use tidemark_runtime::tasks::Tasks;
use tokio::{sync::mpsc, time::Instant};

use crate::{addresses::Addresses, copies::Process, peer::Peer, presence::Presence};

/// The pauses after failures to reach a node.
const RETRY: Schedule = Schedule::doubling(Duration::from_millis(20), Duration::from_millis(500));
/// How often a node that is connected is asked for a sign of life, and how long it may take.
const PING_INTERVAL: Duration = Duration::from_millis(500);
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Lost connections that may wait to be reported.
const LOST_QUEUED_MAX: usize = 256;

/// Connections to other nodes, made when they are wanted. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    shared: Arc<Shared>,
}

struct Shared {
    tasks: Tasks,
    addresses: Addresses,
    links: Mutex<HashMap<NodeId, Link>>,
    questions: Mutex<HashMap<(NodeId, u16), Peer>>,
    lost: mpsc::Sender<NodeId>,
    presence: Presence,
}

#[derive(Default)]
struct Link {
    peer: Option<Peer>,
    is_dialing: bool,
    failures: u32,
    not_before: Option<Instant>,
}

impl fmt::Debug for Peers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Peers").finish_non_exhaustive()
    }
}

impl Peers {
    /// The second value names nodes whose connection was lost.
    pub fn new(tasks: Tasks, addresses: Addresses) -> (Self, mpsc::Receiver<NodeId>) {
        let (lost, losses) = mpsc::channel(LOST_QUEUED_MAX);
        let (links, questions) = (Mutex::default(), Mutex::default());
        let presence = Presence::default();
        let shared = Shared { tasks, addresses, links, questions, lost, presence };
        (Self { shared: Arc::new(shared) }, losses)
    }

    pub fn addresses(&self) -> &Addresses {
        &self.shared.addresses
    }

    /// Notes that a node has connected from `ip`. Returns its process, unless it does not name one.
    pub fn introduced(&self, introduction: &IntroduceRequest, ip: IpAddr) -> Option<Arc<Process>> {
        let (node, addresses) = (introduction.node, self.addresses());
        let named = introduction.process.zip(introduction.directory);
        let noted = named.and_then(|(id, directory)| addresses.introduced(node, id, directory));
        let (process, has_rival) = noted.unzip();
        if !process.as_ref().is_some_and(|it| it.is_copy()) {
            addresses.connected_from(node, ip);
        }
        if has_rival == Some(true) {
            let peers = self.clone();
            self.shared.tasks.spawn("find-original", async move {
                let Shared { tasks, addresses, .. } = &*peers.shared;
                if addresses.find_original(tasks, node).await == Some(true)
                    && let Some(peer) = peers.known(node)
                {
                    peer.close();
                }
            });
        }
        process
    }

    /// Sends a message that has no answer, or drops it.
    pub fn post<R: Request>(&self, node: NodeId, request: &R, payload: Bytes) {
        let peer = {
            let mut links = self.links();
            let link = links.entry(node).or_default();
            match link.peer.clone().filter(|peer| !peer.is_closed()) {
                Some(peer) => peer,
                None => return self.dial(node, link),
            }
        };
        if !peer.post(request, payload) {
            tracing::trace!(node, api = R::API.name(), "a message was dropped");
        }
    }

    /// Sees to it that there will be a connection before anything is to be sent: what is posted
    /// without one is dropped.
    pub fn keep(&self, node: NodeId) {
        let mut links = self.links();
        let link = links.entry(node).or_default();
        if link.peer.as_ref().is_none_or(Peer::is_closed) {
            self.dial(node, link);
        }
    }

    /// Whether there is a connection. If not, there will be one as soon as the node can be reached.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.keep(node);
        self.known(node).is_some()
    }

    /// The connection to a node, made now if there is none.
    pub async fn link(&self, node: NodeId) -> Result<Peer, Failure> {
        match self.known(node) {
            Some(peer) => Ok(peer),
            None => self.connect(node).await,
        }
    }

    fn known(&self, node: NodeId) -> Option<Peer> {
        let peer = self.links().get(&node)?.peer.clone();
        peer.filter(|peer| !peer.is_closed())
    }

    /// Whether a node has gone so lately that the controller may not have decided about it yet.
    pub(crate) async fn has_just_gone(&self, node: NodeId) -> bool {
        self.shared.presence.has_just_gone(self, node).await
    }

    /// For how long this node has known a fenced broker to be fenced.
    pub fn fenced_for(&self, node: NodeId) -> Duration {
        self.shared.presence.fenced_for(node)
    }

    /// Notes which brokers are fenced, for [`Peers::fenced_for`], for as long as the metadata changes.
    pub async fn follow_fenced(self) {
        self.shared.presence.follow(self.shared.addresses.images.clone()).await;
    }

    /// Asks a node, on a connection that is there or one that is made now. Fails soon when the node
    /// gives no sign of life.
    pub async fn ask<R: Request>(
        &self,
        node: NodeId,
        request: &R,
        wait: Duration,
    ) -> Result<(R::Response, Bytes), Failure> {
        self.connection_for(node, R::API.number()).await?.ask(request, wait).await
    }

    /// Like [`Self::ask`], for a request with a payload.
    pub async fn ask_with<R: Request>(
        &self,
        node: NodeId,
        request: &R,
        payload: Bytes,
        wait: Duration,
    ) -> Result<R::Response, Failure> {
        self.connection_for(node, R::API.number()).await?.ask_with(request, payload, wait).await
    }

    /// Like [`Self::ask`], for a response without a payload.
    pub async fn call<R: Request>(
        &self,
        node: NodeId,
        request: &R,
        wait: Duration,
    ) -> Result<R::Response, Failure> {
        self.connection_for(node, R::API.number()).await?.call(request, wait).await
    }

    pub(crate) async fn connection_for(&self, node: NodeId, api: u16) -> Result<Peer, Failure> {
        self.keep(node);
        let known = self.questions().get(&(node, api)).cloned();
        if let Some(peer) = known.filter(|peer| !peer.is_closed()) {
            return Ok(peer);
        }
        let Shared { tasks, addresses, .. } = &*self.shared;
        let (peer, _pushes) = addresses.connect(tasks, node).await?;
        let mut questions = self.questions();
        let known = questions.entry((node, api)).or_insert_with(|| peer.clone());
        // Another task may have been faster.
        if known.is_closed() {
            *known = peer;
        }
        Ok(known.clone())
    }

    /// Connects, and keeps the connection for others.
    async fn connect(&self, node: NodeId) -> Result<Peer, Failure> {
        let Shared { tasks, addresses, .. } = &*self.shared;
        let (peer, _pushes) = addresses.connect(tasks, node).await?;
        let mut links = self.links();
        let link = links.entry(node).or_default();
        // Another task may have been faster.
        if let Some(known) = link.peer.clone().filter(|known| !known.is_closed()) {
            return Ok(known);
        }
        *link = Link { peer: Some(peer.clone()), is_dialing: link.is_dialing, ..Link::default() };
        self.watch(node, peer.clone());
        Ok(peer)
    }

    fn dial(&self, node: NodeId, link: &mut Link) {
        let now = Instant::now();
        if link.is_dialing || link.not_before.is_some_and(|not_before| now < not_before) {
            return;
        }
        link.is_dialing = true;
        let peers = self.clone();
        self.shared.tasks.spawn("dial", async move {
            let connected = peers.connect(node).await;
            let mut links = peers.links();
            let link = links.entry(node).or_default();
            link.is_dialing = false;
            if connected.is_err() {
                link.failures = link.failures.saturating_add(1);
                let pause = RETRY.pause(link.failures, peers.shared.tasks.random_seed());
                link.not_before = Some(Instant::now() + pause);
            }
        });
    }

    fn watch(&self, node: NodeId, peer: Peer) {
        let (peers, lost) = (self.clone(), self.shared.lost.clone());
        let shutdown = self.shared.tasks.shutdown().clone();
        self.shared.tasks.spawn("peer-watch", async move {
            let watch = async {
                tokio::select! {
                    biased;
                    () = peer.closed() => {}
                    () = silence(&peer) => {
                        tracing::debug!(node, "a node has stopped responding");
                        peer.close();
                    }
                }
                // Requests that wait for an answer fail now.
                peers.questions().retain(|(of, _), asked| {
                    if *of == node {
                        asked.close();
                    }
                    *of != node
                });
                // Full: so much is lost that one more makes no difference.
                lost.try_send(node).ok();
            };
            shutdown.or_stop(watch).await;
        });
    }

    fn questions(&self) -> MutexGuard<'_, HashMap<(NodeId, u16), Peer>> {
        self.shared.questions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn links(&self) -> MutexGuard<'_, HashMap<NodeId, Link>> {
        self.shared.links.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Completes when the peer no longer answers. What swallows bytes without closing is not noticed
/// otherwise by those who only send.
async fn silence(peer: &Peer) {
    loop {
        tokio::time::sleep(PING_INTERVAL).await;
        if let Err(Failure { code: ErrorCode::Timeout, .. }) =
            peer.ask(&MetadataRequest::NO_TOPICS, PING_TIMEOUT).await
        {
            return;
        }
    }
}

/// How long the node `me` waits after so many failures in a row to reach another.
pub fn pause(failures: u32, me: NodeId) -> Duration {
    RETRY.pause(failures, me.into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tidemark_controller::{Image, IncarnationId, Record};
    use tidemark_protocol::DirectoryId;
    use tidemark_runtime::tasks::Shutdown;
    use tokio::{
        net::{TcpListener, TcpStream},
        sync::watch,
    };

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    async fn accepted(listener: &TcpListener) -> TcpStream {
        let accepted = tokio::time::timeout(TIMEOUT, listener.accept()).await;
        accepted.expect("a connection comes").expect("it is accepted").0
    }

    /// Completes when a connection has come, while the node is kept connected as its owner does:
    /// again and again.
    async fn kept(peers: &Peers, listener: &TcpListener) -> TcpStream {
        let keeping = async {
            loop {
                peers.keep(2);
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            stream = accepted(listener) => stream,
            () = keeping => unreachable!("it goes on"),
        }
    }

    /// A node that has moved: the others still have its old address, in the setting or in the
    /// metadata.
    #[tokio::test]
    async fn a_node_is_found_by_the_address_that_is_still_right() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        for (configured, registered) in [(1, port), (port, 1)] {
            let mut image = Image::default();
            let moved = Record::BrokerRegistered {
                broker_id: 2,
                incarnation: IncarnationId([2; 16]),
                directory: DirectoryId([2; 16]),
                host: "127.0.0.1".to_owned(),
                port: registered,
                rack: None,
                supports_access: true,
            };
            image.apply(0, &[moved]).expect("the first entry");
            let (_images, images) = watch::channel(Arc::new(image));
            let configured = BTreeMap::from([(2, format!("127.0.0.1:{configured}"))]);
            let shutdown = Shutdown::new();
            let addresses = Addresses::new(configured, images);
            let (peers, _losses) = Peers::new(Tasks::new(shutdown.clone()), addresses);
            let _stream = kept(&peers, &listener).await;
            shutdown.start();
        }
    }

    #[tokio::test]
    async fn a_node_is_connected_to_again_before_anything_is_to_be_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let (_images, images) = watch::channel(Arc::new(Image::default()));
        let addresses = Addresses::new(BTreeMap::from([(2, address)]), images);
        let shutdown = Shutdown::new();
        let (peers, _losses) = Peers::new(Tasks::new(shutdown.clone()), addresses);
        let first = kept(&peers, &listener).await;
        drop(first);
        let _second = kept(&peers, &listener).await;
        shutdown.start();
    }
}
