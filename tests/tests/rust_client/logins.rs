//! Tokens, client certificates and the system's CAs, in the library and the CLI.

use std::{
    fs,
    path::Path,
    process::{Command, Output},
    sync::{Arc, Mutex},
};

use rcgen::{CertificateParams, DnType, KeyPair};
use serde_json::json;
use tidemark_client::{
    Client, ClientConfig, ConnectError, ConsumeError, Credential, Credentials, Position,
    ProducerRecord, Security,
};
use tidemark_security::login::testing::{Signer, TERMS, claims, now};
use tidemark_tests::{
    cli::Cli,
    process::{Broker, BrokerConfig, program},
};

use super::Outcome;

/// A node with ACLs and the topic `orders`. Its directory has the CA in `ca.pem`.
fn start(dir: &Path, files: &[(&str, &[u8])]) -> Outcome<(Broker, Security)> {
    let secure = dir.join("secure");
    let secured =
        Command::new(program("tidemark")).args(["cluster", "secure"]).arg(&secure).output()?;
    assert!(secured.status.success(), "{secured:?}");
    files.iter().try_for_each(|(name, content)| fs::write(secure.join(name), content))?;
    let config =
        BrokerConfig::new(&dir.join("data"))?.flag("security-dir", secure.to_str().unwrap());
    let broker = config.start()?;
    let ca = Security::administrator(&secure)?.trusted_pem().unwrap().to_owned();
    fs::write(dir.join("ca.pem"), &ca)?;
    administrator(dir, &broker).done(&["topic", "create", "orders"]);
    Ok((broker, Security::trusting(ca.as_bytes())?))
}

fn administrator(dir: &Path, broker: &Broker) -> Cli {
    Cli::new(broker).variable("TIDEMARK_SECURITY_DIR", dir.join("secure").to_str().unwrap())
}

/// Reads `orders`, on a system that trusts the cluster's CA.
fn consume(dir: &Path, broker: &Broker, flags: &[&str]) -> Outcome<Output> {
    let mut command = Command::new(program("tidemark"));
    command.current_dir(dir).env_clear().env("SSL_CERT_FILE", "ca.pem");
    command.args(["consume", "orders", "-e", "--ca", "system", "--brokers", &broker.address()]);
    Ok(command.args(flags).output()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_works_until_it_expires_and_its_successor_is_picked_up() -> Outcome {
    let (dir, signer) = (tempfile::tempdir()?, Signer::generate());
    let keys = json!({ "keys": [signer.public("1")] }).to_string();
    let files = [("token-issuer.toml", TERMS), ("token-keys.json", keys.as_bytes())];
    let (broker, security) = start(dir.path(), &files)?;
    let grant = ["user", "grant", "--token", "shop", "--produce", "orders", "--consume", "orders"];
    administrator(dir.path(), &broker).done(&grant);
    // The broker grants each token one more minute.
    let token = |seconds: i64| {
        let mut claims = claims();
        claims["exp"] = (now() - 60 + seconds).into();
        signer.sign(&json!({ "alg": "ES256", "kid": "1" }), &claims)
    };
    let mut config = ClientConfig::new(broker.address());
    config.request_timeout = std::time::Duration::from_secs(3);
    let connect = |security: &Security, credentials: Credentials| {
        Client::connect_using(config.clone(), security.clone(), credentials)
    };
    let expired = connect(&security, Credential::Token(token(-10)).into()).await.unwrap_err();
    assert!(matches!(expired, ConnectError::LoginRefused { .. }), "{expired}");
    let plain = connect(&Security::default(), Credential::Token(token(300)).into()).await;
    assert!(matches!(plain, Err(ConnectError::Insecure { .. })), "{plain:?}");

    let current = Arc::new(Mutex::new(token(10)));
    let provided = Arc::clone(&current);
    let provider =
        move || std::future::ready(Ok(Credential::Token(provided.lock().unwrap().clone())));
    let client = connect(&security, Credentials::from_fn(provider)).await?;
    let mut reader = client.read("orders", Position::Earliest).await?;
    // The subscription sends no frame, and ends nevertheless.
    let ended = reader.next().await.unwrap_err();
    assert!(matches!(ended, ConsumeError::Unreachable { .. }), "{ended}");
    assert!(ended.to_string().contains("expired"), "{ended}");
    *current.lock().unwrap() = token(300);
    client.send(ProducerRecord::to("orders").value("tea")).await?;
    super::until("the record", async || reader.next().await.is_ok()).await;

    fs::write(dir.path().join("token"), format!("\u{feff}{}\r\n", token(300)))?;
    assert_eq!(consume(dir.path(), &broker, &["--token-file", "token"])?.stdout, b"tea\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_certificate_names_the_user() -> Outcome {
    let dir = tempfile::tempdir()?;
    let issue = || {
        let (key, mut params) = (KeyPair::generate()?, CertificateParams::default());
        params.distinguished_name.push(DnType::CommonName, "shop");
        Outcome::Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
    };
    let ((chain, key), (forged, forged_key)) = (issue()?, issue()?);
    let (broker, security) = start(dir.path(), &[("client-ca.crt", chain.as_bytes())])?;
    let grant = ["user", "grant", "CN=shop", "--produce", "orders", "--consume", "orders"];
    administrator(dir.path(), &broker).done(&grant);
    let connect = async |chain: &str, key: &str| {
        let security = security.clone().identity(chain.as_bytes(), key.as_bytes()).unwrap();
        Client::connect_with(ClientConfig::new(broker.address()), security).await
    };
    connect(&chain, &key).await?.send(ProducerRecord::to("orders").value("tea")).await?;
    let refused = connect(&forged, &forged_key).await.unwrap_err();
    assert!(matches!(refused, ConnectError::Insecure { .. }), "{refused}");

    fs::write(dir.path().join("shop.pem"), key + &chain)?;
    assert_eq!(consume(dir.path(), &broker, &["--cert", "shop.pem"])?.stdout, b"tea\n");
    assert!(!consume(dir.path(), &broker, &[])?.status.success());
    Ok(())
}
