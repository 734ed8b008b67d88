//! Message-level tests of successful and failed authentication by Kafka clients.

mod acls;
mod without_tls;

use std::time::Duration;

use bytes::Bytes;
use tidemark_protocol::{
    kafka::messages::{
        AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ApiKey,
        DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, MetadataRequest,
        MetadataResponse, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
        SaslHandshakeResponse,
        alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion},
    },
    messages::{ChangeAccessRequest, Mechanism, Verifier},
    scram::{attribute, from_text, prove, to_text},
};
use tokio::time::Instant;

use super::{
    harness::TestBroker,
    kafka::{Kafka, text},
};

const UNSUPPORTED_MECHANISM: i16 = 33;
const ILLEGAL_STATE: i16 = 34;
const REFUSED: i16 = 58;
const NOT_FOUND: i16 = 91;
const TWICE: i16 = 92;
const UNACCEPTABLE: i16 = 93;
const SHA_256: Mechanism = Mechanism::ScramSha256;

/// A broker that knows the user `shop` with the password `secret`.
async fn with_user(dir: &std::path::Path) -> TestBroker {
    let broker = TestBroker::start(dir).await;
    change(&broker, ChangeAccessRequest { set_verifiers: secret("shop", b"salt"), ..no_change() })
        .await;
    broker
}

/// The user's verifier for the password `secret` with this salt.
fn secret(user: &str, salt: &[u8]) -> Vec<(String, Verifier)> {
    vec![(user.to_owned(), Verifier::of_password(SHA_256, "secret", salt.to_vec(), 4096))]
}

fn no_change() -> ChangeAccessRequest {
    ChangeAccessRequest { timeout_ms: 10_000, ..ChangeAccessRequest::default() }
}

async fn change(broker: &TestBroker, request: ChangeAccessRequest) {
    let (changed, _) = broker.connect().await.call(&request, Bytes::new()).await;
    assert!(changed.unwrap().changes.iter().all(Result::is_ok));
}

async fn choose(client: &mut Kafka, version: i16, mechanism: &'static str) -> (i16, Vec<String>) {
    let request = SaslHandshakeRequest::default().with_mechanism(text(mechanism));
    let answer: SaslHandshakeResponse = client.call(ApiKey::SaslHandshake, version, &request).await;
    (answer.error_code, answer.mechanisms.iter().map(ToString::to_string).collect())
}

async fn say(client: &mut Kafka, message: impl Into<Bytes>) -> SaslAuthenticateResponse {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    client.call(ApiKey::SaslAuthenticate, 2, &request).await
}

/// Returns SCRAM's final client message, and the expected final server message.
pub(super) fn proof(first: &str, challenge: &str, password: &str) -> (String, String) {
    let salt = from_text(attribute(challenge, 's').unwrap()).unwrap();
    let iterations = attribute(challenge, 'i').unwrap().parse().unwrap();
    let salted = SHA_256.salt(password.as_bytes(), &salt, iterations);
    let before = format!("c=biws,r={}", attribute(challenge, 'r').unwrap());
    let (proof, signature) = prove(SHA_256, &salted, &format!("{first},{challenge},{before}"));
    (format!("{before},p={}", to_text(&proof)), format!("v={}", to_text(&signature)))
}

async fn log_in(client: &mut Kafka, user: &str, password: &str) -> SaslAuthenticateResponse {
    assert_eq!(choose(client, 1, "SCRAM-SHA-256").await.0, 0);
    let first = format!("n={user},r=client");
    let challenge = say(client, format!("n,,{first}")).await;
    assert_eq!(challenge.error_code, 0);
    let challenge = String::from_utf8(challenge.auth_bytes.to_vec()).unwrap();
    let (proof, signature) = proof(&first, &challenge, password);
    let last = say(client, proof).await;
    if last.error_code == 0 {
        assert_eq!(last.auth_bytes, signature);
    }
    last
}

async fn assert_served(client: &mut Kafka) {
    let request = MetadataRequest::default();
    let metadata: MetadataResponse = client.call(ApiKey::Metadata, 9, &request).await;
    assert_eq!(metadata.brokers.len(), 1);
}

/// Asserts that the broker closes the connection instead of responding.
async fn assert_disconnected(client: &mut Kafka) {
    client.ask(ApiKey::Metadata, 9, &MetadataRequest::default()).await;
    client.closed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_authenticates_and_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let broker = with_user(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    let (code, mechanisms) = choose(&mut client, 1, "GSSAPI").await;
    assert_eq!(code, UNSUPPORTED_MECHANISM);
    assert_eq!(mechanisms, ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"]);
    assert_eq!(log_in(&mut client, "shop", "secret").await.error_code, 0);
    assert_served(&mut client).await;
    assert_eq!(log_in(&mut client, "shop", "secret").await.error_code, 0, "as often as it likes");
    let mut plain = Kafka::connect(broker.address).await;
    assert_eq!(choose(&mut plain, 1, "PLAIN").await.0, 0);
    assert_eq!(say(&mut plain, &b"\0shop\0secret"[..]).await.error_code, 0);
    assert_served(&mut plain).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_authentication_gives_a_reason_and_closes_the_connection() {
    let dir = tempfile::tempdir().unwrap();
    let broker = with_user(dir.path()).await;
    let mut texts = Vec::new();
    for (user, password) in [("shop", "wrong"), ("nobody", "secret")] {
        let mut client = Kafka::connect(broker.address).await;
        let begun = Instant::now();
        let refused = log_in(&mut client, user, password).await;
        assert_eq!(refused.error_code, REFUSED);
        assert!(begun.elapsed() >= Duration::from_millis(100), "a guess takes time");
        texts.push(refused.error_message.unwrap());
        client.closed().await;
        assert!(begun.elapsed() >= Duration::from_secs(1), "a client has time to read why");
    }
    assert_eq!(texts[0], texts[1]);
    let mut client = Kafka::connect(broker.address).await;
    assert_eq!(say(&mut client, "n,,n=shop,r=client").await.error_code, ILLEGAL_STATE);
    assert_disconnected(&mut client).await;
    let metrics = broker.metrics();
    let refused = "tidemark_logins_total{mechanism=\"SCRAM-SHA-256\",outcome=\"refused\"} 2";
    assert!(metrics.contains(refused), "{metrics}");
    assert!(!metrics.contains("shop") && !metrics.contains("nobody"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replacing_a_password_or_a_user_closes_its_connections() {
    let dir = tempfile::tempdir().unwrap();
    let broker = with_user(dir.path()).await;
    let set_verifiers = secret("audit", b"salt");
    change(&broker, ChangeAccessRequest { set_verifiers, ..no_change() }).await;
    let mut other = Kafka::connect(broker.address).await;
    assert_eq!(log_in(&mut other, "audit", "secret").await.error_code, 0);

    let set_verifiers = secret("shop", b"another salt");
    let new_password = ChangeAccessRequest { set_verifiers, ..no_change() };
    let remove_users = vec!["shop".to_owned()];
    let set_verifiers = secret("shop", b"a third salt");
    let new_user = ChangeAccessRequest { remove_users, set_verifiers, ..no_change() };
    for request in [new_password, new_user] {
        let mut client = Kafka::connect(broker.address).await;
        assert_eq!(log_in(&mut client, "shop", "secret").await.error_code, 0);
        change(&broker, request).await;
        let closed = tokio::time::timeout(Duration::from_secs(3), client.closed()).await;
        closed.expect("a client that asks nothing has to go, too");
    }
    assert_served(&mut other).await;
    let lapsed = "tidemark_connections_ended_total{reason=\"lapsed\"} 2\n";
    assert!(broker.metrics().contains(lapsed));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_keeps_its_user() {
    let dir = tempfile::tempdir().unwrap();
    let broker = with_user(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    assert_eq!(log_in(&mut client, "shop", "secret").await.error_code, 0);
    assert_eq!(set(&mut client, "audit", 4096, 32).await, 0);
    assert_eq!(choose(&mut client, 1, "PLAIN").await.0, 0);
    assert_eq!(say(&mut client, &b"\0shop\0secret"[..]).await.error_code, REFUSED);
    client.closed().await;
    broker.stop().await;
}

/// kafka-python 2.0 starts with the handshake, and then sends SASL messages without request headers.
#[tokio::test(flavor = "multi_thread")]
async fn sasl_messages_have_no_header_after_handshake_version_0() {
    let dir = tempfile::tempdir().unwrap();
    let broker = with_user(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    assert_eq!(choose(&mut client, 0, "PLAIN").await.0, 0);
    client.send_bare(b"\0shop\0secret").await;
    assert_eq!(client.receive_bare().await, b"");
    assert_served(&mut client).await;

    let mut client = Kafka::connect(broker.address).await;
    assert_eq!(choose(&mut client, 0, "SCRAM-SHA-256").await.0, 0);
    client.send_bare(b"n,,n=shop,r=client").await;
    let challenge = String::from_utf8(client.receive_bare().await).unwrap();
    let (proof, signature) = proof("n=shop,r=client", &challenge, "secret");
    client.send_bare(proof.as_bytes()).await;
    assert_eq!(client.receive_bare().await, signature.as_bytes());
    assert_served(&mut client).await;

    let mut client = Kafka::connect(broker.address).await;
    assert_eq!(choose(&mut client, 0, "PLAIN").await.0, 0);
    client.send_bare(b"\0shop\0wrong").await;
    // In this version, closing the connection is the only way to report a failure.
    client.closed().await;
    broker.stop().await;
}

/// Sets a salted password of zeros.
async fn set(client: &mut Kafka, user: &'static str, iterations: i32, key_bytes: usize) -> i16 {
    let upsertion = ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(1)
        .with_iterations(iterations)
        .with_salt(Bytes::from_static(b"salt"))
        .with_salted_password(vec![0; key_bytes].into());
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
    altered(client, &request).await[0].1
}

async fn altered(
    client: &mut Kafka,
    request: &AlterUserScramCredentialsRequest,
) -> Vec<(String, i16)> {
    let answer: AlterUserScramCredentialsResponse =
        client.call(ApiKey::AlterUserScramCredentials, 0, request).await;
    answer.results.iter().map(|one| (one.user.to_string(), one.error_code)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_tools_manage_scram_credentials() {
    let dir = tempfile::tempdir().unwrap();
    let broker = with_user(dir.path()).await;
    let mut client = Kafka::connect(broker.address).await;
    assert_eq!(set(&mut client, "audit", 8192, 32).await, 0);
    assert_eq!(set(&mut client, "audit", 4095, 32).await, UNACCEPTABLE);
    assert_eq!(set(&mut client, "audit", 16_385, 32).await, UNACCEPTABLE);
    assert_eq!(set(&mut client, "audit", 4096, 31).await, UNACCEPTABLE);
    assert_eq!(set(&mut client, "no,name", 4096, 32).await, UNACCEPTABLE);
    let all = DescribeUserScramCredentialsRequest::default().with_users(None);
    let known: DescribeUserScramCredentialsResponse =
        client.call(ApiKey::DescribeUserScramCredentials, 0, &all).await;
    let shown = known.results.iter().map(|one| {
        let info = &one.credential_infos[0];
        (&*one.user, info.mechanism, info.iterations)
    });
    assert_eq!(shown.collect::<Vec<_>>(), [("audit", 1, 8192), ("shop", 1, 4096)]);
    let delete = |user, mechanism| {
        ScramCredentialDeletion::default().with_name(text(user)).with_mechanism(mechanism)
    };
    let deletions = ["audit", "shop", "shop", "nobody"].map(|user| delete(user, 1));
    let request = AlterUserScramCredentialsRequest::default().with_deletions(deletions.into());
    let codes = [("audit", 0), ("nobody", NOT_FOUND), ("shop", TWICE)];
    assert_eq!(
        altered(&mut client, &request).await,
        codes.map(|(user, code)| (user.to_owned(), code))
    );
    let request = AlterUserScramCredentialsRequest::default();
    let wrong = request.with_deletions(vec![delete("shop", 2)]);
    assert_eq!(altered(&mut client, &wrong).await[0].1, NOT_FOUND);
    broker.stop().await;
}
