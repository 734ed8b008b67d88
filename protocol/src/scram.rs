//! SCRAM (RFC 5802, RFC 7677): the computations and message formats shared by client and server.
//!
//! A password is used as its raw UTF-8 bytes. RFC 5802 requires normalizing it first, but Kafka and
//! its clients do not, and a password must work with all of them.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use hmac::{Hmac, KeyInit, Mac};
use pbkdf2::pbkdf2_hmac_array;
use sha2::{Digest as _, Sha256, Sha512};
use subtle::ConstantTimeEq as _;

use crate::messages::{Mechanism, Verifier};

/// Iterations for a password that is random and long. Java's clients refuse fewer.
pub const ITERATIONS_MIN: u32 = 4096;
/// Iterations for a password that a person has chosen. Kafka takes no more. A client computes them at each connection.
pub const ITERATIONS_MAX: u32 = 16_384;

impl Mechanism {
    /// The strongest first.
    pub const ALL: [Self; 2] = [Self::ScramSha512, Self::ScramSha256];

    /// Its name in SASL.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
        }
    }

    /// Length of a salted password, a key, a proof and a signature.
    pub const fn key_bytes(self) -> usize {
        match self {
            Self::ScramSha256 => 32,
            Self::ScramSha512 => 64,
        }
    }

    /// The salted password, from which both ends derive their keys. Takes milliseconds, on purpose.
    pub fn salt(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        match self {
            Self::ScramSha256 => pbkdf2_hmac_array::<Sha256, 32>(password, salt, iterations).into(),
            Self::ScramSha512 => pbkdf2_hmac_array::<Sha512, 64>(password, salt, iterations).into(),
        }
    }

    pub fn hmac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        match self {
            Self::ScramSha256 => hmac::<Hmac<Sha256>>(key, message),
            Self::ScramSha512 => hmac::<Hmac<Sha512>>(key, message),
        }
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::ScramSha256 => Sha256::digest(bytes).to_vec(),
            Self::ScramSha512 => Sha512::digest(bytes).to_vec(),
        }
    }
}

fn hmac<M: Mac + KeyInit>(key: &[u8], message: &[u8]) -> Vec<u8> {
    let mut mac = <M as KeyInit>::new_from_slice(key).expect("a key may have any length");
    mac.update(message);
    mac.finalize().into_bytes().to_vec()
}

impl Verifier {
    /// `salted_password`: see [`Mechanism::salt`].
    pub fn new(
        mechanism: Mechanism,
        salted_password: &[u8],
        salt: Vec<u8>,
        iterations: u32,
    ) -> Self {
        let client_key = mechanism.hmac(salted_password, b"Client Key");
        Self {
            mechanism,
            iterations,
            salt,
            stored_key: mechanism.digest(&client_key),
            server_key: mechanism.hmac(salted_password, b"Server Key"),
        }
    }

    /// Takes milliseconds.
    pub fn of_password(
        mechanism: Mechanism,
        password: &str,
        salt: Vec<u8>,
        iterations: u32,
    ) -> Self {
        let salted = mechanism.salt(password.as_bytes(), &salt, iterations);
        Self::new(mechanism, &salted, salt, iterations)
    }

    /// Whether the sender of this proof knows the password. `exchange`: all messages before the proof.
    pub fn accepts(&self, exchange: &str, proof: &[u8]) -> bool {
        let signature = self.mechanism.hmac(&self.stored_key, exchange.as_bytes());
        let client_key = xor(&signature, proof);
        let is_whole = signature.len() == proof.len();
        is_whole & bool::from(self.mechanism.digest(&client_key).ct_eq(&self.stored_key))
    }

    /// Whether this is the password. Takes milliseconds.
    pub fn accepts_password(&self, password: &[u8]) -> bool {
        let salted = self.mechanism.salt(password, &self.salt, self.iterations);
        let other = Self::new(self.mechanism, &salted, Vec::new(), self.iterations);
        other.stored_key.ct_eq(&self.stored_key).into()
    }

    /// Proves to the client that the broker knows the user.
    pub fn signature(&self, exchange: &str) -> Vec<u8> {
        self.mechanism.hmac(&self.server_key, exchange.as_bytes())
    }
}

/// The client's proof that it knows the password, and the signature with which the broker has to answer.
pub fn prove(mechanism: Mechanism, salted_password: &[u8], exchange: &str) -> (Vec<u8>, Vec<u8>) {
    let client_key = mechanism.hmac(salted_password, b"Client Key");
    let verifier = Verifier::new(mechanism, salted_password, Vec::new(), 0);
    let signature = mechanism.hmac(&verifier.stored_key, exchange.as_bytes());
    (xor(&client_key, &signature), verifier.signature(exchange))
}

fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(one, other)| one ^ other).collect()
}

/// The value of a message's attribute. Values may contain `=`: librdkafka's nonces do.
pub fn attribute(message: &str, name: char) -> Option<&str> {
    message.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

/// Bytes as messages have them, in Base64.
pub fn to_text(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

pub fn from_text(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, with the password `pencil`.
    #[test]
    fn proofs_and_signatures_are_those_of_the_specification() {
        let mechanism = Mechanism::ScramSha256;
        let salt = from_text("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let exchange = "n=user,r=rOprNGfwEbeRWgbNEkqO,\
            r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,\
            c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let salted = mechanism.salt(b"pencil", &salt, 4096);
        let (proof, signature) = prove(mechanism, &salted, exchange);
        assert_eq!(to_text(&proof), "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        assert_eq!(to_text(&signature), "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        let verifier = Verifier::of_password(mechanism, "pencil", salt, 4096);
        assert!(verifier.accepts(exchange, &proof));
        assert_eq!(verifier.signature(exchange), signature);
        assert!(verifier.accepts_password(b"pencil"));
        assert!(!verifier.accepts_password(b"Pencil"));
    }

    #[test]
    fn a_proof_that_is_cut_short_or_too_long_proves_nothing() {
        for mechanism in Mechanism::ALL {
            let salted = mechanism.salt(b"pencil", b"salt", 1);
            let verifier = Verifier::new(mechanism, &salted, b"salt".to_vec(), 1);
            let (mut proof, _) = prove(mechanism, &salted, "exchange");
            assert!(verifier.accepts("exchange", &proof));
            assert!(!verifier.accepts("another", &proof));
            assert!(!verifier.accepts("exchange", &proof[..proof.len() - 1]));
            assert!(!verifier.accepts("exchange", &[]));
            proof.push(0);
            assert!(!verifier.accepts("exchange", &proof));
        }
    }

    #[test]
    fn an_attribute_ends_at_a_comma_only() {
        let message = "n=user,r=a=b;c\\d=,s=x";
        assert_eq!(attribute(message, 'r'), Some("a=b;c\\d="));
        assert_eq!(attribute(message, 's'), Some("x"));
        assert_eq!(attribute(message, 'i'), None);
        assert_eq!(attribute("rn=1", 'r'), None);
    }
}
