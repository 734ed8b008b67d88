//! Which connections a broker admits at its connection limit.

use std::{net::SocketAddr, time::Duration};

use futures_util::future::select_all;
use tidemark_controller::AccessChange;
use tidemark_protocol::{
    frame::{PREFACE_BYTES, Preface},
    messages::{ChangeAccessRequest, MetadataRequest, Operation, Quota, QuotaEntity},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    time::timeout,
};

use super::{
    harness::{Client, TestBroker, WAIT_MAX},
    rights::{allow, change, until_enforced},
};

/// Connects from this local address. Returns `None` if the broker does not serve the connection.
async fn served(from: [u8; 4], broker: SocketAddr) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((from, 0).into()).unwrap();
    let mut stream = socket.connect(broker).await.unwrap();
    // An error means that the broker has already closed the connection.
    stream.write_all(&Preface::OURS.encode()).await.ok()?;
    stream.read_exact(&mut [0; PREFACE_BYTES]).await.ok()?;
    Some(stream)
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_leave_their_connections_open_do_not_lock_out_other_nodes() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let settings = [("max_connections", "20")];
    let broker = TestBroker::start_with(dirs[0].path(), &settings).await;
    let controllers = format!("1@{}", broker.address);
    let settings = [("node_id", "2"), ("roles", "broker"), ("controllers", &*controllers)];
    let other = TestBroker::start_with(dirs[1].path(), &settings).await;
    assert_eq!(other.address.ip().to_string(), "127.0.0.1");

    let mut clients = Vec::new();
    while let Some(client) = served([127, 0, 0, 2], broker.address).await {
        clients.push(client);
        assert!(clients.len() <= 20, "there is no limit");
    }
    assert!(served([127, 0, 0, 1], broker.address).await.is_some(), "the other node is let in");
    assert!(served([127, 0, 0, 2], broker.address).await.is_none(), "and no other address");
    let mut on_the_same_host = broker.connect().await;
    on_the_same_host.send(&MetadataRequest::default(), bytes::Bytes::new()).await;
    let closed = timeout(WAIT_MAX, on_the_same_host.closed_by_broker()).await;
    closed.expect("a client keeps a connection that is reserved for nodes");
    let settings = [("node_id", "3"), ("roles", "broker"), ("controllers", &*controllers)];
    let joining = timeout(WAIT_MAX, TestBroker::start_with(dirs[2].path(), &settings)).await;
    joining.expect("a new node is locked out").stop().await;
    other.stop().await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_that_never_send_a_byte_make_room_near_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start_with(dir.path(), &[("max_connections", "8")]).await;
    let mut silent = Vec::new();
    for _ in 0..8 {
        silent.push(TcpStream::connect(broker.address).await.unwrap());
    }
    assert!(served([127, 0, 0, 2], broker.address).await.is_none(), "it is at its limit");
    let closing = silent.iter_mut().map(|stream| Box::pin(stream.read_u8()));
    timeout(WAIT_MAX, select_all(closing)).await.unwrap().0.unwrap_err();
    // A connection counts until its task has ended, which is just after its socket has closed.
    let admitted = async { while served([127, 0, 0, 2], broker.address).await.is_none() {} };
    timeout(WAIT_MAX, admitted).await.unwrap();
    broker.stop().await;
}

/// An ACL lets these clients read a topic without authenticating.
#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_clients_are_evicted_at_the_connection_limit() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start_with(dir.path(), &[("max_connections", "20")]).await;
    let mut node = broker.connect().await.introduced().await;
    let rule = allow(Operation::Read, "prices");
    change(&mut node, vec![AccessChange::AddRule(rule), AccessChange::Enforce(true)]).await;
    until_enforced(&broker).await;
    let mut readers = Vec::new();
    for _ in 0..100 {
        readers.extend(served([127, 0, 0, 1], broker.address).await);
    }
    assert_eq!(readers.len(), 100, "each was let in, in place of an earlier one");
    change(&mut node, Vec::new()).await;
    broker.stop().await;
}

/// The clients use the node's own address, and outnumber the slots that are reserved for nodes.
#[tokio::test(flavor = "multi_thread")]
async fn clients_that_never_log_in_do_not_lock_out_other_nodes() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let secure = ("security_dir", dirs[2].path().to_str().unwrap());
    let settings = [("max_connections", "20"), secure];
    let broker = TestBroker::start_with(dirs[0].path(), &settings).await;
    let mut unauthenticated = Vec::new();
    for _ in 0..400 {
        unauthenticated.extend(served([127, 0, 0, 1], broker.address).await);
    }
    let controllers = format!("1@{}", broker.address);
    let settings = [("node_id", "2"), ("roles", "broker"), ("controllers", &*controllers), secure];
    let other = TestBroker::start_with(dirs[1].path(), &settings).await;
    assert_eq!(unauthenticated.len(), 400, "each was let in, in place of an earlier one");
    other.stop().await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_may_connect_long_before_its_first_request_unless_it_has_to_log_in() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let open = TestBroker::start(dirs[0].path()).await;
    let secure = [("security_dir", dirs[2].path().to_str().unwrap())];
    let secured = TestBroker::start_with(dirs[1].path(), &secure).await;
    let mut early = TcpStream::connect(open.address).await.unwrap();
    let mut unauthenticated = TcpStream::connect(secured.address).await.unwrap();
    let closed = timeout(Duration::from_secs(20), unauthenticated.read_u8()).await;
    closed.expect("it may stay").expect_err("the broker speaks first");
    assert!(timeout(Duration::from_secs(1), early.read_u8()).await.is_err(), "it is closed, too");
    Client::greet(early).await.unwrap().ask(&MetadataRequest::default()).await.unwrap();
    open.stop().await;
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_connects_although_its_address_is_over_its_connection_quota() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let broker = TestBroker::start(dirs[0].path()).await;
    let controllers = format!("1@{}", broker.address);
    let settings = [("node_id", "2"), ("roles", "broker"), ("controllers", &*controllers)];
    let other = TestBroker::start_with(dirs[1].path(), &settings).await;
    let mut admin = broker.connect().await;
    let entity = QuotaEntity { ip: Some("127.0.0.1".to_owned()), ..QuotaEntity::default() };
    let quota = Quota { connection_creation_rate: Some(1), ..Quota::default() };
    let (set_quotas, timeout_ms) = (vec![(entity, quota)], 9_000);
    let set = ChangeAccessRequest { set_quotas, timeout_ms, ..ChangeAccessRequest::default() };
    assert_eq!(admin.ask(&set).await.unwrap().changes, [Ok(())]);
    let inner = broker.inner();
    let account = inner.quotas.of_address(&inner.image(), broker.address.ip(), inner.clock.now());
    account.unwrap().reserve(1000, inner.clock.now());

    let mut client = broker.connect().await;
    client.send(&MetadataRequest::default(), bytes::Bytes::new()).await;
    timeout(WAIT_MAX, client.closed_by_broker()).await.expect("it is served over its quota");
    assert!(broker.metrics().contains("tidemark_connections_rejected_total{reason=\"quota\"} 1"));
    other.stop().await;
    // The broker becomes ready only after it has registered.
    TestBroker::start_with(dirs[1].path(), &settings).await.stop().await;
    broker.stop().await;
}
