//! SASL/PLAIN on a connection without TLS from another machine.

use std::{net::SocketAddr, sync::Arc};

use bytes::BytesMut;
use tidemark_mirror::Mirrors;
use tidemark_runtime::tasks::Shutdown;
use tidemark_security::{access::Identity, quotas::Admitted};
use tokio::net::TcpListener;

use super::*;
use crate::server::{
    greeting::{Greeted, Protocol},
    listener::{AcceptedConnection, Services, serve_requests},
};

/// A loopback connection whose peer the broker takes for another machine.
async fn connect_as_remote(broker: &TestBroker) -> Kafka {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Kafka::connect(listener.local_addr().unwrap()).await;
    let greeted = Greeted {
        stream: listener.accept().await.unwrap().0.into(),
        protocol: Protocol::Kafka,
        received: BytesMut::new(),
        identity: Identity::Anonymous,
    };
    let (local_address, peer) = (broker.address, SocketAddr::from(([192, 0, 2, 1], 1)));
    let (broker, leave) = (broker.inner(), Shutdown::new());
    let mirrors = Arc::new(Mirrors::new(&broker));
    let services = Services { broker: Arc::clone(&broker), mirrors, api: None };
    let slot = broker.slots.acquire(peer.ip(), leave.clone());
    let connection = AcceptedConnection { peer, admitted: Admitted::Anyone, leave, slot };
    broker.tasks.clone().spawn("connection", async move {
        serve_requests(&services, greeted, local_address, connection).await;
    });
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_needs_tls_unless_the_operator_allows_it() {
    for (is_allowed, expected) in [("false", UNSUPPORTED_MECHANISM), ("true", 0)] {
        let dir = tempfile::tempdir().unwrap();
        let settings = [("sasl_plain_without_tls", is_allowed)];
        let broker = TestBroker::start_with(dir.path(), &settings).await;
        let set_verifiers = secret("shop", b"salt");
        change(&broker, ChangeAccessRequest { set_verifiers, ..no_change() }).await;
        let mut client = connect_as_remote(&broker).await;
        assert_eq!(choose(&mut client, 1, "PLAIN").await.0, expected);
        if expected == 0 {
            assert_eq!(say(&mut client, "\0shop\0secret").await.error_code, 0);
        }
        drop(client);
        broker.stop().await;
    }
}
