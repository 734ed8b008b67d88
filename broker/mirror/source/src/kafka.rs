//! A source as the `client.properties` of a Kafka client, with the keys of Java's client or of
//! librdkafka. Settings of consumers and producers are ignored. Security settings are applied or refused.

mod jaas;
mod properties;
mod registry;
mod sasl;
mod ssl;

use self::properties::Properties;
use crate::{
    Source, Tls,
    files::Files,
    hosts::{Hosts, split_address},
    source::{Form, client_id},
};

/// The settings that must not be ignored begin with these.
const SECURITY_PREFIXES: &[&str] = &[
    "ssl.",
    "sasl.",
    "security.",
    "enable.ssl.",
    "tidemark.",
    "basic.auth.",
    "bearer.auth.",
    "schema.registry.ssl.",
    "schema.registry.basic.auth.",
    "schema.registry.bearer.auth.",
];
/// Those that change neither whom a client trusts nor how it logs in, and those of brokers.
const HARMLESS_PREFIXES: &[&str] = &[
    "ssl.client.auth",
    "ssl.keymanager.algorithm",
    "ssl.trustmanager.algorithm",
    "ssl.secure.random.implementation",
    "ssl.principal.mapping.rules",
    "sasl.enabled.mechanisms",
    "sasl.mechanism.",
    "sasl.kerberos.",
    "sasl.login.refresh.",
    "sasl.login.retry.",
    "sasl.login.connect.timeout.ms",
    "sasl.login.read.timeout.ms",
    "sasl.oauthbearer.clock.skew.seconds",
    "sasl.oauthbearer.expected.",
    "sasl.oauthbearer.jwks.",
    "sasl.oauthbearer.scope.claim.name",
    "sasl.oauthbearer.sub.claim.name",
    "security.inter.broker.protocol",
];
/// Without TLS or SASL, these have nothing to say.
const IDLE_KEYS: &[&str] = &[
    "ssl.protocol",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.keystore.type",
    "ssl.truststore.type",
];

pub(crate) fn parse(bytes: &[u8], files: &mut Files<'_>) -> Result<Source, String> {
    let file = Properties::parse(&decode(bytes)?)?;
    refuse_placeholders(&file)?;
    let (has_tls, has_sasl) = protocol(&file)?;
    let bootstrap = bootstrap(&file)?;
    let tls = has_tls.then(|| ssl::read(&file, "", "the source", files)).transpose()?;
    let patterns = file.list("tidemark.allowed.hosts");
    let hosts = if file.raw("tidemark.allowed.hosts").is_some() {
        Hosts::Listed(patterns.into_iter().map(str::to_owned).collect())
    } else if tls.as_ref().is_some_and(Tls::authenticates_peer) {
        Hosts::Certified
    } else {
        Hosts::Nearby
    };
    let mut source = Source::new(Form::Properties, bootstrap, hosts);
    source.tls = tls;
    if has_sasl {
        sasl::read(&file, &mut source, files)?;
        // Kafka's tools read UTF-8 as ISO-8859-1 and other clients do not, so either may be what works.
        if str::from_utf8(bytes).is_ok() && !source.passwords.is_empty() {
            let other = Properties::parse(&latin1(bytes)).and_then(|it| sasl::password(&it));
            source.passwords.extend(other.ok());
            source.passwords.dedup();
        }
    }
    source.client_id = client_id("client.id", file.get("client.id"))?;
    source.registry = registry::read(&file, source.password(), files)?;
    refuse_unused(&file, has_tls, has_sasl)?;
    Ok(source)
}

/// Java defines properties files as ISO-8859-1, so that is what they are if they have no byte-order
/// mark and are not UTF-8.
fn decode(bytes: &[u8]) -> Result<String, String> {
    match tidemark_text::decode(bytes) {
        Err(_) if tidemark_text::Mark::of(bytes).is_none() => Ok(latin1(bytes)),
        decoded => decoded.map_err(|error| error.to_string()),
    }
}

fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Whether it has TLS, and whether it has SASL.
fn protocol(file: &Properties) -> Result<(bool, bool), String> {
    match file.get("security.protocol").map(str::to_ascii_uppercase).as_deref() {
        None if file.unused().any(|(key, _)| key.ends_with(".security.protocol")) => {
            Err("`security.protocol` has a prefix such as `consumer.`; give the security settings \
                 without one"
                .to_owned())
        }
        None | Some("PLAINTEXT") => Ok((false, false)),
        Some("SSL") => Ok((true, false)),
        Some("SASL_PLAINTEXT") => Ok((false, true)),
        Some("SASL_SSL") => Ok((true, true)),
        Some(_) => Err("`security.protocol` must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL, \
                        without quotes or a comment"
            .to_owned()),
    }
}

fn bootstrap(file: &Properties) -> Result<Vec<(String, u16)>, String> {
    let mut addresses = file.list("bootstrap.servers");
    if addresses.is_empty() {
        addresses = file.list("metadata.broker.list");
    }
    if addresses.is_empty() {
        return Err(
            "it has no `bootstrap.servers`; add the line `bootstrap.servers=HOST:PORT`".to_owned()
        );
    }
    // Clients ignore a listener's name in front.
    let split = |it: &str| split_address(it.split_once("://").map_or(it, |(_, address)| address));
    let addresses: Option<_> = addresses.into_iter().map(split).collect();
    Ok(addresses.ok_or(
        "`bootstrap.servers` must be a list of HOST:PORT with commas, without quotes or a comment",
    )?)
}

fn is_security(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let setting = key.strip_prefix("schema.registry.").unwrap_or(&key);
    SECURITY_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
        && !HARMLESS_PREFIXES.iter().any(|prefix| setting.starts_with(prefix))
}

/// A line that was meant to continue the one before could be a secret, so only plain keys are shown.
fn describe(key: &str, line: Option<usize>) -> String {
    let is_plain = key.len() < 80 && key.bytes().all(|it| it.is_ascii_alphabetic() || it == b'.');
    let line = line.map_or_default(|line| format!(" in line {line}"));
    if is_plain { format!("`{key}`{line}") } else { format!("a setting{line}") }
}

fn refuse_placeholders(file: &Properties) -> Result<(), String> {
    let providers: Vec<_> =
        file.list("config.providers").iter().map(|it| format!("${{{it}:")).collect();
    let is_placeholder = |key: &str| {
        (is_security(key) || ["bootstrap.servers", "schema.registry.url"].contains(&key))
            && providers.iter().any(|it| file.peek(key).is_some_and(|value| value.contains(it)))
    };
    match file.unused().find(|(key, _)| is_placeholder(key)) {
        Some((key, line)) => Err(format!(
            "{} refers to one of the `config.providers`, which are not supported; write the value there",
            describe(key, Some(line))
        )),
        None => Ok(()),
    }
}

fn refuse_unused(file: &Properties, has_tls: bool, has_sasl: bool) -> Result<(), String> {
    let is_idle = |key: &str| {
        IDLE_KEYS.contains(&key.strip_prefix("schema.registry.").unwrap_or(key))
            || (key == "sasl.mechanism" && file.peek(key) == Some("GSSAPI"))
            || key == "basic.auth.credentials.source"
    };
    let unused = file.unused().filter(|(key, _)| is_security(key) && !is_idle(key));
    let Some((key, line)) = unused.min_by_key(|(_, line)| *line) else { return Ok(()) };
    let why = if key.starts_with("ssl.") && !has_tls {
        "has no effect without TLS; set `security.protocol` to SSL or SASL_SSL, or remove it"
    } else if key.starts_with("sasl.") && !has_sasl {
        "has no effect without SASL; set `security.protocol` to SASL_SSL or SASL_PLAINTEXT, or remove it"
    } else {
        "is misspelled, not supported, or without effect beside the other settings; correct it, or \
         remove it if the source does not need it"
    };
    Err(format!("{} {why}", describe(key, Some(line))))
}
