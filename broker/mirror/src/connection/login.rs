//! Logs in to a source with SASL, and again before the session ends (KIP-368).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use tidemark_controller::names::quote;
use tidemark_mirror_core::kafka::{SaslHandshake, SaslStep};
use tidemark_node::Node;
use tidemark_protocol::{
    messages::Mechanism,
    scram::{self, ITERATIONS_MIN, attribute},
};
use tidemark_security::login::http;
use tidemark_source::{Endpoint, OAuth, Password, Tls};
use tokio::time::{Instant, timeout};

use super::Connection;
use crate::source::Source;

/// Kafka allows 16,384. The bound keeps a source from using up this broker's CPU.
const ITERATIONS_MAX: u32 = 1 << 17;
/// Kafka closes a connection that logs in again sooner.
const RENEWAL_PAUSE_MIN: Duration = Duration::from_secs(1);
const RENEWAL_PAUSE_MAX: Duration = Duration::from_hours(24);
const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);
const TOKEN_RESPONSE_BYTES_MAX: usize = 256 << 10;

/// A login that the source limits in time, and what it takes to open the connection again.
pub(super) struct Session {
    renew_at: Instant,
    source: Source,
    host: (String, u16),
    cluster_id: String,
}

/// When to log in again, if ever.
pub(super) type Renewal = Option<Instant>;

impl Session {
    pub(super) fn new(
        renewal: Renewal,
        source: &Source,
        host: &str,
        port: u16,
        cluster_id: &str,
    ) -> Option<Box<Self>> {
        let (renew_at, host, cluster_id) =
            (renewal?, (host.to_owned(), port), cluster_id.to_owned());
        Some(Box::new(Self { renew_at, source: source.clone(), host, cluster_id }))
    }
}

impl Connection {
    /// Connects and logs in. A file in UTF-8 can mean two passwords, and then both are tried.
    pub(super) async fn logged_in(
        node: &Arc<Node>,
        source: &Source,
        host: &str,
        port: u16,
    ) -> Result<(Self, Renewal), String> {
        let (mut password, mut is_first) = (source.password(), true);
        loop {
            let mut connection = Self::connect(node, source, host, port).await?;
            let why = match connection.log_in(source, password).await {
                Ok(renewal) => return Ok((connection, renewal)),
                Err(why) => why,
            };
            if !(password.is_some_and(|it| source.refuse(it)) && is_first) {
                return Err(why);
            }
            (password, is_first) = (source.password(), false);
        }
    }

    /// Logs in again if that is due. If that fails or the source's file has changed, a new connection
    /// replaces this one, so that new credentials never use a link that the old file described.
    pub(super) async fn renew_session(&mut self) -> Result<(), String> {
        match self.session.take_if(|it| Instant::now() >= it.renew_at) {
            Some(session) => self.renew(session).await,
            None => Ok(()),
        }
    }

    /// The future is boxed because it makes calls itself.
    fn renew(&mut self, mut session: Box<Session>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let node = Arc::clone(&self.node);
            let changed = session.source.changed(&node).await;
            if matches!(changed, Ok(None)) {
                match self.log_in(&session.source, session.source.password()).await {
                    Ok(renewal) => {
                        session.renew_at = renewal.unwrap_or(session.renew_at);
                        self.session = renewal.map(|_| session);
                        return Ok(());
                    }
                    Err(why) => tracing::debug!(self.address, why, "re-authentication failed"),
                }
            }
            self.is_broken = true;
            let Session { source, host: (host, port), cluster_id, .. } = *session;
            let source = changed?.unwrap_or(source);
            *self = Self::open(&node, &source, &host, port, Some(&cluster_id)).await?;
            Ok(())
        })
    }

    async fn log_in(
        &mut self,
        source: &Source,
        password: Option<&Password>,
    ) -> Result<Renewal, String> {
        let began = Instant::now();
        // The source's message could repeat what it was sent.
        let refused = |who: &str, why: String, secret: &str| {
            let why = if secret.is_empty() { why } else { why.replace(secret, "***") };
            format!("cannot log in {who}: {why}; check {}", source.login_keys())
        };
        let lifetime = if let Some(login) = password {
            let outcome = self.send_password(login).await;
            outcome.map_err(|why| {
                refused(&format!("as {}", quote(&login.user)), why, &login.password)
            })?
        } else if let Some(oauth) = &source.oauth {
            let (token, message) = token(&self.node, oauth).await?;
            let outcome = self.send_token(message).await.inspect_err(|_| oauth.refuse());
            outcome.map_err(|why| refused("with the token", why, &token))?
        } else {
            None
        };
        Ok(lifetime.map(|lifetime| {
            let due = began + (lifetime / 5 * 4).min(RENEWAL_PAUSE_MAX);
            due.max(Instant::now() + RENEWAL_PAUSE_MIN)
        }))
    }

    /// Returns the source's message, and the lifetime of the session.
    async fn step(&mut self, message: String) -> Result<(Bytes, Option<Duration>), String> {
        self.call(SaslStep::new(message)).await
    }

    async fn send_token(&mut self, message: String) -> Result<Option<Duration>, String> {
        self.call(SaslHandshake("OAUTHBEARER")).await?;
        let (challenge, lifetime) = self.step(message).await?;
        if challenge.is_empty() {
            return Ok(lifetime);
        }
        // A challenge is a refusal. The source gives its reason once that is acknowledged.
        self.step("\x01".to_owned()).await?;
        Err("it refuses the token".to_owned())
    }

    async fn send_password(&mut self, login: &Password) -> Result<Option<Duration>, String> {
        let Password { scram, user, password, .. } = login;
        self.call(SaslHandshake(scram.map_or("PLAIN", Mechanism::name))).await?;
        let Some(mechanism) = *scram else {
            return Ok(self.step(format!("\0{user}\0{password}")).await?.1);
        };
        let nonce = self.node.tasks.random_id().simple().to_string();
        let (user, extension) = (
            user.replace('=', "=3D").replace(',', "=2C"),
            if login.is_delegation_token { ",tokenauth=true" } else { "" },
        );
        let first = format!("n={user},r={nonce}{extension}");
        let (challenge, _) = self.step(format!("n,,{first}")).await?;
        let challenge = String::from_utf8_lossy(&challenge).into_owned();
        let parts = || {
            let both = attribute(&challenge, 'r').filter(|both| both.starts_with(&nonce))?;
            let iterations = attribute(&challenge, 'i')?.parse().ok();
            let iterations =
                iterations.filter(|it| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(it))?;
            Some((both, scram::from_text(attribute(&challenge, 's')?)?, iterations))
        };
        let (both, salt, iterations) = parts().ok_or("its SCRAM challenge is invalid")?;
        let password = password.clone();
        let salting = move || mechanism.salt(password.as_bytes(), &salt, iterations);
        let salted = self.node.tasks.blocking().run("scram", salting).await;
        let last = format!("c=biws,r={both}");
        let exchange = format!("{first},{challenge},{last}");
        let (proof, signature) =
            scram::prove(mechanism, &salted.ok_or("the broker is stopping")?, &exchange);
        let (outcome, lifetime) = self.step(format!("{last},p={}", scram::to_text(&proof))).await?;
        let signed = attribute(&String::from_utf8_lossy(&outcome), 'v').and_then(scram::from_text);
        if signed == Some(signature) {
            Ok(lifetime)
        } else {
            Err("it does not know the password".to_owned())
        }
    }
}

/// A token, and the SASL message with it. While the endpoint fails, the last token is used until it expires.
async fn token(node: &Node, oauth: &OAuth) -> Result<(String, String), String> {
    let now_ms = node.clock.wall_ms();
    let mut problem = None;
    if let Some((endpoint, form)) = oauth.due_request(now_ms) {
        let response = timeout(TOKEN_TIMEOUT, Box::pin(post(endpoint, form))).await;
        let response = response.unwrap_or_else(|_| Err("timed out".to_owned()));
        let accepted = response.and_then(|(status, body)| oauth.accept(status, &body, now_ms));
        problem = accepted.err().map(|why| {
            let origin = endpoint.urls[0].origin().ascii_serialization();
            format!("cannot get a token from {origin}: {why}; check the URL, the client's id and secret, and the scope")
        });
    }
    let token = oauth.token_and_message(now_ms);
    token.ok_or_else(|| problem.unwrap_or_else(|| "the token has expired".to_owned()))
}

async fn post(endpoint: &Endpoint, form: &str) -> Result<(u16, Bytes), String> {
    let request = http::client(endpoint.tls.as_deref().cloned())?
        .post(endpoint.urls[0].clone())
        .header(ACCEPT, "application/json")
        .header(AUTHORIZATION, endpoint.authorization.as_deref().unwrap_or_default())
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(form.to_owned());
    let (status, body) = http::send(request, Tls::explain, TOKEN_RESPONSE_BYTES_MAX).await?;
    Ok((status.as_u16(), body))
}
