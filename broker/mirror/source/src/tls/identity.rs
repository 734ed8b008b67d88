//! The certificates that a client can present, with their keys.

use std::sync::Arc;

use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    pki_types::{CertificateDer, PrivateKeyDer, PrivateSec1KeyDer},
    sign::{CertifiedKey, SigningKey},
};
use tidemark_tls::KEY_TYPES;

use tidemark_tls::{
    asn1::{BIT_STRING, INTEGER, OCTET_STRING, Parts, SEQUENCE, TAGGED, Value, encode},
    legacy::is_version_1,
};

use super::Settings;
use crate::store::{Budget, Store, StoreError};

const CHAIN_MAX: usize = 10;

/// At least one.
#[derive(Debug)]
pub(super) struct Identities(Vec<Arc<CertifiedKey>>);

impl Identities {
    pub(super) fn has_version_1(&self) -> bool {
        self.0.iter().any(|it| is_version_1(&it.cert[0]))
    }
}

impl ResolvesClientCert for Identities {
    /// Prefers one that a CA of the server has issued, as Java does.
    fn resolve(&self, cas: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let is_known = |certificate: &CertificateDer<'_>| {
            Parts::of(certificate).is_some_and(|parts| cas.contains(&parts.issuer))
        };
        let usable = self.0.iter().filter(|it| it.key.choose_scheme(schemes).is_some());
        usable.min_by_key(|it| !it.cert.iter().any(is_known)).cloned()
    }

    fn has_certs(&self) -> bool {
        true
    }
}

pub(super) fn read(settings: &Settings<'_>) -> Result<Option<Identities>, String> {
    let Some(keys) = &settings.keys else { return Ok(None) };
    let (names, budget) = (&settings.names, &mut Budget::default());
    let (setting, store_password) = (&*names.store_password, settings.store_password);
    let store = keys.open(setting, store_password, budget)?;
    let chain =
        settings.chain.as_ref().map(|it| it.open(setting, store_password, budget)).transpose()?;
    let (chain, chain_key) =
        (chain.as_ref().unwrap_or(&store), &settings.chain.as_ref().unwrap_or(keys).key);
    let (mut identities, mut problem) = (Vec::new(), None);
    for key in &store.keys {
        let mut opened = key.decrypt(settings.key_password.unwrap_or_default(), budget);
        if let (Err(StoreError::Password), Some(password)) = (&opened, settings.store_password) {
            opened = key.decrypt(password, budget);
        }
        let explain = |error| keys.explain(error, &names.key_password, settings.key_password);
        let found = opened.map_err(explain).and_then(|key| {
            certify(&key, chain).ok_or_else(|| {
                format!(
                    "`{chain_key}` has no certificate for the private key, or its type is not \
                     supported; supported types: {KEY_TYPES} (RSA up to 4096 bits)"
                )
            })
        });
        match found {
            Ok(identity) => identities.push(Arc::new(identity)),
            Err(why) => problem = problem.or(Some(why)),
        }
    }
    match problem {
        _ if !identities.is_empty() => Ok(Some(Identities(identities))),
        Some(problem) => Err(problem),
        // Java's clients are often given their trust store as the key store too.
        None if !store.is_ordered && !store.trusted.is_empty() && settings.chain.is_none() => {
            Ok(None)
        }
        None => Err(format!("`{}` contains no private key; name a file that has one", keys.key)),
    }
}

/// Finds the certificate of a key, and those of its issuers.
fn certify(key: &PrivateKeyDer<'static>, store: &Store) -> Option<CertifiedKey> {
    let load = |key| tidemark_tls::provider().key_provider.load_private_key(key).ok();
    let loaded = load(key.clone_key());
    let all = &store.certificates;
    let (at, signer) = all.iter().enumerate().find_map(|(at, certificate)| {
        let public = Parts::of(certificate)?.key;
        let signer: Arc<dyn SigningKey> =
            loaded.clone().or_else(|| load(with_public_key(key, public)?))?;
        (*signer.public_key()? == *public.whole).then_some((at, signer))
    })?;
    if store.is_ordered && at == 0 {
        return Some(CertifiedKey::new(all.clone(), signer));
    }
    let mut chain = vec![all[at].clone()];
    while chain.len() < CHAIN_MAX {
        let last = Parts::of(chain.last()?)?;
        let is_issuer = |it: &&CertificateDer<'_>| {
            last.issuer != last.subject && Parts::of(it).is_some_and(|it| it.subject == last.issuer)
        };
        let Some(issuer) = all.iter().find(is_issuer) else { break };
        chain.push(issuer.clone());
    }
    Some(CertifiedKey::new(chain, signer))
}

/// Java stores an EC key without its public half, which `ring` requires. This adds the one of a
/// certificate, and `ring` then checks that the two belong together.
fn with_public_key(key: &PrivateKeyDer<'_>, public: Value<'_>) -> Option<PrivateKeyDer<'static>> {
    let PrivateKeyDer::Pkcs8(key) = key else { return None };
    let [_, _, inner] = Value::parse(key.secret_pkcs8_der())?.first()?;
    let ([_, secret], [_, point]) = (inner.inner()?.first()?, public.first()?);
    // The point is a count of unused bits, a format and two coordinates. Old JDKs drop leading zeros.
    let padding = (point.content.len().checked_sub(2)? / 2).checked_sub(secret.content.len())?;
    let secret = encode(OCTET_STRING, &[&vec![0; padding], secret.content].concat())?;
    let point = encode(TAGGED + 1, &encode(BIT_STRING, point.content)?)?;
    let complete = encode(SEQUENCE, &[encode(INTEGER, &[1])?, secret, point].concat())?;
    Some(PrivateSec1KeyDer::from(complete).into())
}
