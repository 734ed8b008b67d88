//! PKCS12 files (RFC 7292).

use ring::hmac;
use rustls::pki_types::CertificateDer;

use super::{
    Budget, Key, Store, StoreError,
    cipher::{self, unknown},
    whole,
};
use tidemark_tls::asn1::Value;

const DATA: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_DATA: &str = "1.2.840.113549.1.7.6";
const KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const ENCRYPTED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";
/// The attribute that ties a certificate to a key.
const LOCAL_KEY_ID: &str = "1.2.840.113549.1.9.21";
/// The attribute with which `keytool` marks a trusted certificate.
const TRUSTED_KEY_USAGE: &str = "2.16.840.1.113894.746875.1.1";

/// Why a certificate is in the file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    OfKey,
    InChain,
    Trusted,
}

pub(super) fn read(
    bytes: &[u8],
    password: Option<&str>,
    budget: &mut Budget,
) -> Result<Store, StoreError> {
    let file = whole(Value::parse(bytes).and_then(Value::fields))?;
    let [_, content] = whole(file.get(1).and_then(|info| info.first()))?;
    let content = whole(content.inner().and_then(Value::octets))?;
    if let (Some(mac), Some(password)) = (file.get(2), password) {
        verify(*mac, &content, password, budget)?;
    }
    let (mut keys, mut certificates) = (Vec::new(), Vec::new());
    for part in whole(Value::parse(&content).and_then(Value::fields))? {
        let bags = open(part, password.unwrap_or_default(), budget)?;
        for bag in Value::parse(&bags).and_then(Value::fields).ok_or(StoreError::Password)? {
            let [kind, value] = whole(bag.first())?;
            match whole(kind.oid())?.as_str() {
                KEY_BAG => keys.push(Key::Plain(value.content.to_vec())),
                ENCRYPTED_KEY_BAG => keys.push(Key::Encrypted(value.content.to_vec())),
                CERTIFICATE_BAG => certificates.push((role(bag), whole(certificate(value))?)),
                _ => {}
            }
        }
    }
    certificates.sort_by_key(|(role, _)| *role);
    // OpenSSL marks no certificate as trusted.
    let has_marks = certificates.iter().any(|(role, _)| *role == Role::Trusted);
    let trusted = certificates.iter().filter(|(role, _)| !has_marks || *role != Role::InChain);
    let trusted = trusted.map(|(_, certificate)| certificate.clone()).collect();
    let certificates = certificates.into_iter().map(|(_, certificate)| certificate).collect();
    Ok(Store { keys, certificates, trusted, is_ordered: false })
}

fn verify(
    mac: Value<'_>,
    content: &[u8],
    password: &str,
    budget: &mut Budget,
) -> Result<(), StoreError> {
    let [signature, salt] = whole(mac.first())?;
    let iterations = mac.first().map_or(Some(1), |[_, _, iterations]| iterations.number());
    let [algorithm, tag] = whole(signature.first())?;
    let algorithm = match whole(algorithm.first().and_then(|[id]| id.oid()))?.as_str() {
        "1.3.14.3.2.26" => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        "2.16.840.1.101.3.4.2.1" => hmac::HMAC_SHA256,
        "2.16.840.1.101.3.4.2.2" => hmac::HMAC_SHA384,
        "2.16.840.1.101.3.4.2.3" => hmac::HMAC_SHA512,
        other => return Err(unknown(other)),
    };
    let (hash, iterations) = (algorithm.digest_algorithm(), budget.spend(whole(iterations)?)?);
    let key = cipher::derive(hash, password, salt.content, iterations, 3, hash.output_len());
    hmac::verify(&hmac::Key::new(algorithm, &key), content, tag.content)
        .map_err(|_| StoreError::Password)
}

/// The bags of one `ContentInfo`.
fn open(part: Value<'_>, password: &str, budget: &mut Budget) -> Result<Vec<u8>, StoreError> {
    let [kind, content] = whole(part.first())?;
    let content = whole(content.inner())?;
    match whole(kind.oid())?.as_str() {
        DATA => whole(content.octets()),
        ENCRYPTED_DATA => {
            let [_, algorithm, data] = whole(content.first().and_then(|[_, info]| info.first()))?;
            cipher::decrypt(algorithm, &whole(data.octets())?, password, budget)
        }
        other => Err(unknown(other)),
    }
}

fn certificate(bag: Value<'_>) -> Option<CertificateDer<'static>> {
    let [_, certificate] = bag.inner()?.first()?;
    Some(certificate.inner()?.octets()?.into())
}

fn role(bag: Value<'_>) -> Role {
    let attributes = bag.first().and_then(|[_, _, all]| all.fields()).unwrap_or_default();
    let ids: Vec<_> = attributes.iter().filter_map(|it| it.first::<1>()?[0].oid()).collect();
    if ids.iter().any(|id| id == TRUSTED_KEY_USAGE) {
        Role::Trusted
    } else if ids.iter().any(|id| id == LOCAL_KEY_ID) {
        Role::OfKey
    } else {
        Role::InChain
    }
}
