//! The file that describes a source: its addresses and credentials. Nothing else names them, so a
//! request cannot aim a broker at another host. No message repeats a line of the file.

use std::{fmt, path::Path, sync::Arc};

use rustls::ClientConfig;
use tidemark_controller::names::{check_topic_name, quote};
use tidemark_protocol::{messages::Mechanism, wildcard};
use tidemark_tls::{client_config, directory, system_certificates, with_certificate};

use crate::{config::listeners::split_address, node::Node};

const KEYS: [&str; 9] = [
    "bootstrap",
    "allowed_hosts",
    "tls",
    "ca",
    "certificate",
    "key",
    "sasl_mechanism",
    "user",
    "password",
];

pub(super) struct Source {
    pub(super) bootstrap: Vec<(String, u16)>,
    /// Patterns for the hosts that the source's brokers advertise, besides those of `bootstrap`.
    allowed_hosts: Vec<String>,
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) login: Option<Login>,
}

pub(super) struct Login {
    /// `None`: PLAIN.
    pub(super) scram: Option<Mechanism>,
    pub(super) user: String,
    pub(super) password: String,
}

impl fmt::Debug for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Source").finish_non_exhaustive()
    }
}

impl Source {
    pub(super) async fn read(node: &Node, name: &str) -> Result<Self, String> {
        if node.tasks.sandbox.is_some() {
            // In the simulator, a source is named after its first host.
            let (bootstrap, allowed_hosts) = (vec![(name.to_owned(), 9092)], vec!["*".to_owned()]);
            return Ok(Self { bootstrap, allowed_hosts, tls: None, login: None });
        }
        if check_topic_name(name).is_err() {
            return Err(format!(
                "{} is not the name of a source; give that of a file in `sources_dir`",
                quote(name)
            ));
        }
        let Some(dir) = node.config.added.sources_dir.clone() else {
            return Err(format!(
                "broker {} has no `sources_dir`; set it, and put {name}.toml there",
                node.id
            ));
        };
        let path = dir.join(format!("{name}.toml"));
        let read = move || {
            let parsed = Self::parse(&file(&path)?, |name| file(&dir.join(name)));
            parsed.map_err(|why| format!("{}: {why}", path.display()))
        };
        node.tasks.blocking().run("source", read).await.ok_or("the broker is stopping")?
    }

    fn parse(text: &[u8], read: impl Fn(&str) -> Result<Vec<u8>, String>) -> Result<Self, String> {
        let table: toml::Table = toml::from_slice(text).map_err(|error| {
            let before = text.iter().take(error.span().map_or(0, |span| span.start));
            format!("line {} is not valid TOML", 1 + before.filter(|byte| **byte == b'\n').count())
        })?;
        if table.keys().any(|key| !KEYS.contains(&key.as_str())) {
            return Err(format!("it has an unknown key; the keys are {}", KEYS.join(", ")));
        }
        let fields = Fields(table);
        let addresses = fields.list("bootstrap")?;
        let bootstrap: Option<Vec<_>> = addresses.iter().map(|it| split_address(it)).collect();
        let bootstrap = bootstrap.filter(|all| !all.is_empty());
        let bootstrap = bootstrap.ok_or("`bootstrap` must be a list of \"host:port\"")?;
        let tls = fields.tls(read)?.map(Arc::new);
        let login = fields.login()?;
        if tls.is_none() && login.as_ref().is_some_and(|login| login.scram.is_none()) {
            return Err("PLAIN would send the password unencrypted; set `tls = true`".to_owned());
        }
        Ok(Self { bootstrap, allowed_hosts: fields.list("allowed_hosts")?, tls, login })
    }

    pub(super) fn allows(&self, host: &str) -> bool {
        let host = host.to_ascii_lowercase();
        self.bootstrap.iter().any(|(known, _)| known.eq_ignore_ascii_case(&host))
            || self
                .allowed_hosts
                .iter()
                .any(|it| wildcard::matches(&it.to_ascii_lowercase(), &host))
    }
}

fn file(path: &Path) -> Result<Vec<u8>, String> {
    let content = directory::read(path).map_err(|error| error.to_string())?;
    content.ok_or_else(|| format!("{} is missing; every broker needs it", path.display()))
}

struct Fields(toml::Table);

impl Fields {
    fn text(&self, key: &str) -> Result<Option<&str>, String> {
        let text = |value| toml::Value::as_str(value).ok_or(format!("`{key}` must be in quotes"));
        self.0.get(key).map(text).transpose()
    }

    fn list(&self, key: &str) -> Result<Vec<String>, String> {
        let Some(value) = self.0.get(key) else { return Ok(Vec::new()) };
        let texts = value
            .as_array()
            .and_then(|all| all.iter().map(|it| it.as_str().map(str::to_owned)).collect());
        texts.ok_or(format!("`{key}` must be a list of strings, in brackets"))
    }

    fn tls(
        &self,
        read: impl Fn(&str) -> Result<Vec<u8>, String>,
    ) -> Result<Option<ClientConfig>, String> {
        let (ca, certificate, key) =
            (self.text("ca")?, self.text("certificate")?, self.text("key")?);
        let has_files = ca.or(certificate).or(key).is_some();
        let is_on = self.0.get("tls").map_or(Some(has_files), toml::Value::as_bool);
        match is_on.ok_or("`tls` must be true or false")? {
            false if has_files => return Err("`ca`, `certificate` and `key` need TLS".to_owned()),
            false => return Ok(None),
            true => {}
        }
        let trusted = ca.map_or_else(|| Ok(system_certificates().concat().into()), &read)?;
        let config = client_config(&trusted).map_err(|error| format!("`ca`: {error}"))?;
        match (certificate, key) {
            (None, None) => Ok(Some(config)),
            (Some(certificate), Some(key)) => {
                let config = with_certificate(config, &read(certificate)?, &read(key)?);
                config.map(Some).map_err(|error| format!("`certificate` or `key`: {error}"))
            }
            _ => Err("mTLS needs both `certificate` and `key`".to_owned()),
        }
    }

    fn login(&self) -> Result<Option<Login>, String> {
        match (self.text("sasl_mechanism")?, self.text("user")?, self.text("password")?) {
            (None, None, None) => Ok(None),
            (Some(mechanism), Some(user), Some(password)) => {
                let scram = Mechanism::ALL.into_iter().find(|it| it.name() == mechanism);
                if scram.is_none() && mechanism != "PLAIN" {
                    return Err(
                        "`sasl_mechanism` must be SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN".to_owned()
                    );
                }
                Ok(Some(Login { scram, user: user.to_owned(), password: password.to_owned() }))
            }
            _ => Err("SASL needs `sasl_mechanism`, `user` and `password`".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Source, String> {
        Source::parse(text.as_bytes(), |name| Err(format!("no {name}")))
    }

    #[test]
    fn errors_name_the_cause_and_never_the_password() {
        for (rest, cause) in [
            ("password = \"SECRET", "line 2 is not valid TOML"),
            ("password = [\"SECRET\"]", "`password` must be in quotes"),
            ("SECRET = 1", "unknown key"),
            ("password = \"SECRET\"", "SASL needs"),
            ("sasl_mechanism = \"PLAIN\"\nuser = \"a\"\npassword = \"SECRET\"", "unencrypted"),
            ("tls = false\nca = \"ca.pem\"", "need TLS"),
        ] {
            let error = parse(&format!("bootstrap = [\"kafka:9092\"]\n{rest}")).unwrap_err();
            assert!(error.contains(cause) && !error.contains("SECRET"), "{error}");
        }
    }

    #[test]
    fn only_listed_hosts_are_allowed() {
        let source = parse("bootstrap = [\"Kafka:9092\"]\nallowed_hosts = [\"*.example.com\"]");
        let source = source.unwrap();
        assert!(source.allows("kafka") && source.allows("b-1.example.com"));
        assert!(!source.allows("example.com.evil.test") && !source.allows("10.0.0.1"));
    }
}
