//! The cluster's certificate authority (CA), stored in a single file.

use std::{sync::Arc, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData,
    SanType, date_time_ymd,
};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use webpki::EndEntityCert;

use crate::{
    member::{ANY_NODE, Member, is_reserved, node_host},
    provider,
    trust::to_pem,
};

const AUTHORITY_VALID: Duration = Duration::from_hours(10 * 365 * 24);
/// How long a certificate counts that this crate makes for a node or for the administrator.
pub const CERTIFICATE_VALID: Duration = Duration::from_hours(7 * 24);
/// Certificates begin to be valid before they are made, for peers whose clocks are late.
const CLOCKS_DIFFER_BY: Duration = Duration::from_hours(1);
/// Keys and certificates that a file may contain: while an authority is replaced there are two.
const PARTS_MAX: usize = 16;
/// How the common name of every cluster CA begins.
const NAME_PREFIX: &str = "Tidemark cluster ";

/// Why a text is no authority.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("it contains no private key in PEM format")]
    NoKey,
    #[error("it contains no certificate in PEM format")]
    NoCertificate,
    #[error("it contains more than {PARTS_MAX} keys or certificates")]
    TooLong,
    #[error("it is not valid PEM: {0}")]
    Pem(String),
    #[error("its first key does not match its first certificate")]
    Mismatch,
    #[error(
        "its certificate was not issued by Tidemark; put your own certificate for clients into \
         `tls.crt`"
    )]
    Foreign,
    #[error("its key or certificate cannot be used: {0}")]
    Unusable(String),
}

/// Signs the certificates of one cluster.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    roots: Arc<RootCertStore>,
    trusted_pem: String,
}

impl Authority {
    /// Makes the text of `cluster.pem` with a new key. `now`: since the Unix epoch.
    pub fn generate(now: Duration) -> Result<String, AuthorityError> {
        let key = new_key()?;
        let certificate = params(&key, now).self_signed(&key).map_err(|error| unusable(&error))?;
        let (key, certificate) = (key.serialize_pem(), certificate.pem());
        Ok(format!(
            "CA private key of a Tidemark cluster. Anyone with this key can act as a node or the \
             administrator. Keep it secret.\n\n{key}\nCA certificate, which clients trust. It is \
             not secret.\n\n{certificate}"
        ))
    }

    /// Reads the text of `cluster.pem`. It may contain several keys and certificates: the first ones sign, and all
    /// certificates are trusted, so that an authority can be replaced while the cluster runs.
    pub fn parse(text: &[u8]) -> Result<Self, AuthorityError> {
        let text = &crate::pem_text(text);
        let broken = |error: rustls::pki_types::pem::Error| AuthorityError::Pem(error.to_string());
        let key = PrivateKeyDer::pem_slice_iter(text).next().ok_or(AuthorityError::NoKey)?;
        let key = KeyPair::try_from(&key.map_err(broken)?).map_err(|error| unusable(&error))?;
        let certificates: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(text).take(PARTS_MAX + 1).collect();
        let certificates = certificates.map_err(broken)?;
        if certificates.len() > PARTS_MAX {
            return Err(AuthorityError::TooLong);
        }
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            roots.add(certificate.clone()).map_err(|error| unusable(&error))?;
        }
        let first = certificates.first().ok_or(AuthorityError::NoCertificate)?;
        let mut params = params(&key, Duration::ZERO);
        if let Some((name, key_id)) = helm_identity(first) {
            params.distinguished_name = name;
            params.key_identifier_method = KeyIdMethod::PreSpecified(key_id);
        }
        check(first, &key, &params)?;
        let trusted_pem = certificates.iter().map(to_pem).collect();
        Ok(Self { issuer: Issuer::new(params, key), roots: Arc::new(roots), trusted_pem })
    }

    /// The certificates that clients have to trust, in PEM format.
    pub fn trusted_pem(&self) -> &str {
        &self.trusted_pem
    }

    pub(crate) fn roots(&self) -> Arc<RootCertStore> {
        Arc::clone(&self.roots)
    }

    /// A certificate that tells other members who this is.
    pub(crate) fn certify_member(
        &self,
        member: Member,
        now: Duration,
    ) -> Result<CertifiedKey, AuthorityError> {
        let mut names = vec![uri(&member.uri())?];
        if let Member::Node(node) = member {
            names.extend([host(&node_host(node))?, host(ANY_NODE)?]);
        }
        self.certify(&member.to_string(), names, now)
    }

    /// A certificate for clients, with host names and IP addresses. Names that cannot be in a certificate are left out.
    pub(crate) fn certify_hosts(
        &self,
        hosts: &[String],
        now: Duration,
    ) -> Result<CertifiedKey, AuthorityError> {
        let hosts = hosts.iter().filter(|name| !is_reserved(name));
        let names = hosts.filter_map(|name| host(name).ok()).collect();
        self.certify("broker", names, now)
    }

    fn certify(
        &self,
        subject: &str,
        names: Vec<SanType>,
        now: Duration,
    ) -> Result<CertifiedKey, AuthorityError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = distinguished_name(&format!("Tidemark {subject}"));
        params.subject_alt_names = names;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let epoch = date_time_ymd(1970, 1, 1);
        params.not_before = epoch + now.saturating_sub(CLOCKS_DIFFER_BY);
        params.not_after = epoch + now + CERTIFICATE_VALID;
        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(|error| unusable(&error))?;
        let key = provider().key_provider.load_private_key(PrivateKeyDer::from(key));
        let key = key.map_err(|error| unusable(&error))?;
        Ok(CertifiedKey::new(vec![certificate.der().clone()], key))
    }
}

/// What the authority's own certificate says. It follows from the key, so a file needs no parser to sign with.
fn params(key: &KeyPair, now: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    // While an authority is replaced, clients tell the two by their names.
    let id =
        params.key_identifier(key).iter().take(4).fold(0, |id, byte| id << 8 | u32::from(*byte));
    params.distinguished_name = distinguished_name(&format!("{NAME_PREFIX}{id:08x}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(CLOCKS_DIFFER_BY);
    params.not_after = epoch + now + AUTHORITY_VALID;
    params
}

/// The name and key identifier of a CA that the Helm chart generated. Helm cannot derive them from the key as [`params`]
/// does, so they are read from the certificate. [`check`] then verifies that the name was read completely.
fn helm_identity(certificate: &CertificateDer<'_>) -> Option<(DistinguishedName, Vec<u8>)> {
    /// In DER, the type of a common name and the tag of a printable string. Tidemark itself writes UTF-8 strings.
    const COMMON_NAME: &[u8] = &[0x06, 0x03, 0x55, 0x04, 0x03, 0x13];
    /// In DER, the start of a subject key identifier extension with a value of `KEY_ID_BYTES`.
    const KEY_ID: &[u8] = &[0x06, 0x03, 0x55, 0x1d, 0x0e, 0x04, 0x16, 0x04, 0x14];
    const KEY_ID_BYTES: usize = 20;

    let parsed = EndEntityCert::try_from(certificate).ok()?;
    let (_length, text) = after(parsed.subject(), COMMON_NAME)?.split_first()?;
    let text = std::str::from_utf8(text).ok().filter(|text| text.starts_with(NAME_PREFIX))?;
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, DnValue::PrintableString(text.try_into().ok()?));
    Some((name, after(certificate.as_ref(), KEY_ID)?.get(..KEY_ID_BYTES)?.to_vec()))
}

/// What follows the first occurrence of `marker`.
fn after<'a>(bytes: &'a [u8], marker: &[u8]) -> Option<&'a [u8]> {
    let at = bytes.windows(marker.len()).position(|window| window == marker)?;
    Some(&bytes[at + marker.len()..])
}

fn check(
    certificate: &CertificateDer<'_>,
    key: &KeyPair,
    params: &CertificateParams,
) -> Result<(), AuthorityError> {
    let ours = EndEntityCert::try_from(certificate).map_err(|error| unusable(&error))?;
    if ours.subject_public_key_info().as_ref() != key.subject_public_key_info() {
        return Err(AuthorityError::Mismatch);
    }
    let expected = params.self_signed(key).map_err(|error| unusable(&error))?;
    let expected = EndEntityCert::try_from(expected.der()).map_err(|error| unusable(&error))?;
    if ours.subject() != expected.subject() {
        return Err(AuthorityError::Foreign);
    }
    Ok(())
}

fn distinguished_name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

fn host(name: &str) -> Result<SanType, AuthorityError> {
    match name.parse() {
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) => name.try_into().map(SanType::DnsName).map_err(|error| unusable(&error)),
    }
}

fn uri(name: &str) -> Result<SanType, AuthorityError> {
    name.try_into().map(SanType::URI).map_err(|error| unusable(&error))
}

fn unusable(error: &impl std::fmt::Display) -> AuthorityError {
    AuthorityError::Unusable(error.to_string())
}

/// On the curve P-256, which is as strong as the cipher. With the library's own choice, P-384, a handshake takes milliseconds.
fn new_key() -> Result<KeyPair, AuthorityError> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|error| unusable(&error))
}
