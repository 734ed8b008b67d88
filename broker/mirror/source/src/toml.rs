//! A source in TOML. Unknown keys are refused.

use ::toml::{Table, Value};

use crate::{
    Endpoint, OAuth, Password, Source, Tls,
    endpoint::{basic, bearer},
    files::Files,
    hosts::{Hosts, split_address},
    source::{Form, client_id},
    tls::{Material, Names, Settings},
};

const KEYS: &[&str] = &[
    "bootstrap",
    "allowed_hosts",
    "tls",
    "sasl_mechanism",
    "user",
    "password",
    "client_id",
    "oauth",
    "schema_registry",
];
const OAUTH_KEYS: &[&str] =
    &["url", "client_id", "client_secret", "scope", "audience", "token_file", "extensions"];
const REGISTRY_KEYS: &[&str] = &["url", "user", "password", "token"];
/// Allowed at the top and in both tables.
const TLS_KEYS: &[&str] = &[
    "ca",
    "ca_password",
    "certificate",
    "key",
    "key_password",
    "keystore",
    "keystore_password",
    "verify_host_name",
    "legacy_certificates",
    "pinned_certificates",
];

pub(crate) fn parse(text: &[u8], files: &mut Files<'_>) -> Result<Source, String> {
    let text = tidemark_text::decode(text).map_err(|error| error.to_string())?;
    let table: Table = ::toml::from_str(&text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        format!("line {} is not valid TOML", 1 + before.filter(|byte| *byte == b'\n').count())
    })?;
    let fields = Fields::new(&table, "", KEYS)?;
    let bootstrap: Option<Vec<_>> =
        fields.list("bootstrap")?.into_iter().map(split_address).collect();
    let bootstrap = bootstrap.filter(|all| !all.is_empty());
    let bootstrap = bootstrap.ok_or("`bootstrap` must be a list of \"host:port\"")?;
    let patterns = fields.list("allowed_hosts")?.into_iter().map(str::to_owned).collect();
    let mut source = Source::new(Form::Toml, bootstrap, Hosts::Listed(patterns));
    let tls = fields.switch("tls")?;
    if tls.unwrap_or(fields.tls_key().is_some()) {
        source.tls = Some(fields.tls("the source", files)?);
    }
    fields.refuse_unused_tls(source.tls.is_some())?;
    let oauth = fields.table("oauth", OAUTH_KEYS)?;
    match (fields.text("sasl_mechanism")?, fields.text("user")?, fields.text("password")?, oauth) {
        (None, None, None, None) => {}
        (Some("OAUTHBEARER"), None, None, Some(oauth)) => source.oauth = Some(oauth.oauth(files)?),
        (Some("OAUTHBEARER"), ..) | (.., Some(_)) => {
            return Err("OAuth needs `sasl_mechanism = \"OAUTHBEARER\"` and `[oauth]`, and no `user` or `password`".to_owned());
        }
        (Some(mechanism), Some(user), Some(password), None) => {
            let password = Password::new(mechanism, user, password);
            source.passwords.push(password.ok_or(
                "`sasl_mechanism` must be SCRAM-SHA-512, SCRAM-SHA-256, PLAIN or OAUTHBEARER",
            )?);
        }
        _ => return Err("SASL needs `sasl_mechanism`, `user` and `password`".to_owned()),
    }
    let sends_secret =
        source.oauth.is_some() || source.password().is_some_and(|it| it.scram.is_none());
    if sends_secret && tls.is_none() && source.tls.is_none() {
        return Err(
            "this mechanism would send the password or token unencrypted; set `tls = true`, \
                    or accept that with `tls = false`"
                .to_owned(),
        );
    }
    source.client_id = client_id("client_id", fields.text("client_id")?)?;
    let registry = fields.table("schema_registry", REGISTRY_KEYS)?;
    source.registry = registry.map(|it| it.registry(files)).transpose()?;
    Ok(source)
}

struct Fields<'a> {
    table: &'a Table,
    /// Empty at the top.
    name: &'a str,
}

impl<'a> Fields<'a> {
    fn new(table: &'a Table, name: &'a str, keys: &[&str]) -> Result<Self, String> {
        let keys = [keys, TLS_KEYS].concat();
        if table.keys().any(|key| !keys.contains(&key.as_str())) {
            let place = if name.is_empty() { "it".to_owned() } else { format!("`[{name}]`") };
            return Err(format!("{place} has an unknown key; the keys are {}", keys.join(", ")));
        }
        Ok(Self { table, name })
    }

    fn path(&self, key: &str) -> String {
        if self.name.is_empty() { key.to_owned() } else { format!("{}.{key}", self.name) }
    }

    fn get<T>(
        &self,
        key: &str,
        kind: &str,
        read: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let wrong = || format!("`{}` must be {kind}", self.path(key));
        self.table.get(key).map(|value| read(value).ok_or_else(wrong)).transpose()
    }

    fn text(&self, key: &str) -> Result<Option<&'a str>, String> {
        self.get(key, "in quotes", Value::as_str)
    }

    fn switch(&self, key: &str) -> Result<Option<bool>, String> {
        self.get(key, "true or false", Value::as_bool)
    }

    fn list(&self, key: &str) -> Result<Vec<&'a str>, String> {
        let texts = |value: &'a Value| value.as_array()?.iter().map(Value::as_str).collect();
        Ok(self.get(key, "a list of strings, in brackets", texts)?.unwrap_or_default())
    }

    fn table(&self, key: &'a str, keys: &[&str]) -> Result<Option<Self>, String> {
        self.get(key, "a table", Value::as_table)?.map(|it| Self::new(it, key, keys)).transpose()
    }

    fn file(&self, key: &str, files: &mut Files<'_>) -> Result<Option<Material>, String> {
        let Some(path) = self.text(key)? else { return Ok(None) };
        let key = self.path(key);
        Ok(Some(Material { bytes: files.read(&key, path)?, key }))
    }

    fn tls_key(&self) -> Option<&'static str> {
        TLS_KEYS.iter().copied().find(|key| self.table.contains_key(*key))
    }

    fn refuse_unused_tls(&self, has_tls: bool) -> Result<(), String> {
        match self.tls_key().filter(|_| !has_tls) {
            Some(key) => Err(format!("`{}` needs TLS; turn that on, or remove it", self.path(key))),
            None => Ok(()),
        }
    }

    fn tls(&self, peer: &'static str, files: &mut Files<'_>) -> Result<Tls, String> {
        let has = |key| self.table.contains_key(key);
        if has("certificate") != has("key") || (has("key") && has("keystore")) {
            return Err("mTLS needs both `certificate` and `key`, or only `keystore`".to_owned());
        }
        let names = Names {
            peer,
            trusted: self.path("ca"),
            trusted_password: self.path("ca_password"),
            store_password: self.path("keystore_password"),
            key_password: self.path("key_password"),
            pins: self.path("pinned_certificates"),
            any_host: self.path("verify_host_name = false"),
            legacy: self.path("legacy_certificates = true"),
        };
        let settings = Settings {
            names,
            trusted: self.file("ca", files)?,
            trusted_password: self.text("ca_password")?,
            keys: self.file(if has("key") { "key" } else { "keystore" }, files)?,
            chain: self.file("certificate", files)?,
            store_password: self.text("keystore_password")?,
            key_password: self.text("key_password")?,
            accepts_any_host: self.switch("verify_host_name")? == Some(false),
            accepts_legacy: self.switch("legacy_certificates")? == Some(true),
            pins: self.list("pinned_certificates")?,
            ..Settings::default()
        };
        Tls::new(&settings, files)
    }

    fn endpoint(&self, role: &'static str, files: &mut Files<'_>) -> Result<Endpoint, String> {
        let urls = self.text("url")?.unwrap_or_default().split(',').map(str::trim);
        let endpoint = Endpoint::new(role, &self.path("url"), urls, || self.tls(role, files))?;
        self.refuse_unused_tls(endpoint.tls.is_some())?;
        Ok(endpoint)
    }

    fn oauth(&self, files: &mut Files<'_>) -> Result<OAuth, String> {
        let client = self.text("client_id")?.zip(self.text("client_secret")?);
        let has_only_file = self.table.keys().all(|key| key == "token_file" || key == "extensions");
        let mut oauth = match (self.file("token_file", files)?, client) {
            (Some(file), None) if has_only_file => OAuth::fixed(&file.key, &file.bytes)?,
            (None, Some((id, secret))) => {
                let mut endpoint = self.endpoint("the token endpoint", files)?;
                endpoint.authorization = Some(basic(id, secret));
                OAuth::granted(endpoint, self.text("scope")?, self.text("audience")?)
            }
            _ => {
                return Err(
                    "`[oauth]` needs `url`, `client_id` and `client_secret`, or only `token_file`"
                        .to_owned(),
                );
            }
        };
        for (key, value) in
            self.get("extensions", "a table", Value::as_table)?.into_iter().flatten()
        {
            oauth.extend(key, value.as_str().unwrap_or_default())?;
        }
        Ok(oauth)
    }

    fn registry(&self, files: &mut Files<'_>) -> Result<Endpoint, String> {
        let mut endpoint = self.endpoint("the schema registry", files)?;
        match (self.text("user")?, self.text("password")?, self.text("token")?) {
            (None, None, None) => {}
            (Some(user), Some(password), None) => {
                endpoint.authorization = Some(basic(user, password));
            }
            (None, None, Some(token)) => {
                endpoint.authorization = Some(bearer(&self.path("token"), token)?);
            }
            _ => {
                return Err(
                    "`[schema_registry]` takes `user` and `password`, or `token`".to_owned()
                );
            }
        }
        Ok(endpoint)
    }
}
