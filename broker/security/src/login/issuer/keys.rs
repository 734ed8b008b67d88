//! An issuer's public keys: a JSON Web Key Set (RFC 7517), read leniently.
//!
//! Issuers publish keys with Base64 padding, with the standard alphabet, and with too many or too few leading zeros.
//! None of that changes a key's value.

use std::ops::RangeInclusive;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::DecodingKey;
use serde::Deserialize;
use serde_json::Value;

use super::excerpt;

/// Most keys of an issuer. For a token without `kid`, all are tried.
const KEYS_MAX: usize = 64;
/// Sizes of the RSA moduli that `ring` accepts.
const RSA_BYTES: RangeInclusive<usize> = 2048 / 8..=8192 / 8;
/// First byte of an uncompressed point on an elliptic curve (SEC 1).
const UNCOMPRESSED: u8 = 4;

#[derive(Debug, Default)]
pub(super) struct KeySet {
    pub(super) keys: Vec<Key>,
    /// Each key that cannot verify signatures, with the reason.
    pub(super) skipped: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Key {
    pub(super) id: Option<String>,
    pub(super) decoding: DecodingKey,
}

impl KeySet {
    pub(super) fn parse(json: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Document {
            keys: Vec<Value>,
        }
        let json = tidemark_text::decode(json).map_err(|error| error.to_string())?;
        let Document { keys } = serde_json::from_str(&json).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            format!("it is not a JSON Web Key Set (line {line}, column {column})")
        })?;
        if keys.len() > KEYS_MAX {
            return Err(format!("it has {} keys, more than {KEYS_MAX}", keys.len()));
        }
        let mut set = Self::default();
        for jwk in keys {
            match decoding_key(&jwk) {
                Ok(decoding) => {
                    set.keys.push(Key { id: jwk["kid"].as_str().map(str::to_owned), decoding });
                }
                Err(why) => set.skipped.push(format!("kid {}: {why}", excerpt(&jwk["kid"]))),
            }
        }
        Ok(set)
    }

    /// The keys that may have signed a token with this `kid`.
    pub(super) fn candidates<'a>(&'a self, id: Option<&'a str>) -> impl Iterator<Item = &'a Key> {
        self.keys.iter().filter(move |key| id.is_none() || key.id.as_deref() == id)
    }

    /// For the log: which keys are used, and which are not.
    pub(super) fn summary(&self) -> String {
        let ids = self.keys.iter().map(|key| excerpt(&key.id.clone().into()));
        let usable = format!("usable keys: [{}]", ids.collect::<Vec<_>>().join(", "));
        if self.skipped.is_empty() {
            return usable;
        }
        format!("{usable}; skipped: {}", self.skipped.join("; "))
    }
}

fn decoding_key(jwk: &Value) -> Result<DecodingKey, String> {
    if jwk["use"] == "enc" {
        return Err("it is for encryption".to_owned());
    }
    match (jwk["kty"].as_str(), jwk["crv"].as_str()) {
        (Some("RSA"), _) => {
            let (modulus, exponent) = (integer(jwk, "n")?, integer(jwk, "e")?);
            if !RSA_BYTES.contains(&modulus.len()) {
                return Err(format!("it has {} bits; RSA needs 2048 to 8192", modulus.len() * 8));
            }
            Ok(DecodingKey::from_rsa_raw_components(&modulus, &exponent))
        }
        (Some("EC"), Some("P-256")) => point(jwk, 32),
        (Some("EC"), Some("P-384")) => point(jwk, 48),
        (Some("OKP"), Some("Ed25519")) => Ok(DecodingKey::from_ed_der(&bytes(jwk, "x")?)),
        (Some("EC" | "OKP"), _) => Err(format!(
            "the curve {} is not supported, only P-256, P-384 and Ed25519",
            excerpt(&jwk["crv"])
        )),
        (Some("oct"), _) => Err("a shared secret would let any broker issue tokens".to_owned()),
        _ => Err(format!("the key type {} is not supported", excerpt(&jwk["kty"]))),
    }
}

/// The point with the coordinates `x` and `y`, each of `width` bytes.
fn point(jwk: &Value, width: usize) -> Result<DecodingKey, String> {
    let mut point = vec![UNCOMPRESSED];
    for name in ["x", "y"] {
        let coordinate = integer(jwk, name)?;
        let padding = width.checked_sub(coordinate.len());
        let padding = padding.ok_or_else(|| format!("`{name}` is too long for its curve"))?;
        point.extend(std::iter::repeat_n(0, padding).chain(coordinate));
    }
    Ok(DecodingKey::from_ec_der(&point))
}

/// A big-endian integer without leading zeros.
fn integer(jwk: &Value, name: &str) -> Result<Vec<u8>, String> {
    Ok(bytes(jwk, name)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

fn bytes(jwk: &Value, name: &str) -> Result<Vec<u8>, String> {
    let text = jwk[name].as_str().ok_or_else(|| format!("`{name}` is missing"))?;
    let text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
    BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| format!("`{name}` is not Base64"))
}
