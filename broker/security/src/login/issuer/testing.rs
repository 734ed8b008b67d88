//! An issuer of tokens, for tests.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use ring::signature::{self as algorithms, KeyPair as _};
use serde_json::{Value, json};
use tidemark_runtime::clock::Clock;

pub const TERMS: &[u8] = b"issuer = \"https://login.example\"\naudience = \"tidemark\"";

/// An issuer's private key on the curve P-256.
#[derive(Debug)]
pub struct Signer(algorithms::EcdsaKeyPair);

impl Signer {
    pub fn generate() -> Self {
        let random = ring::rand::SystemRandom::new();
        let algorithm = &algorithms::ECDSA_P256_SHA256_FIXED_SIGNING;
        let key = algorithms::EcdsaKeyPair::generate_pkcs8(algorithm, &random)
            .expect("`ring` accepts its own keys");
        Self(
            algorithms::EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random)
                .expect("`ring` accepts its own keys"),
        )
    }

    pub fn public(&self, name: &str) -> Value {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let (x, y) = (BASE64.encode(x), BASE64.encode(y));
        json!({ "kty": "EC", "crv": "P-256", "kid": name, "x": x, "y": y, "use": "sig" })
    }

    pub fn sign(&self, header: &Value, claims: &Value) -> String {
        let encode = |part: &Value| BASE64.encode(part.to_string());
        let message = format!("{}.{}", encode(header), encode(claims));
        let random = ring::rand::SystemRandom::new();
        let signature =
            self.0.sign(&random, message.as_bytes()).expect("`ring` accepts its own keys");
        format!("{message}.{}", BASE64.encode(signature))
    }
}

/// Seconds since the Unix epoch.
pub fn now() -> i64 {
    Clock::start().wall_ms() / 1000
}

/// Those of a token of the user `shop`, valid for five minutes.
pub fn claims() -> Value {
    json!({ "iss": "https://login.example", "aud": ["other", "tidemark"], "sub": "shop", "exp": now() + 300 })
}
