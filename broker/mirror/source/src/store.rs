//! Key stores and trust stores in the formats JKS, PKCS12 and PEM. The content tells which it is.

mod cipher;
mod jks;
mod pem;
mod pkcs12;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

pub(crate) use self::{cipher::Budget, pem::from_hex};
use tidemark_tls::asn1::{Parts, SEQUENCE, Value};

const CERTIFICATES_MAX: usize = 2048;
const KEYS_MAX: usize = 16;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StoreError {
    /// The password is wrong or missing.
    Password,
    Corrupt,
    /// What the store has that cannot be read.
    Unsupported(String),
}

#[derive(Default)]
pub(crate) struct Store {
    pub(crate) keys: Vec<Key>,
    /// All of them, beginning with those that belong to keys.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    /// Those that Java trusts if this is its trust store.
    pub(crate) trusted: Vec<CertificateDer<'static>>,
    /// Whether the certificates are in the order of a chain.
    pub(crate) is_ordered: bool,
}

/// A private key as it is stored.
pub(crate) enum Key {
    Plain(Vec<u8>),
    /// `EncryptedPrivateKeyInfo` of PKCS8.
    Encrypted(Vec<u8>),
    /// OpenSSL's traditional PEM encryption.
    Traditional {
        cipher: cipher::Cipher,
        iv: Vec<u8>,
        data: Vec<u8>,
    },
}

impl Store {
    /// Without a password, the integrity of the store is not checked, as in Java.
    pub(crate) fn read(
        bytes: &[u8],
        password: Option<&str>,
        budget: &mut Budget,
    ) -> Result<Self, StoreError> {
        let store = if jks::is_jks(bytes) {
            jks::read(bytes, password)?
        } else if Parts::of(bytes).is_some() {
            let one = vec![CertificateDer::from(bytes.to_vec())];
            Self { certificates: one.clone(), trusted: one, ..Self::default() }
        } else if bytes.first() == Some(&SEQUENCE) && str::from_utf8(bytes).is_err() {
            pkcs12::read(bytes, password, budget)?
        } else {
            pem::read(&String::from_utf8_lossy(&tidemark_tls::pem_text(bytes)))?
        };
        if store.certificates.len() > CERTIFICATES_MAX || store.keys.len() > KEYS_MAX {
            let what = format!("more than {CERTIFICATES_MAX} certificates or {KEYS_MAX} keys");
            return Err(StoreError::Unsupported(what));
        }
        Ok(store)
    }
}

impl Key {
    pub(crate) fn decrypt(
        &self,
        password: &str,
        budget: &mut Budget,
    ) -> Result<PrivateKeyDer<'static>, StoreError> {
        let plain = match self {
            Self::Plain(key) => return key.clone().try_into().map_err(|_| StoreError::Corrupt),
            Self::Traditional { cipher, iv, data } => {
                cipher::decrypt_traditional(*cipher, iv, data, password)?
            }
            Self::Encrypted(info) => {
                let [algorithm, data] = whole(Value::parse(info).and_then(Value::first))?;
                let data = whole(data.octets())?;
                if algorithm.first().and_then(|[id]| id.oid()).as_deref() == Some(jks::PROTECTOR) {
                    jks::decrypt(&data, password)?
                } else {
                    cipher::decrypt(algorithm, &data, password, budget)?
                }
            }
        };
        // One wrong password in 256 gives valid padding.
        Value::parse(&plain).ok_or(StoreError::Password)?;
        plain.try_into().map_err(|_| StoreError::Password)
    }
}

/// A part that every intact store has.
fn whole<T>(part: Option<T>) -> Result<T, StoreError> {
    part.ok_or(StoreError::Corrupt)
}

fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}
