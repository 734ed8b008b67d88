//! OAUTHBEARER (RFC 7628), with a token from a file or from the client credentials grant (RFC 6749).

use std::{fmt, sync::Mutex};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::Value;
use url::form_urlencoded::Serializer;

use crate::{Endpoint, endpoint::is_token, files::lock};

/// Assumed for a token that does not say how long it is valid.
const LIFETIME_MS_DEFAULT: i64 = 300_000;

pub struct OAuth {
    /// Where to post which form. `None`: the token is fixed.
    grant: Option<(Endpoint, String)>,
    /// Each as `key=value`, followed by the separator.
    extensions: String,
    token: Mutex<Option<Token>>,
}

struct Token {
    text: String,
    refresh_ms: i64,
    expiry_ms: i64,
}

impl fmt::Debug for OAuth {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("OAuth").finish_non_exhaustive()
    }
}

impl OAuth {
    /// The endpoint's authorization has the client's credentials.
    pub(crate) fn granted(endpoint: Endpoint, scope: Option<&str>, audience: Option<&str>) -> Self {
        let pairs =
            [("grant_type", Some("client_credentials")), ("scope", scope), ("audience", audience)];
        let pairs = pairs.into_iter().filter_map(|(key, value)| Some((key, value?)));
        let form = Serializer::new(String::new()).extend_pairs(pairs).finish();
        Self { grant: Some((endpoint, form)), extensions: String::new(), token: Mutex::default() }
    }

    /// `key` is the setting that gave the token.
    pub(crate) fn fixed(key: &str, token: &[u8]) -> Result<Self, String> {
        let text = tidemark_text::decode(token).map_err(|error| format!("`{key}`: {error}"))?;
        let text = text.trim().to_owned();
        if !is_token(&text) {
            return Err(format!("`{key}` must give one token, and nothing else"));
        }
        let token = Token { text, refresh_ms: i64::MAX, expiry_ms: i64::MAX };
        Ok(Self { grant: None, extensions: String::new(), token: Mutex::new(Some(token)) })
    }

    /// Adds a SASL extension (KIP-342), such as Confluent Cloud's `logicalCluster`.
    pub(crate) fn extend(&mut self, key: &str, value: &str) -> Result<(), String> {
        let is_key = !["", "auth"].contains(&key) && key.bytes().all(|it| it.is_ascii_alphabetic());
        if !is_key || value.is_empty() || !value.bytes().all(|it| (b' '..=b'~').contains(&it)) {
            return Err("a SASL extension needs a name of letters, and a value in ASCII".to_owned());
        }
        self.extensions.extend([key, "=", value, "\x01"]);
        Ok(())
    }

    pub(crate) fn endpoint(&self) -> Option<&Endpoint> {
        self.grant.as_ref().map(|(endpoint, _)| endpoint)
    }

    /// Where to post which form, if a new token is due. That is after three quarters of the last
    /// one's lifetime, which is before a session that began with it is renewed.
    pub fn due_request(&self, now_ms: i64) -> Option<(&Endpoint, &str)> {
        let is_due = lock(&self.token).as_ref().is_none_or(|it| now_ms >= it.refresh_ms);
        self.grant.as_ref().filter(|_| is_due).map(|(endpoint, form)| (endpoint, form.as_str()))
    }

    /// Takes the response to a request that was sent at `now_ms`.
    pub fn accept(&self, status: u16, body: &[u8], now_ms: i64) -> Result<(), String> {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        if !(200..300).contains(&status) {
            // The rest of the response could repeat the secret.
            let codes = ["client", "grant", "request", "scope"].map(|it| format!("invalid_{it}"));
            let others = ["unauthorized_client", "unsupported_grant_type", "access_denied"];
            let mut codes = codes.iter().map(String::as_str).chain(others);
            let code = codes.find(|code| body["error"] == *code).map(|code| format!(" ({code})"));
            return Err(format!(
                "it responds with the status {status}{}",
                code.unwrap_or_default()
            ));
        }
        let text = body["access_token"].as_str().filter(|it| is_token(it));
        let text = text.ok_or("its response has no `access_token`")?;
        let stated = number(&body["expires_in"]).map(|seconds| seconds.saturating_mul(1000));
        let claimed = expiry_ms(text).map(|expiry_ms| expiry_ms.saturating_sub(now_ms));
        // The source judges whether a token has expired, as the clocks may differ.
        let lifetime_ms = stated.into_iter().chain(claimed).filter(|it| *it > 0).min();
        let lifetime_ms = lifetime_ms.unwrap_or(LIFETIME_MS_DEFAULT);
        *lock(&self.token) = Some(Token {
            text: text.to_owned(),
            refresh_ms: now_ms.saturating_add(lifetime_ms / 4 * 3),
            expiry_ms: now_ms.saturating_add(lifetime_ms),
        });
        Ok(())
    }

    /// The last token unless it has expired, and the client's first message with it.
    pub fn token_and_message(&self, now_ms: i64) -> Option<(String, String)> {
        let token = lock(&self.token).as_ref().filter(|it| now_ms < it.expiry_ms)?.text.clone();
        let message = format!("n,,\x01auth=Bearer {token}\x01{}\x01", self.extensions);
        Some((token, message))
    }

    /// Notes that the source has refused the token, so that the next login fetches another.
    pub fn refuse(&self) {
        if let Some(token) = lock(&self.token).as_mut() {
            token.refresh_ms = i64::MIN;
        }
    }
}

/// Some issuers put numbers in quotes.
fn number(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

/// When a token expires, if it is a JWT.
fn expiry_ms(token: &str) -> Option<i64> {
    let claims = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    number(&serde_json::from_slice::<Value>(&claims).ok()?["exp"])?.checked_mul(1000)
}
