//! Tokens (RFC 7519) of the issuers that the operator trusts, such as Keycloak, Entra or Cognito.
//!
//! A broker verifies a token locally, with the public keys of the issuer that the token names. The keys come from a file
//! or from a URL, and the operator configures both: nothing in a token decides where the broker connects.

mod config;
mod keys;
mod keys_url;
mod remote;
mod signature;

use std::{
    collections::HashSet,
    str::FromStr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use futures_util::future::join_all;
use jsonwebtoken::{
    Algorithm, Validation, decode,
    errors::{Error, ErrorKind},
};
use serde_json::{Map, Value};
use tidemark_controller::access::PRINCIPAL_BYTES_MAX;
use tidemark_protocol::TimestampMs;
use tidemark_runtime::clock::Clock;

pub(crate) use self::config::IssuerConfig;
use self::{
    config::KeySource,
    keys::{Key, KeySet},
    remote::{RemoteKeys, Timing},
};

/// For clocks that differ.
const LEEWAY_SECONDS: u32 = 60;
/// Longest value from a token or a key set in a log line.
const EXCERPT_CHARS_MAX: usize = 160;

const NOT_A_TOKEN: &str = "it is not a signed JSON Web Token";
const UNKNOWN_KEY: &str = "its signing key is not among the issuer's keys";
const MISSING_CLAIM: &str = "it lacks an issuer, audience or expiry claim";

/// All trusted issuers.
#[derive(Debug, Default)]
pub struct Issuers(Vec<Issuer>);

#[derive(Debug)]
struct Issuer {
    config: IssuerConfig,
    keys: Keys,
}

#[derive(Debug)]
enum Keys {
    File { set: Arc<KeySet>, modified: SystemTime },
    Remote(Arc<RemoteKeys>),
}

/// The user of a valid token.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) user: String,
    /// When the token expires.
    pub(super) until_ms: TimestampMs,
}

/// The state of one issuer's keys, for metrics.
#[derive(Debug)]
pub struct KeyStatus<'a> {
    pub issuer: &'a str,
    pub usable: usize,
    pub age_seconds: f64,
}

/// A token whose signature has not been verified. Its content only selects the key, and explains a refusal.
pub(super) struct Token {
    text: String,
    header: Value,
    claims: Value,
}

impl Token {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let object = |part: &str| {
            let json = BASE64_URL_SAFE_NO_PAD.decode(part).ok()?;
            serde_json::from_slice(&json).ok().map(Value::Object)
        };
        let mut parts = text.split('.').map(object);
        let (Some(Some(header)), Some(Some(claims))) = (parts.next(), parts.next()) else {
            return Err(NOT_A_TOKEN);
        };
        Ok(Self { text: text.to_owned(), header, claims })
    }

    fn key_id(&self) -> Option<&str> {
        self.header["kid"].as_str()
    }
}

impl Issuers {
    /// Keys that `previous` has fetched from the same URL stay in use.
    pub fn new(configs: Vec<IssuerConfig>, previous: &Self) -> Result<Self, String> {
        Self::with_timing(configs, previous, Timing::DEFAULT)
    }

    fn with_timing(
        configs: Vec<IssuerConfig>,
        previous: &Self,
        timing: Timing,
    ) -> Result<Self, String> {
        signature::install();
        let issuers = configs.into_iter().map(|config| {
            let earlier = previous.0.iter().find(|earlier| earlier.config.issuer == config.issuer);
            let keys = Keys::new(&config, earlier.map(|earlier| &earlier.keys), timing);
            let keys = keys.map_err(|why| format!("issuer {:?}: {why}", config.issuer))?;
            Ok(Issuer { config, keys })
        });
        issuers.collect::<Result<_, _>>().map(Self)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether these issuers were made from these files.
    pub(crate) fn are_from(&self, configs: &[IssuerConfig]) -> bool {
        self.0.iter().map(|issuer| &issuer.config).eq(configs)
    }

    /// Logs which keys of each file are used. Keys from a URL are logged when they arrive.
    pub(crate) fn log_key_files(&self) {
        for Issuer { config, keys } in &self.0 {
            if let Keys::File { set, .. } = keys {
                tracing::info!(issuer = config.issuer, "read token keys; {}", set.summary());
            }
        }
    }

    /// Keeps the keys from URLs current. Returns only if there are none.
    pub(crate) async fn fetch_keys(&self) {
        let fetching = self.0.iter().filter_map(|issuer| match &issuer.keys {
            Keys::Remote(remote) => Some(remote.run(&issuer.config.issuer)),
            Keys::File { .. } => None,
        });
        join_all(fetching).await;
    }

    pub fn status(&self, clock: &Clock) -> impl Iterator<Item = KeyStatus<'_>> + use<'_> {
        let now = UNIX_EPOCH + Duration::from_millis(clock.wall_ms().try_into().unwrap_or(0));
        self.0.iter().map(move |Issuer { config, keys }| {
            let age = match keys {
                Keys::File { modified, .. } => now.duration_since(*modified).unwrap_or_default(),
                Keys::Remote(remote) => remote.age(),
            };
            let usable = keys.current().keys.len();
            KeyStatus { issuer: &config.issuer, usable, age_seconds: age.as_secs_f64() }
        })
    }

    /// Returns whose token it is, or why it is refused.
    pub(super) fn check(&self, token: &Token) -> Result<Holder, &'static str> {
        match token.header["alg"].as_str() {
            None | Some("none") => return Err(NOT_A_TOKEN),
            Some(name) if Algorithm::from_str(name).is_err() => {
                return Err(
                    "its algorithm is not supported; use RS256, RS384, RS512, PS256, PS384, PS512, ES256, \
                            ES384 or EdDSA",
                );
            }
            Some(_) if token.claims["iss"].is_null() => return Err(MISSING_CLAIM),
            Some(_) => {}
        }
        let issuer = self.issuer_of(token).ok_or("it is from another issuer")?;
        let mut why = UNKNOWN_KEY;
        for key in issuer.keys.current().candidates(token.key_id()) {
            match decode::<Map<_, _>>(&token.text, &key.decoding, &issuer.validation(key)) {
                Ok(verified) => return issuer.holder(&verified.claims.into()),
                Err(error) if is_about_key(&error) => why = reason(&error),
                Err(error) => return Err(reason(&error)),
            }
        }
        Err(why)
    }

    /// The token's key, if it is unknown and a fetch might bring it.
    pub(super) fn missing_key(&self, token: &Token) -> Option<MissingKey> {
        let Keys::Remote(remote) = &self.issuer_of(token)?.keys else { return None };
        let is_missing = remote.keys().candidates(token.key_id()).next().is_none();
        is_missing.then(|| MissingKey {
            remote: Arc::clone(remote),
            id: token.key_id().map(str::to_owned),
        })
    }

    /// For the log: the values that the operator has to compare with the configuration.
    pub(super) fn describe(&self, token: &Token) -> String {
        let claim = self.issuer_of(token).map_or("aud", |issuer| &issuer.config.audience_claim);
        let Token { header, claims, .. } = token;
        let [iss, audience, kid, alg] =
            [&claims["iss"], &claims[claim], &header["kid"], &header["alg"]].map(excerpt);
        format!("iss {iss}, {claim} {audience}, kid {kid}, alg {alg}")
    }

    fn issuer_of(&self, token: &Token) -> Option<&Issuer> {
        self.0.iter().find(|issuer| contains(&token.claims["iss"], &issuer.config.issuer))
    }
}

/// A key that a token names and its issuer may have published since the last fetch.
#[derive(Debug)]
pub(super) struct MissingKey {
    remote: Arc<RemoteKeys>,
    id: Option<String>,
}

impl MissingKey {
    pub(super) async fn wait(&self) {
        self.remote.wait_for_key(self.id.as_deref()).await;
    }
}

impl Issuer {
    fn validation(&self, key: &Key) -> Validation {
        let mut validation = Validation::new_for_family(key.decoding.family());
        validation.leeway = LEEWAY_SECONDS.into();
        validation.validate_nbf = true;
        validation.set_issuer(&[&self.config.issuer]);
        // `holder` checks it, in whichever claim it is.
        validation.validate_aud = false;
        validation.required_spec_claims = HashSet::from(["exp", "iss"].map(str::to_owned));
        validation
    }

    /// Checks the claims of a token whose signature, issuer and lifetime are valid.
    fn holder(&self, claims: &Value) -> Result<Holder, &'static str> {
        let IssuerConfig { audiences, audience_claim, user_claim, user_prefix, .. } = &self.config;
        if claims[audience_claim].is_null() {
            return Err("it has no audience; `audience_claim` names the claim that holds it");
        }
        if !audiences.iter().any(|audience| contains(&claims[audience_claim], audience)) {
            return Err("it is for another audience");
        }
        let name = claims[user_claim].as_str();
        let name = name.ok_or("it lacks the claim that holds the user name")?;
        let user = format!("{user_prefix}{name}");
        if name.is_empty() || user.len() > PRINCIPAL_BYTES_MAX || user.contains(char::is_control) {
            return Err("its user name is not a valid ACL principal");
        }
        // The library has read the same claim, as a number of seconds.
        let seconds = claims["exp"].as_f64().unwrap_or_default();
        #[expect(
            clippy::cast_possible_truncation,
            reason = "a later moment than can be said is the last one"
        )]
        let until_ms = ((seconds + f64::from(LEEWAY_SECONDS)) * 1000.0) as TimestampMs;
        Ok(Holder { user, until_ms })
    }
}

impl Keys {
    fn new(config: &IssuerConfig, earlier: Option<&Self>, timing: Timing) -> Result<Self, String> {
        match (&config.keys, earlier) {
            (KeySource::Url(url), Some(Self::Remote(remote))) if remote.url == *url => {
                Ok(Self::Remote(Arc::clone(remote)))
            }
            (KeySource::Url(url), _) => {
                Ok(Self::Remote(RemoteKeys::new(url.clone(), timing).into()))
            }
            (KeySource::File { path, content, modified }, _) => {
                let path = path.display();
                let set = KeySet::parse(content).map_err(|why| format!("{path}: {why}"))?;
                if set.keys.is_empty() {
                    let skipped = set.skipped.join("; ");
                    return Err(format!("{path}: no key can verify a signature ({skipped})"));
                }
                Ok(Self::File { set: set.into(), modified: *modified })
            }
        }
    }

    fn current(&self) -> Arc<KeySet> {
        match self {
            Self::File { set, .. } => Arc::clone(set),
            Self::Remote(remote) => remote.keys(),
        }
    }
}

/// Whether a claim is this string, or a list with it.
fn contains(claim: &Value, wanted: &str) -> bool {
    claim == wanted || claim.as_array().is_some_and(|list| list.iter().any(|one| one == wanted))
}

/// A value from outside as bounded JSON, in which line breaks are escaped.
fn excerpt(value: &Value) -> String {
    if value.is_null() {
        return "missing".to_owned();
    }
    let text = value.to_string().replace(char::is_control, "?");
    match text.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Whether another key might still verify the token.
fn is_about_key(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm)
}

fn reason(error: &Error) -> &'static str {
    match error.kind() {
        ErrorKind::InvalidSignature => "its signature does not match the issuer's key",
        ErrorKind::ExpiredSignature => "it has expired",
        ErrorKind::ImmatureSignature => "it is not valid yet; check for clock skew",
        ErrorKind::MissingRequiredClaim(_) | ErrorKind::InvalidClaimFormat(_) => MISSING_CLAIM,
        ErrorKind::InvalidAlgorithm | ErrorKind::UnsupportedAlgorithm => {
            "its algorithm does not match the issuer's key"
        }
        _ => NOT_A_TOKEN,
    }
}

#[cfg(test)]
mod remote_tests;
#[cfg(feature = "simulation")]
pub mod testing;
#[cfg(test)]
mod tests;
