//! Tests of key downloads against a loopback server.

use serde_json::json;
use tidemark_runtime::tasks::{Shutdown, Tasks};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    time::Instant,
};

use super::{
    keys_url::KeysUrl,
    testing::{Signer, TERMS, claims},
    *,
};

const NEVER: Duration = Duration::from_hours(1);
/// Fetches only on request.
const ON_REQUEST: Timing = Timing {
    interval: NEVER,
    retry: NEVER,
    pause: Duration::ZERO,
    timeout: Duration::from_mins(1),
};

/// An issuer's server, which responds when the test says so.
struct Server(TcpListener);

impl Server {
    async fn start() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    fn url(&self) -> String {
        format!("http://{}/keys?v=2", self.0.local_addr().unwrap())
    }

    fn configs(&self, more: &str) -> Vec<IssuerConfig> {
        let text = [TERMS, format!("\nkeys_url = {:?}\n{more}", self.url()).as_bytes()].concat();
        IssuerConfig::parse_all(&text, |_| Err("no file is needed".to_owned())).unwrap()
    }

    fn issuers(&self, timing: Timing) -> Arc<Issuers> {
        let issuers = Issuers::with_timing(self.configs(""), &Issuers::default(), timing);
        let issuers = Arc::new(issuers.unwrap());
        let fetching = Arc::clone(&issuers);
        Tasks::new(Shutdown::new()).spawn("token-keys", async move { fetching.fetch_keys().await });
        issuers
    }

    async fn request(&self) -> TcpStream {
        let mut lines = BufReader::new(self.0.accept().await.unwrap().0).lines();
        assert_eq!(lines.next_line().await.unwrap().unwrap(), "GET /keys?v=2 HTTP/1.1");
        while !lines.next_line().await.unwrap().unwrap().is_empty() {}
        lines.into_inner().into_inner()
    }

    async fn respond(&self, response: &str) {
        // The client may close the connection before it has all of an oversized response.
        self.request().await.write_all(response.as_bytes()).await.ok();
    }

    async fn serve(&self, keys: &[Value]) {
        self.respond(&format!("HTTP/1.1 200 OK\r\n\r\n{}", json!({ "keys": keys }))).await;
    }
}

fn token(signer: &Signer, id: &str) -> Token {
    Token::parse(&signer.sign(&json!({ "alg": "ES256", "kid": id }), &claims())).unwrap()
}

/// What a login does.
async fn log_in(issuers: &Issuers, token: &Token) -> Result<String, &'static str> {
    if let Some(key) = issuers.missing_key(token) {
        key.wait().await;
    }
    issuers.check(token).map(|holder| holder.user)
}

#[tokio::test]
async fn the_first_token_with_a_new_key_is_accepted_and_a_withdrawn_key_is_not() {
    let (server, old, new) = (Server::start().await, Signer::generate(), Signer::generate());
    let issuers = server.issuers(ON_REQUEST);
    let (old_token, new_token) = (token(&old, "old"), token(&new, "new"));
    server.serve(&[old.public("old")]).await;
    assert_eq!(log_in(&issuers, &old_token).await.unwrap(), "shop");
    let rotated = [new.public("new")];
    let (user, ()) = tokio::join!(log_in(&issuers, &new_token), server.serve(&rotated));
    assert_eq!(user.unwrap(), "shop");
    assert_eq!(issuers.check(&old_token), Err(UNKNOWN_KEY));

    // A change of the configuration keeps the keys.
    let reloaded = Issuers::new(server.configs("user_prefix = 'a/'"), &issuers).unwrap();
    assert_eq!(reloaded.check(&new_token).unwrap().user, "a/shop");
}

#[tokio::test]
async fn keys_are_fetched_periodically_and_survive_failed_fetches() {
    let (server, signer) = (Server::start().await, Signer::generate());
    let issuers =
        server.issuers(Timing { interval: Duration::ZERO, retry: Duration::ZERO, ..ON_REQUEST });
    let status = || issuers.status(&Clock::start()).next().unwrap();
    assert_eq!(status().usable, 0);
    server.serve(&[signer.public("1")]).await;
    server.respond("HTTP/1.1 503 Unavailable\r\n\r\n{\"keys\":[]}").await;
    let failing_since = Instant::now();
    server.respond("HTTP/1.1 200 OK\r\n\r\n<html>").await;
    drop(server.request().await);
    let mut next = server.request().await;
    assert!(issuers.check(&token(&signer, "1")).is_ok());
    assert!(failing_since.elapsed().as_secs_f64() <= status().age_seconds);

    next.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 11\r\n\r\n{\"keys\":[]}").await.unwrap();
    let _following = server.request().await;
    assert_eq!(status().usable, 0, "the issuer has revoked all keys");
}

#[tokio::test]
async fn many_unknown_keys_share_one_fetch_after_a_pause() {
    let (server, signer, pause) =
        (Server::start().await, Signer::generate(), Duration::from_millis(100));
    let started_at = Instant::now();
    let issuers = server.issuers(Timing { pause, ..ON_REQUEST });
    let keys = [signer.public("1")];
    server.serve(&keys).await;
    let tokens: Vec<_> = (100..200).map(|id| token(&signer, &id.to_string())).collect();
    let logins = join_all(tokens.iter().map(|token| log_in(&issuers, token)));
    let (outcomes, ()) = tokio::join!(logins, server.serve(&keys));
    assert_eq!(outcomes, vec![Err(UNKNOWN_KEY); 100]);
    assert!((pause..ON_REQUEST.timeout).contains(&started_at.elapsed()));
}

#[tokio::test]
async fn a_server_that_never_responds_delays_a_login_only_briefly() {
    let server = Server::start().await;
    let issuers = server.issuers(Timing { timeout: Duration::from_millis(20), ..ON_REQUEST });
    assert_eq!(log_in(&issuers, &token(&Signer::generate(), "1")).await, Err(UNKNOWN_KEY));
}

#[tokio::test]
async fn responses_are_bounded_and_redirects_are_not_followed() {
    let server = Server::start().await;
    let (url, large) = (KeysUrl::new(&server.url(), None).unwrap(), "x".repeat(2 << 20));
    for (response, expected) in [
        (format!("HTTP/1.1 200 OK\r\n\r\n{large}"), "larger than 1048576 bytes"),
        (format!("HTTP/1.1 200 OK\r\nx: {large}\r\n\r\n"), "too large"),
        (format!("HTTP/1.1 302 Found\r\nlocation: {}\r\n\r\n", server.url()), "302 Found"),
        ("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n{}".to_owned(), "body"),
    ] {
        let (body, ()) = tokio::join!(url.get(), server.respond(&response));
        assert!(body.as_ref().is_err_and(|why| why.contains(expected)), "{expected}: {body:?}");
    }
}

/// Only parses; nothing connects.
#[test]
fn a_url_needs_tls_unless_it_is_local() {
    for url in
        ["https://a.example/keys", "https://[::1]:8443", "http://localhost:1/k", "http://[::1]/k"]
    {
        assert!(KeysUrl::new(url, None).is_ok(), "{url}");
    }
    for url in [
        "",
        "a.example/keys",
        "http://a.example/keys",
        "http://localhost.a.example/",
        "ftp://localhost/keys",
        "https://user:secret@a.example/",
        "https://a.example:99999/",
    ] {
        assert!(KeysUrl::new(url, None).is_err(), "{url}");
    }
}
