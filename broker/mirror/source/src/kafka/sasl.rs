//! The settings `sasl.*`.

use url::form_urlencoded::byte_serialize;

use super::{describe, jaas::Jaas, properties::Properties, ssl};
use crate::{Endpoint, OAuth, Password, Source, endpoint::basic, files::Files};

const MECHANISMS: &str = "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER";
const TOKEN_URL: &str = "sasl.oauthbearer.token.endpoint.url";
/// The settings that name Java classes, and the classes that do what a broker does here.
const CLASSES: &[(&str, &[&str])] = &[
    ("sasl.login.class", &["DefaultLogin"]),
    (
        "sasl.client.callback.handler.class",
        &["SaslClientCallbackHandler", "OAuthBearerSaslClientCallbackHandler"],
    ),
    (
        "sasl.login.callback.handler.class",
        &["OAuthBearerLoginCallbackHandler", "JaasClientOauthLoginCallbackHandler"],
    ),
    (
        "sasl.oauthbearer.jwt.retriever.class",
        &["DefaultJwtRetriever", "ClientCredentialsJwtRetriever", "FileJwtRetriever"],
    ),
    ("sasl.oauthbearer.jwt.validator.class", &["DefaultJwtValidator", "ClientJwtValidator"]),
];

pub(super) fn read(
    file: &Properties,
    source: &mut Source,
    files: &mut Files<'_>,
) -> Result<(), String> {
    let mechanism = mechanism(file)?;
    for (key, known) in CLASSES {
        let class = file.get(key).and_then(|class| class.rsplit('.').next());
        if class.is_some_and(|class| !known.contains(&class)) {
            return Err(format!(
                "`{key}` names Java code, which a broker cannot run; use a listener with a \
                 password, OAuth client credentials or mTLS"
            ));
        }
    }
    if mechanism == "OAUTHBEARER" {
        source.oauth = Some(oauth(file, files)?);
    } else {
        source.passwords.push(password(file)?);
    }
    Ok(())
}

fn mechanism(file: &Properties) -> Result<String, String> {
    let mechanism = file.get("sasl.mechanism").or_else(|| file.get("sasl.mechanisms"));
    let unsupported =
        |what| format!("{what} is not supported; use a listener with mTLS, or with {MECHANISMS}");
    match mechanism.map(str::to_ascii_uppercase) {
        None => Err(format!(
            "it has no `sasl.mechanism`, and the default, Kerberos, is not supported; set it to {MECHANISMS}"
        )),
        Some(name) if name == "GSSAPI" => Err(unsupported("Kerberos")),
        Some(name) if name == "AWS_MSK_IAM" => Err(unsupported("MSK's IAM authentication")),
        Some(name) => Ok(name),
    }
}

/// The options of the login module, which must be one of these.
fn options(file: &Properties, modules: &[&str]) -> Result<Option<Properties>, String> {
    let Some(jaas) = file.get("sasl.jaas.config").map(Jaas::parse).transpose()? else {
        return Ok(None);
    };
    if !modules.contains(&jaas.module.as_str()) {
        let modules = modules.join(" or ");
        return Err(format!("with this `sasl.mechanism`, `sasl.jaas.config` must name {modules}"));
    }
    Ok(Some(jaas.options))
}

pub(super) fn password(file: &Properties) -> Result<Password, String> {
    let wrong = || format!("`sasl.mechanism` must be {MECHANISMS}");
    let mut login = Password::new(&mechanism(file)?, "", "").ok_or_else(wrong)?;
    let options = options(file, &["PlainLoginModule", "ScramLoginModule"])?;
    let (user, password) = match &options {
        Some(options) => {
            login.is_delegation_token = options.switch("tokenauth")? == Some(true);
            let both = options.raw("username").zip(options.raw("password"));
            both.ok_or("`sasl.jaas.config` needs the options `username` and `password`")?
        }
        None => file.get("sasl.username").zip(file.get("sasl.password")).ok_or(
            "it has no credentials; set `sasl.jaas.config` to the entry `KafkaClient` of your JAAS \
             file, or set `sasl.username` and `sasl.password`",
        )?,
    };
    // A file for both kinds of client has the credentials twice.
    for (key, value) in [("sasl.username", user), ("sasl.password", password)] {
        if file.get(key).is_some_and(|other| other != value) {
            return Err(format!("`{key}` contradicts `sasl.jaas.config`; remove one of them"));
        }
    }
    (login.user, login.password) = (user.to_owned(), password.to_owned());
    Ok(login)
}

fn oauth(file: &Properties, files: &mut Files<'_>) -> Result<OAuth, String> {
    let options = options(file, &["OAuthBearerLoginModule"])?.unwrap_or_default();
    // Kafka 4.1 and librdkafka have settings. Earlier versions and Strimzi have options in the JAAS line.
    let find = |settings: &[&str], names: &[&str]| {
        let settings = settings.iter().map(|it| file.get(&format!("sasl.oauthbearer.{it}")));
        let all: Vec<_> = settings.chain(names.iter().map(|it| options.get(it))).collect();
        all.into_iter().flatten().next()
    };
    if file.get("sasl.oauthbearer.method").is_some_and(|it| !it.eq_ignore_ascii_case("oidc")) {
        return Err("`sasl.oauthbearer.method` must be oidc".to_owned());
    }
    let url = find(&["token.endpoint.url"], &["oauth.token.endpoint.uri"]);
    let url =
        url.ok_or(format!("OAUTHBEARER needs `{TOKEN_URL}`; unsecured tokens are not supported"))?;
    let mut oauth = if let Some(path) = url.strip_prefix("file:") {
        let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
        OAuth::fixed(TOKEN_URL, &files.read_copied(TOKEN_URL, &path)?)?
    } else {
        let id =
            find(&["client.credentials.client.id", "client.id"], &["clientId", "oauth.client.id"]);
        let secret = find(
            &["client.credentials.client.secret", "client.secret"],
            &["clientSecret", "oauth.client.secret"],
        );
        let (id, secret) = id.zip(secret).ok_or(
            "OAUTHBEARER needs the options `clientId` and `clientSecret` in `sasl.jaas.config`; \
             only the client credentials grant is supported",
        )?;
        let encodes = file.switch("sasl.oauthbearer.header.urlencode")? == Some(true);
        let encode = |it: &str| {
            if encodes { byte_serialize(it.as_bytes()).collect() } else { it.to_owned() }
        };
        let mut endpoint = token_endpoint(url, file, &options, files)?;
        endpoint.authorization = Some(basic(&encode(id), &encode(secret)));
        OAuth::granted(
            endpoint,
            find(&["scope"], &["scope", "oauth.scope"]),
            options.get("oauth.audience"),
        )
    };
    for extension in file.list("sasl.oauthbearer.extensions") {
        let (key, value) = extension.split_once('=').unwrap_or_default();
        oauth.extend(key, value)?;
    }
    for (key, _) in options.unused() {
        if let Some(name) =
            key.strip_prefix("extension_").or(key.strip_prefix("oauth.sasl.extension."))
        {
            oauth.extend(name, options.get(key).unwrap_or_default())?;
        } else if key.starts_with("ssl.")
            || key.starts_with("oauth.ssl.")
            || key.contains("assertion")
        {
            let option = describe(key, None);
            return Err(format!(
                "{option} in `sasl.jaas.config` is not supported or has no effect; remove it"
            ));
        }
    }
    Ok(oauth)
}

/// Its TLS settings are options in the JAAS line, except for librdkafka's.
fn token_endpoint(
    url: &str,
    file: &Properties,
    options: &Properties,
    files: &mut Files<'_>,
) -> Result<Endpoint, String> {
    const ROLE: &str = "the token endpoint";
    Endpoint::new(ROLE, TOKEN_URL, [url], || {
        if let Some(path) = file.get("https.ca.location") {
            let mut own = Properties::default();
            own.insert("ssl.ca.location".to_owned(), path.to_owned(), 0);
            return ssl::read(&own, "", ROLE, files)
                .map_err(|why| format!("`https.ca.location`: {why}"));
        }
        let is_strimzi = options.unused().any(|(key, _)| key.starts_with("oauth.ssl."));
        let tls = ssl::read(options, if is_strimzi { "oauth." } else { "" }, ROLE, files);
        tls.map_err(|why| format!("in `sasl.jaas.config`, {why}"))
    })
}
