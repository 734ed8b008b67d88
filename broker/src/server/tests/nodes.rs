//! Internode requests, and their rejection when the sender is not a node.

use std::{fs, sync::Arc};

use bytes::Bytes;
use serde::de::IgnoredAny;
use tidemark_cluster::{dial::Protection, peer::Peer};
use tidemark_protocol::{
    DirectoryId, ErrorCode, Failure,
    api::Api,
    messages::{
        ChangeAccessRequest, FetchMetadataRequest, IntroduceRequest, MeasureLagRequest,
        MetadataRequest, QuorumHelloRequest,
    },
};
use tidemark_runtime::{
    clock::{Clock, ManualClock},
    config::NodeConfig,
    tasks::{Shutdown, Tasks},
};
use tidemark_security::tls::Tls;
use tidemark_service::cluster::health;
use tidemark_tls::{Authority, Member, any_node_name};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::Duration,
};
use tokio_rustls::TlsConnector;

use super::{
    harness::{Client, TestBroker, WAIT_MAX, now_ms},
    rights::{head, samples},
    users::{ROOT, SHOP, all, verifier},
};

/// Sends `MeasureLag`, which only nodes may send.
async fn measure(client: &mut Client) -> Result<(), Failure> {
    let request = MeasureLagRequest { offsets: Vec::new() };
    client.call(&request, Bytes::new()).await.0.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_cannot_send_internode_requests() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = broker.connect().await;
    let refused = measure(&mut client).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::NotAuthorized, "{refused}");
    assert!(refused.message.contains("measure_lag"), "{refused}");
    measure(&mut client.introduced().await).await.unwrap();

    // Not even the requests that precede a registration.
    let follow = FetchMetadataRequest {
        node: 9,
        from_index: 0,
        previous_term: 0,
        max_wait_ms: 0,
        snapshot_position: None,
    };
    let refused = broker.connect().await.call(&follow, Bytes::new()).await.0.unwrap_err();
    assert!(refused.message.contains("upgraded to 0.5.0 first"), "{refused}");
    broker.stop().await;
}

/// This happens when a configuration is copied and only partly changed.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_id_must_match_its_certificate() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let secure = ("security_dir", dirs[0].path().to_str().unwrap());
    let broker = TestBroker::start_with(dirs[1].path(), &[secure]).await;
    let settings = [secure, ("data_dir", dirs[2].path().to_str().unwrap()), ("node_id", "3")];
    let config = NodeConfig::with(&settings).unwrap();
    let tls = Tls::open(&config, &Clock::start()).await.unwrap().unwrap();
    let tasks = Tasks::new(Shutdown::new());
    let protection = Protection::Tls { tls: &tls, node: 1, or_plain: false };
    let address = broker.address.to_string();
    let (peer, _pushes) = Peer::connect(&tasks, &address, protection).await.unwrap();
    let ask = async |node| {
        let request = QuorumHelloRequest {
            node,
            directory: DirectoryId([3; 16]),
            cluster_id: String::new(),
            controllers: Vec::new(),
        };
        peer.ask(&request, WAIT_MAX).await.map(drop)
    };
    ask(3).await.unwrap();
    let refused = ask(4).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::NotAuthorized);
    let words = "belongs to node 3, but quorum_hello came from node 4";
    assert!(refused.message.contains(words), "{refused}");
    tasks.shutdown().start();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_the_clock_of_a_node_whose_certificate_is_not_valid_yet() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let secure = ("security_dir", dirs[0].path().to_str().unwrap());
    let broker = TestBroker::start_with(dirs[1].path(), &[secure]).await;
    let settings = [secure, ("data_dir", dirs[2].path().to_str().unwrap()), ("node_id", "3")];
    let hands = Arc::<ManualClock>::default();
    hands.set(0, Clock::start().wall_ms() + 3 * 86_400_000);
    let config = NodeConfig::with(&settings).unwrap();
    let tls = Tls::open(&config, &Clock::with_hands(hands)).await.unwrap().unwrap();
    let protection = Protection::Tls { tls: &tls, node: 1, or_plain: false };
    let (tasks, address) = (Tasks::new(Shutdown::new()), broker.address.to_string());
    let is_noted = || {
        let mut findings = health::findings(&broker.inner()).into_iter();
        findings.any(|it| it.message.contains("127.0.0.1") && it.message.contains("clocks"))
    };
    assert!(!is_noted());
    // The broker may note the failure only after it has sent its alert.
    let dialing = async {
        while !is_noted() {
            Peer::connect(&tasks, &address, protection).await.map(drop).unwrap_err();
        }
    };
    tokio::time::timeout(WAIT_MAX, dialing).await.expect("health does not name the clock");
    broker.stop().await;
}

fn is_for_nodes(api: Api) -> bool {
    let later = [
        Api::ProbeAddress,
        Api::MirrorProgress,
        Api::MirrorOffsets,
        Api::RegistryStore,
        Api::OpenQueue,
        Api::WriteQueues,
        Api::MeasureQueues,
        Api::DescribeLogs,
        Api::RaiseLogStarts,
        Api::NodeStatus,
        Api::ReadReplica,
        Api::BackupProgress,
        Api::ConsistentCut,
        Api::RestoreQueue,
        Api::ListMirrorOffsets,
        Api::ExportQueues,
        Api::MirrorQueues,
        Api::AuditStore,
    ];
    let original = (Api::QuorumMessage..=Api::WriteMarkers).contains(&api);
    (original && api != Api::Introduce) || later.contains(&api)
}

/// Asserts that every internode request of this client is rejected.
async fn assert_internode_requests_fail<S: AsyncRead + AsyncWrite + Unpin>(
    who: &str,
    mut client: Client<S>,
    cluster_id: &str,
) {
    let may_end_transactions = who.starts_with("administrator");
    // The client claims to be a node.
    let introduction = IntroduceRequest::new(1, cluster_id.to_owned(), 5);
    client.send(&introduction, Bytes::new()).await;
    for (api, header) in samples(is_for_nodes) {
        client.send_frame(Ok(head(api, &header, 0)), Bytes::new()).await;
        if matches!(api, Api::QuorumMessage | Api::ReplicaPositions) {
            // These requests have no response.
            continue;
        }
        let answer = client.receive_frame().await;
        assert_eq!(answer.api, api.number(), "{who}");
        let outcome: Result<IgnoredAny, Failure> = answer.message().unwrap();
        if api == Api::WriteMarkers && may_end_transactions {
            assert!(outcome.is_ok(), "{who}");
            continue;
        }
        let refused = outcome.err().map(|failure| failure.code);
        assert_eq!(refused, Some(ErrorCode::NotAuthorized), "{who} {api:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_internode_api_rejects_peers_that_are_not_nodes() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let secure = dirs[0].path();
    let now = Duration::from_millis(now_ms().try_into().unwrap());
    let [company, foreign] = [(); 2].map(|()| Authority::generate(now).unwrap());
    let trusted = |text: &str| Authority::parse(text.as_bytes()).unwrap().trusted_pem().to_owned();
    fs::write(secure.join("client-ca.crt"), trusted(&company)).unwrap();
    let settings = [("security_dir", secure.to_str().unwrap())];
    let broker = TestBroker::start_with(dirs[1].path(), &settings).await;
    let cluster = fs::read_to_string(secure.join("cluster.pem")).unwrap();

    // Connects with a certificate of this authority, as a cluster member or as a client.
    let connect = async |authority: &str, member, is_member| {
        let authority = format!("{authority}{}", trusted(&cluster));
        let authority = Authority::parse(authority.as_bytes()).unwrap();
        let mut config = authority.member_client(member, now).unwrap();
        let name = if is_member { any_node_name() } else { "localhost".try_into().unwrap() };
        if !is_member {
            config.alpn_protocols.clear();
        }
        let socket = TcpStream::connect(broker.address).await?;
        Client::greet(TlsConnector::from(Arc::new(config)).connect(name, socket).await?).await
    };
    let administrator = async || connect(&cluster, Member::Administrator, true).await.unwrap();
    let mut admin = administrator().await;
    let cluster_id = admin.ask(&MetadataRequest::default()).await.unwrap().cluster_id;
    let users = ChangeAccessRequest {
        set_verifiers: [ROOT, SHOP].map(|user| (user.to_owned(), verifier())).into(),
        add_rules: all().collect(),
        timeout_ms: 10_000,
        ..ChangeAccessRequest::default()
    };
    let changed = admin.ask(&users).await.unwrap().changes;
    assert!(changed.iter().all(Result::is_ok), "{changed:?}");

    assert_internode_requests_fail("nobody", broker.connect().await, &cluster_id).await;
    assert_internode_requests_fail(
        "user",
        broker.connect().await.logged_in(SHOP).await,
        &cluster_id,
    )
    .await;
    let root = broker.connect().await.logged_in(ROOT).await;
    assert_internode_requests_fail("administrator by rules", root, &cluster_id).await;
    assert_internode_requests_fail("administrator", administrator().await, &cluster_id).await;
    for member in [Member::Node(1), Member::Administrator] {
        // The company's CA is trusted only for user names, whatever else its certificates claim.
        let client = connect(&company, member, false).await.unwrap();
        assert_internode_requests_fail(
            &format!("a client that calls itself {member}"),
            client,
            &cluster_id,
        )
        .await;
        for authority in [&company, &foreign] {
            assert!(connect(authority, member, true).await.is_err(), "{member}");
        }
        assert!(connect(&foreign, member, false).await.is_err(), "{member}");
    }
    broker.stop().await;
}
