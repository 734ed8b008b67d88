//! The settings `ssl.*`, perhaps with a prefix. The format of a store is told by its content.

use super::properties::Properties;
use crate::{
    Tls,
    files::Files,
    tls::{Material, Names, Settings},
};

const STORE_TYPES: [&str; 5] = ["JKS", "JCEKS", "PKCS12", "P12", "PEM"];
/// The settings that can give each store: Java's, then librdkafka's.
const TRUSTED: &[&str] =
    &["truststore.location", "truststore.certificates", "ca.location", "ca.pem"];
const KEYS: &[&str] = &["keystore.location", "keystore.key", "key.location", "key.pem"];
const CHAIN: &[&str] = &["keystore.certificate.chain", "certificate.location", "certificate.pem"];

pub(super) fn read(
    file: &Properties,
    prefix: &str,
    peer: &'static str,
    files: &mut Files<'_>,
) -> Result<Tls, String> {
    let key = |name: &str| format!("{prefix}ssl.{name}");
    let get = |name: &str| file.get(&key(name));
    refuse_unsupported(file, prefix)?;
    let algorithm = key("endpoint.identification.algorithm");
    let accepts_any_host =
        match file.raw(&algorithm).map(|it| it.trim().to_ascii_lowercase()).as_deref() {
            None | Some("https") => false,
            Some("" | "none") => true,
            Some(_) => return Err(format!("`{algorithm}` must be https, or empty without quotes")),
        };
    let mut store = |names: &[&str]| material(file, names.iter().map(|name| key(name)), files);
    let (trusted, keys, chain) = (store(TRUSTED)?, store(KEYS)?, store(CHAIN)?);
    if let (None, Some(chain)) = (&keys, &chain) {
        return Err(format!(
            "`{}` needs its private key; set `{}`",
            chain.key,
            key("keystore.key")
        ));
    }
    let mut versions = file.list(&key("enabled.protocols"));
    // In Java, this is the highest version.
    match get("protocol") {
        Some("TLSv1.2") if versions.is_empty() => versions.push("TLSv1.2"),
        None | Some("TLS" | "SSL" | "TLSv1.2" | "TLSv1.3") => {}
        Some(_) => return Err(format!("`{}` must be TLSv1.2 or TLSv1.3", key("protocol"))),
    }
    let (pins, legacy) = ["pinned", "legacy"]
        .map(|it| format!("tidemark.{}", key(&format!("{it}.certificates"))))
        .into();
    let settings = Settings {
        // A password without its store stays unused, and is refused.
        trusted_password: trusted.as_ref().and_then(|_| get("truststore.password")),
        store_password: keys.as_ref().and_then(|_| get("keystore.password")),
        key_password: keys.as_ref().and_then(|_| get("key.password")),
        trusted,
        keys,
        chain,
        accepts_any_host,
        accepts_legacy: file.switch(&legacy)? != Some(false),
        pins: file.list(&pins),
        versions,
        cipher_suites: file.list(&key("cipher.suites")),
        names: Names {
            peer,
            trusted: key("truststore.location"),
            trusted_password: key("truststore.password"),
            store_password: key("keystore.password"),
            key_password: key("key.password"),
            pins,
            any_host: format!("{algorithm}="),
            legacy: format!("{legacy}=true"),
        },
    };
    Tls::new(&settings, files)
}

fn refuse_unsupported(file: &Properties, prefix: &str) -> Result<(), String> {
    for key in ["keystore", "truststore"].map(|store| format!("{prefix}ssl.{store}.type")) {
        if file.get(&key).is_some_and(|it| !STORE_TYPES.contains(&&*it.to_ascii_uppercase())) {
            return Err(format!(
                "`{key}` must be JKS, PKCS12 or PEM; convert the store with `keytool -importkeystore`"
            ));
        }
    }
    let key = format!("{prefix}ssl.engine.factory.class");
    if file.get(&key).is_some_and(|class| !class.ends_with(".DefaultSslEngineFactory")) {
        return Err(format!(
            "`{key}` names Java code, which a broker cannot run; give the certificates as files"
        ));
    }
    let key = format!("{prefix}enable.ssl.certificate.verification");
    if file.switch(&key)? == Some(false) {
        return Err(format!(
            "`{key}=false` would trust anyone; remove it, and name the CA or pin the certificates \
             in `tidemark.{prefix}ssl.pinned.certificates`"
        ));
    }
    Ok(())
}

/// The store that one of these settings names or contains.
fn material(
    file: &Properties,
    keys: impl Iterator<Item = String>,
    files: &mut Files<'_>,
) -> Result<Option<Material>, String> {
    let mut given = keys.filter_map(|key| Some((file.get(&key)?, key)));
    // With `probe`, librdkafka looks for the system's CAs.
    let Some((value, key)) = given.find(|(value, _)| *value != "probe") else { return Ok(None) };
    if let Some((_, other)) = given.next() {
        return Err(format!("`{key}` and `{other}` exclude each other; remove one"));
    }
    let is_path = key.ends_with("location");
    files.has_key_secret |= value.contains("PRIVATE KEY");
    let bytes = if is_path { files.read_copied(&key, value)? } else { value.into() };
    Ok(Some(Material { key, bytes }))
}
