//! Tests of connections between nodes, depending on the certificates in their directories.

use std::fs;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, SanType,
};
use rustls::{
    pki_types::PrivateKeyDer,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tidemark_controller::{Record, access::AccessChange};
use tidemark_runtime::{clock::ManualClock, health::HealthState};
use tidemark_tls::directory::{AUTHORITY_FILE, TOKEN_KEYS_FILE};
use tokio::net::TcpListener;

use super::*;

async fn node(dir: &Path, id: &str) -> Arc<Tls> {
    node_at(dir, id, &Clock::start()).await
}

async fn node_at(dir: &Path, id: &str, clock: &Clock) -> Arc<Tls> {
    let (secure, data) = (dir.join("secure"), dir.join(id));
    fs::create_dir_all(&data).unwrap();
    let text = |path: &Path| path.display().to_string();
    let settings =
        [("security_dir", text(&secure)), ("data_dir", text(&data)), ("node_id", id.to_owned())];
    let settings: Vec<_> = settings.iter().map(|(name, value)| (*name, &**value)).collect();
    let config = NodeConfig::with(&settings).unwrap();
    Tls::open(&config, clock).await.unwrap().expect("the setting is set")
}

/// Connects to `node` at the address of `server`. Returns who the server takes the client for.
async fn connect(client: &Tls, server: &Tls, node: NodeId) -> io::Result<Identity> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let accepting = async { server.accept(listener.accept().await?.0, address).await };
    let connecting = async { client.connect(TcpStream::connect(address).await?, node).await };
    let (accepted, connected) = tokio::join!(accepting, connecting);
    connected?;
    Ok(accepted?.1)
}

#[tokio::test]
async fn replaced_files_count_for_new_connections() {
    let dir = tempfile::tempdir().unwrap();
    let (one, two) = (node(dir.path(), "1").await, node(dir.path(), "2").await);
    assert_eq!(connect(&one, &two, 2).await.unwrap(), Identity::Node(1));
    connect(&one, &two, 3).await.unwrap_err();

    let secret = dir.path().join("secure").join(AUTHORITY_FILE);
    fs::remove_file(&secret).unwrap();
    create_authority(&dir.path().join("secure"), wall(&two.clock)).unwrap();
    two.look().unwrap();
    connect(&one, &two, 2).await.unwrap_err();
    one.look().unwrap();
    assert_eq!(connect(&two, &one, 1).await.unwrap(), Identity::Node(2));

    // What cannot be used is reported, and changes nothing.
    fs::write(&secret, "half of a").unwrap();
    two.look().unwrap_err();
    connect(&one, &two, 2).await.unwrap();
}

#[tokio::test]
async fn certificates_are_renewed_each_day_beside_a_file_that_cannot_be_used() {
    let dir = tempfile::tempdir().unwrap();
    let (day_ms, today_ms) = (RENEWED_AFTER_MS, Clock::start().wall_ms());
    let (other, hands) = (node(dir.path(), "1").await, Arc::<ManualClock>::default());
    // Certificates are checked against the system's time, so the past is where this one is too old.
    hands.set(0, today_ms - 8 * day_ms);
    let late = node_at(dir.path(), "2", &Clock::with_hands(Arc::clone(&hands))).await;
    connect(&late, &other, 1).await.unwrap_err();
    assert!((late.valid_seconds() - CERTIFICATE_VALID.as_secs_f64()).abs() < 1.0);

    let secure = dir.path().join("secure");
    fs::write(secure.join(TOKEN_ISSUER_FILE), "issuer = \"a\"\naudience = \"b\"").unwrap();
    fs::write(secure.join(TOKEN_KEYS_FILE), "<html>502 Bad Gateway</html>").unwrap();
    hands.set(0, today_ms - 7 * day_ms - 1);
    let told = late.explain(&late.look().unwrap_err());
    assert!(told.contains(TOKEN_ISSUER_FILE) && told.contains("valid until 20"), "{told}");
    connect(&late, &other, 1).await.unwrap_err();
    hands.set(0, today_ms);
    late.look().unwrap_err();
    assert_eq!(connect(&late, &other, 1).await.unwrap(), Identity::Node(2));
    assert_eq!(connect(&other, &late, 2).await.unwrap(), Identity::Node(1));

    // A clock that was ahead has made certificates that are not valid yet.
    hands.set(0, today_ms + 2 * day_ms);
    late.look().unwrap_err();
    connect(&late, &other, 1).await.unwrap_err();
    hands.set(0, today_ms);
    late.look().unwrap_err();
    connect(&late, &other, 1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_file_that_cannot_be_used_shows_in_the_brokers_health() {
    let dir = tempfile::tempdir().unwrap();
    let (one, health) = (node(dir.path(), "1").await, Health::starting());
    let (secure, shutdown) = (dir.path().join("secure"), Shutdown::new());
    let trusted = secure.join(CLIENT_AUTHORITY_FILE);
    fs::write(&trusted, "half of a").unwrap();
    let mut states = health.changes();
    let watching = async {
        let is_told = |state: &HealthState| state.reasons.contains_key(&Reason::SecurityFiles);
        let told = states.wait_for(is_told).await.unwrap().reasons[&Reason::SecurityFiles].clone();
        fs::remove_file(&trusted).unwrap();
        states.wait_for(|state| !is_told(state)).await.unwrap();
        shutdown.start();
        told
    };
    let (told, ()) = tokio::join!(watching, one.keep(health.clone(), shutdown.clone()));
    assert!(told.contains(CLIENT_AUTHORITY_FILE), "{told}");
}

#[tokio::test]
async fn a_node_remembers_that_others_need_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let of = |enforced| {
        let mut image = Image::default();
        let changes = vec![AccessChange::Enforce(enforced)];
        image.apply(0, &[Record::AccessChanged { changes }]).unwrap();
        image
    };
    // Ends when there is no newer metadata.
    let follow = async |tls: &Arc<Tls>, image| {
        let (_, images) = watch::channel(Arc::new(image));
        Arc::clone(tls).follow(images, Shutdown::new()).await;
    };
    let first = node(dir.path(), "1").await;
    assert!(!first.is_enforced(), "a cluster that runs gets its certificates node by node");
    follow(&first, of(true)).await;
    assert!(first.is_enforced());

    // The next process begins with metadata that may be older.
    let second = node(dir.path(), "1").await;
    follow(&second, Image::default()).await;
    follow(&second, of(false)).await;
    assert!(second.is_enforced());
    // One that has seen both knows the order.
    follow(&first, of(false)).await;
    assert!(!first.is_enforced() && !node(dir.path(), "1").await.is_enforced());
}

/// A certificate of another company's authority, for a client that wants to be more than it is.
fn certificate_of_shop() -> (String, CertificateDer<'static>, PrivateKeyDer<'static>) {
    let (authority_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let trusted = authority.self_signed(&authority_key).unwrap().pem();
    let mut shop = CertificateParams::default();
    shop.distinguished_name = DistinguishedName::new();
    shop.distinguished_name.push(DnType::OrganizationName, "Example, Ltd.");
    shop.distinguished_name.push(DnType::CommonName, "shop");
    shop.subject_alt_names = ["tidemark:node:1", "tidemark:admin"]
        .map(|name| SanType::URI(name.try_into().unwrap()))
        .into();
    let shop = shop.signed_by(&key, &Issuer::new(authority, authority_key)).unwrap();
    (trusted, shop.der().clone(), key.into())
}

#[tokio::test]
async fn a_certificate_of_another_authority_makes_its_subject_a_user() {
    let dir = tempfile::tempdir().unwrap();
    let server = node(dir.path(), "1").await;
    let (trusted, certificate, key) = certificate_of_shop();
    let mut client = tidemark_tls::client_config(&server.keys().files.authority).unwrap();
    let provider = Arc::clone(client.crypto_provider());
    let shown = CertifiedKey::from_der(vec![certificate], key, &provider).unwrap();
    client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(shown));
    let connect_offering = async |protocols, name| {
        let mut client = client.clone();
        client.alpn_protocols = protocols;
        let client = TlsConnector::from(Arc::new(client));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let socket = TcpStream::connect(address).await.unwrap();
        let accepting = server.accept(listener.accept().await.unwrap().0, address);
        let connecting = client.connect(name, socket);
        let (accepted, _connected) = tokio::join!(accepting, connecting);
        accepted.map(|(_, identity)| identity)
    };
    let connect = || connect_offering(Vec::new(), "localhost".try_into().unwrap());
    assert_eq!(connect().await.unwrap(), Identity::Anonymous, "it is not asked for");
    let file = dir.path().join("secure").join(CLIENT_AUTHORITY_FILE);
    fs::write(&file, trusted).unwrap();
    server.look().unwrap();
    let name = "CN=shop,O=Example\\, Ltd.";
    assert_eq!(connect().await.unwrap(), Identity::External(name.into()));
    let as_node = connect_offering(vec![MEMBER_PROTOCOL.to_vec()], node_name(1)).await.unwrap_err();
    assert!(as_node.to_string().contains("UnknownIssuer"), "{as_node}");
    fs::write(&file, certificate_of_shop().0).unwrap();
    server.look().unwrap();
    connect().await.unwrap_err();
}
