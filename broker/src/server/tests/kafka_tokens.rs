//! Kafka clients authenticate with tokens, and reauthenticate before those expire.

use std::{fs, time::Duration};

use bytes::Bytes;
use serde_json::{Value, json};
use tidemark_protocol::kafka::messages::{
    ApiKey, MetadataRequest, MetadataResponse, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};
use tidemark_security::login::testing::{Signer, TERMS, claims, now};

use super::{
    harness::TestBroker,
    kafka::{Kafka, text},
};

const REFUSED: i16 = 58;

async fn log_in(client: &mut Kafka, token: &str) -> SaslAuthenticateResponse {
    let request = SaslHandshakeRequest::default().with_mechanism(text("OAUTHBEARER"));
    let chosen: SaslHandshakeResponse = client.call(ApiKey::SaslHandshake, 1, &request).await;
    assert_eq!(chosen.error_code, 0, "{:?}", chosen.mechanisms);
    let message = Bytes::from(format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}"));
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message);
    client.call(ApiKey::SaslAuthenticate, 2, &request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_expires_with_its_token() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (secure, signer) = (dirs[0].path(), Signer::generate());
    fs::write(secure.join("token-issuer.toml"), TERMS).unwrap();
    let keys = json!({ "keys": [signer.public("1")] });
    fs::write(secure.join("token-keys.json"), keys.to_string()).unwrap();
    let settings = [("security_dir", secure.to_str().unwrap())];
    let broker = TestBroker::start_with(dirs[1].path(), &settings).await;
    let token = |end: i64| {
        let mut claims = claims();
        claims["exp"] = Value::from(end);
        signer.sign(&json!({ "alg": "ES256", "kid": "1" }), &claims)
    };

    let mut client = Kafka::connect(broker.address).await;
    // The token has expired, but two seconds of the tolerance for clock skew remain.
    let answer = log_in(&mut client, &token(now() - 58)).await;
    assert_eq!(answer.error_code, 0, "{:?}", answer.error_message);
    assert!((1..=2000).contains(&answer.session_lifetime_ms), "{}", answer.session_lifetime_ms);
    let again = log_in(&mut client, &token(now() + 60)).await;
    assert!(again.session_lifetime_ms > 100_000, "{}", again.session_lifetime_ms);

    let mut other = Kafka::connect(broker.address).await;
    let answer = log_in(&mut other, &token(now() - 58)).await;
    // The broker announces the session's lifetime, and sends nothing when it expires.
    tokio::time::sleep(Duration::from_millis(answer.session_lifetime_ms.try_into().unwrap())).await;
    other.ask(ApiKey::Metadata, 9, &MetadataRequest::default()).await;
    other.closed().await;
    let metadata = MetadataRequest::default();
    let _served: MetadataResponse = client.call(ApiKey::Metadata, 9, &metadata).await;

    let mut refused = Kafka::connect(broker.address).await;
    let answer = log_in(&mut refused, &token(now() - 100)).await;
    let why = answer.error_message.unwrap();
    assert_eq!((answer.error_code, &*why), (REFUSED, "invalid token: it has expired"));
    refused.closed().await;
    broker.stop().await;
}
