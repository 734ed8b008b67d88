//! Kafka clients authenticate with tokens from an issuer that the cluster trusts.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    path::Path,
    sync::Arc,
    thread,
};

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    process::BrokerConfig,
    rigs::scripts::PRESENT,
    tools::{check_script, java, python},
    wait::await_log,
};

/// An issuer's public key, and two tokens that are valid until 2100. The private key was discarded.
const TOKENS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data/tokens");

#[test]
fn clients_log_in_with_tokens() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let secure = dir.path().join("secure");
    fs::create_dir(&secure)?;
    for file in ["token-issuer.toml", "token-keys.json"] {
        fs::copy(Path::new(TOKENS).join(file), secure.join(file))?;
    }
    let config = BrokerConfig::new(&dir.path().join("data"))?;
    let broker = config.flag("security-dir", &secure.display().to_string()).start()?;
    let admin = Cli::new(&broker).variable("TIDEMARK_SECURITY_DIR", &secure.display().to_string());
    admin.done(&["topic", "create", "orders"]);
    admin.done(&["user", "grant", "--token", "shop", "--produce", "orders"]);

    let mut script = python("kafka/tokens.py", PRESENT)?;
    script.arg(broker.address()).arg(secure.join("cluster.pem"));
    for token in ["shop.jwt", "elsewhere.jwt"] {
        script.arg(fs::read_to_string(Path::new(TOKENS).join(token))?);
    }
    check_script(&script.output()?)?;
    let mut java = java("tokens")?;
    java.arg(broker.address()).arg(secure.join("cluster.pem"));
    java.args(["shop.jwt", "elsewhere.jwt"].map(|token| Path::new(TOKENS).join(token)));
    check_script(&java.output()?)?;
    let read = admin.done(&["consume", "orders", "--exit-at-end"]).text().lines().count();
    assert_eq!(read, 4);
    Ok(())
}

/// Serves the issuer's keys over HTTPS until the tests end. Returns the URL and the server's certificate.
fn serve_keys() -> Result<(String, String)> {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
    let clients = tidemark_tls::ClientAuthority::default();
    let config =
        Arc::new(tidemark_tls::own_server(certificate.as_bytes(), key.as_bytes(), &clients)?);
    let keys = fs::read_to_string(Path::new(TOKENS).join("token-keys.json"))?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("https://{}/keys", listener.local_addr()?);
    let respond = move |socket| {
        let mut stream =
            rustls::StreamOwned::new(rustls::ServerConnection::new(config.clone())?, socket);
        let mut lines = BufReader::new(&mut stream).lines();
        while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{keys}", keys.len())?;
        anyhow::Ok(stream.flush()?)
    };
    // A handshake fails where the broker does not trust the certificate.
    thread::spawn(move || listener.incoming().flatten().for_each(|socket| drop(respond(socket))));
    Ok((url, certificate))
}

#[test]
fn a_broker_fetches_the_keys_of_several_issuers() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let secure = dir.path().join("secure");
    let ((url, certificate), (untrusted_url, _)) = (serve_keys()?, serve_keys()?);
    fs::create_dir(&secure)?;
    fs::write(secure.join("issuer.crt"), certificate)?;
    let issuers = [("https://login.example/", url), ("untrusted", untrusted_url)].map(|(issuer, url)| {
        format!(
            "[[issuers]]\nissuer = '{issuer}'\naudience = ['other', 'tidemark']\nkeys_url = '{url}'\n\
             keys_url_ca = 'issuer.crt'\n"
        )
    });
    fs::write(secure.join("token-issuer.toml"), issuers.concat())?;
    let config =
        BrokerConfig::new(&dir.path().join("data"))?.flag("anonymous-local-metrics", "true");
    let broker = config.flag("security-dir", &secure.display().to_string()).start()?;
    let admin = Cli::new(&broker).variable("TIDEMARK_SECURITY_DIR", &secure.display().to_string());
    admin.done(&["topic", "create", "orders"]);
    admin.done(&["user", "grant", "--token", "shop", "--produce", "orders"]);

    let mut script = python("kafka/tokens.py", PRESENT)?;
    script.arg(broker.address()).arg(secure.join("cluster.pem"));
    for token in ["shop.jwt", "elsewhere.jwt"] {
        script.arg(fs::read_to_string(Path::new(TOKENS).join(token))?);
    }
    check_script(&script.output()?)?;
    await_log(&broker, "(it has iss \"https://login.example/\", aud ")?;
    await_log(&broker, "the server's CA is not trusted")?;
    let metric =
        |name, issuer| broker.metric(&format!("tidemark_token_{name}{{issuer=\"{issuer}\"}}"));
    assert_eq!(metric("keys", "https://login.example/")?, Some(1.0));
    assert_eq!(metric("keys", "untrusted")?, Some(0.0));
    assert!(metric("keys_age_seconds", "untrusted")? > Some(0.0));
    Ok(())
}
