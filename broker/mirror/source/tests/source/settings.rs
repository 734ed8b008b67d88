//! Addresses, logins and the registry, in both forms of the file.

use std::{fs, sync::Arc};

use proptest::{prelude::*, sample::Index};
use tidemark_source::{Source, Sources};

use crate::{assert_fails, assert_warns, properties, read, toml};

const PLAIN: &str = r#"# Required connection configs
bootstrap.servers = SASL_PLAINTEXT://a.example.com:9092, [::1]:9093,
security.protocol=sasl_plaintext
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
    username='shop' \
    password="a\\\\b\\"c;SECRET";
client.id=mirror-1
client.rack=a
acks=all
ssl.endpoint.identification.algorithm=https
sasl.kerberos.service.name=kafka
"#;
const OAUTH: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n";
const URL: &str = "sasl.oauthbearer.token.endpoint.url=http://localhost:1/token\n";

fn credentials(source: &Source) -> (&str, &str) {
    source.password().map(|it| (&*it.user, &*it.password)).unwrap()
}

#[test]
fn a_file_means_the_same_however_it_was_saved() {
    let utf16 = |unit: fn(u16) -> [u8; 2]| {
        format!("\u{feff}{PLAIN}").encode_utf16().flat_map(unit).collect()
    };
    let forms: [Vec<u8>; 7] = [
        PLAIN.into(),
        PLAIN.replace('\n', "\r\n").into(),
        PLAIN.replace('\n', "\r").into(),
        PLAIN.replace("PLAIN\n", "PLAIN \t\n").into(),
        format!("\u{feff}{}", PLAIN.split_once('\n').unwrap().1.trim_end()).into(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ];
    for bytes in forms {
        let source = read(&[("kafka.properties", &bytes)]).unwrap();
        assert_eq!(
            source.bootstrap,
            [("a.example.com".to_owned(), 9092), ("::1".to_owned(), 9093)]
        );
        assert_eq!(credentials(&source), ("shop", "a\\b\"c;SECRET"));
        assert_eq!(source.client_id(), Some("mirror-1"));
        assert!(!source.refuse(source.password().unwrap()) && !source.is_verified_tls());
        assert_warns(&source, &["the password (PLAIN)"]);
    }
}

#[test]
fn a_password_in_utf_8_is_also_tried_as_kafkas_tools_read_it() {
    let text = PLAIN.replace("shop", "shöp");
    let source = read(&[("kafka.properties", text.as_bytes())]).unwrap();
    for user in ["shöp", "shÃ¶p", "shöp"] {
        assert_eq!(credentials(&source).0, user);
        assert!(source.refuse(source.password().unwrap()));
    }
    let latin1: Vec<_> = text.chars().map(|it| u8::try_from(it).unwrap()).collect();
    assert_eq!(credentials(&read(&[("kafka.properties", &latin1)]).unwrap()).0, "shöp");
}

#[test]
fn librdkafkas_keys_are_understood() {
    let text = "security.protocol=SASL_SSL\nsasl.mechanisms=SCRAM-SHA-256\nsasl.username=a\nsasl.password=b\nssl.ca.location=@/ca.pem";
    let source = properties(text).unwrap();
    assert_eq!(credentials(&source), ("a", "b"));
    assert!(source.is_verified_tls() && source.password().unwrap().scram.is_some());
    assert_warns(&source, &[]);
}

#[test]
fn security_settings_are_applied_or_refused() {
    let ssl = "security.protocol=SSL\nssl.truststore.location=@/ca.pem\n";
    let sasl = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n";
    for (start, rest, cause) in [
        ("", "bootstrap.servers=", "add the line"),
        ("", "bootstrap.servers=\"a:1\"", "list of HOST:PORT"),
        ("", "bootstrap.servers=a:1;b:1", "list of HOST:PORT"),
        ("", "security.protocol=SSL # SECRET", "must be PLAINTEXT"),
        ("", "Security.Protocol=SSL", "misspelled"),
        ("", "consumer.security.protocol=SSL", "has a prefix"),
        ("", "ssl.keystore.password=SECRET", "in line 2 has no effect without TLS"),
        ("", "security.protocol=SASL_PLAINTEXT", "Kerberos"),
        ("", "tidemark.allowed.host=SECRET", "misspelled"),
        ("", "basic.auth.user.info=a:SECRET", "without effect"),
        (ssl, "sasl.password=SECRET", "no effect without SASL"),
        (ssl, "ssl.crl.location=SECRET", "not supported"),
        (ssl, "ssl.1SECRET=a", "a setting in line 4"),
        (ssl, "ssl.keystore.type=PKCS11", "must be JKS"),
        (ssl, "ssl.engine.factory.class=SECRET", "Java code"),
        (ssl, "ssl.ca.pem=SECRET", "exclude each other"),
        (ssl, "ssl.endpoint.identification.algorithm=\"\"", "without quotes"),
        (ssl, "enable.ssl.certificate.verification=false", "would trust anyone"),
        (sasl, "", "no credentials"),
        (sasl, "sasl.mechanism=AWS_MSK_IAM", "IAM"),
        (sasl, "sasl.client.callback.handler.class=a.SECRET", "Java code"),
        (sasl, "sasl.jaas.config=SECRET required;", "must name PlainLoginModule"),
        (
            sasl,
            "sasl.jaas.config=PlainLoginModule required \\ \npassword=SECRET;",
            "continued line",
        ),
        (sasl, "config.providers=file\nsasl.password=${file:SECRET}", "config.providers"),
        (OAUTH, "", "needs `sasl.oauthbearer.token.endpoint.url`"),
        (OAUTH, URL, "`clientId` and `clientSecret`"),
    ] {
        assert_fails(properties(&format!("{start}{rest}")), cause);
    }
}

#[test]
fn errors_in_toml_name_the_cause() {
    let plain = "sasl_mechanism = \"PLAIN\"\nuser = \"a\"\npassword = \"SECRET\"";
    for (text, cause) in [
        ("password = \"SECRET", "line 2 is not valid TOML"),
        ("password = [\"SECRET\"]", "`password` must be in quotes"),
        ("SECRET = 1", "unknown key"),
        ("password = \"SECRET\"", "SASL needs"),
        (plain, "unencrypted"),
        ("tls = false\nca = \"ca.pem\"", "needs TLS"),
        ("[oauth]\nclient_secret = \"SECRET\"", "OAuth needs"),
        ("[schema_registry]\nurl = \"a:SECRET@b\"", "must be a URL"),
    ] {
        assert_fails(toml(text), cause);
    }
    assert_warns(&toml(&format!("tls = false\n{plain}")).unwrap(), &["the password (PLAIN)"]);
    let both = read(&[("kafka.toml", b"bootstrap = [\"localhost:1\"]"), ("kafka.properties", b"")]);
    assert_warns(&both.unwrap(), &["kafka.properties is ignored"]);
    assert_fails(read(&[]), "is missing");
}

#[test]
fn advertised_hosts_are_limited() {
    let source = toml("allowed_hosts = [\"*.example.org\"]").unwrap();
    assert!(source.allows("Kafka.example.com") && source.allows("b-1.example.org"));
    assert!(!source.allows("example.org.evil.test") && !source.allows("b-1.example.com"));
    for (bootstrap, allowed, refused) in [
        ("k.example.com", "b.eu.example.com", "b.example.org badexample.com localhost b 10.0.0.1"),
        ("example.com", "b.example.com", "other.com"),
        ("10.1.0.1", "10.1.9.9", "10.2.0.1 127.0.0.1 b b.1"),
        ("kafka", "kafka-2 k-0.k.ns.svc k.ns.svc.cluster.local", "localhost 2130706433 a.test"),
        ("localhost", "127.0.0.1 ::1 laptop", "10.0.0.1 a.test"),
        ("[fd00::1]", "fd00::2", "fd01::1 ::1"),
    ] {
        let source = properties(&format!("bootstrap.servers={bootstrap}:1")).unwrap();
        assert!(allowed.split(' ').all(|host| source.allows(host)), "{allowed}");
        assert!(!refused.split(' ').any(|host| source.allows(host)), "{refused}");
    }
    let tls = "security.protocol=SSL\nssl.truststore.location=@/ca.pem\n";
    let source = properties(tls).unwrap();
    assert!(source.allows("a.test") && source.allows_address("a.test", [10, 0, 0, 1].into()));
    assert!(!source.allows_address("a.test", [169, 254, 0, 1].into()));
    let source = properties(&format!("{tls}tidemark.allowed.hosts=*.a.test, b")).unwrap();
    assert!(source.allows("b") && source.allows("x.a.test") && !source.allows("x.example.com"));
}

#[test]
fn every_spelling_of_client_credentials_gives_the_same_request() {
    let module = "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
    let java =
        format!("{URL}{module} clientId='a' clientSecret='b' scope='x y' extension_pool='p';");
    let strimzi = format!(
        "{module} oauth.client.id=a oauth.client.secret=b oauth.scope='x y' \
         oauth.token.endpoint.uri='http://localhost:1/token' oauth.sasl.extension.pool=p;"
    );
    let librdkafka =
        ["method=oidc", "client.id=a", "client.secret=b", "scope=x y", "extensions=pool=p"];
    let librdkafka = librdkafka.map(|it| format!("sasl.oauthbearer.{it}\n")).concat() + URL;
    let own = toml(
        "tls = false\nsasl_mechanism = 'OAUTHBEARER'\n[oauth]\nurl = 'http://localhost:1/token'\n\
         client_id = 'a'\nclient_secret = 'b'\nscope = 'x y'\nextensions = {pool = 'p'}",
    );
    let files = [java, strimzi, librdkafka].map(|it| properties(&format!("{OAUTH}{it}")));
    for source in files.into_iter().chain([own]).map(Result::unwrap) {
        let oauth = source.oauth.as_ref().unwrap();
        let (endpoint, form) = oauth.due_request(0).unwrap();
        assert_eq!(endpoint.urls[0].as_str(), "http://localhost:1/token");
        assert_eq!(endpoint.authorization.as_deref(), Some("Basic YTpi"));
        assert_eq!(form, "grant_type=client_credentials&scope=x+y");
        oauth.accept(200, br#"{"access_token": "t", "expires_in": "100"}"#, 0).unwrap();
        assert_eq!(oauth.token_and_message(0).unwrap().1, "n,,\x01auth=Bearer t\x01pool=p\x01\x01");
        assert_warns(&source, &["the token and the records"]);
    }
}

#[test]
fn a_token_is_replaced_before_it_expires_and_used_until_then() {
    let client = "sasl.oauthbearer.client.id=a\nsasl.oauthbearer.client.secret=SECRET";
    let source = properties(&format!("{OAUTH}{URL}{client}")).unwrap();
    let oauth = source.oauth.as_ref().unwrap();
    // Its claims are {"exp":100}.
    oauth.accept(200, br#"{"access_token": "a.eyJleHAiOjEwMH0.c", "expires_in": 900}"#, 0).unwrap();
    assert!(oauth.due_request(74_999).is_none() && oauth.due_request(75_000).is_some());
    let refusal = oauth.accept(401, br#"{"error": "invalid_client", "a": "SECRET"}"#, 75_000);
    assert_eq!(refusal.unwrap_err(), "it responds with the status 401 (invalid_client)");
    assert_fails(
        oauth.accept(200, br#"{"access_token": "a\u0001b"}"#, 75_000),
        "no `access_token`",
    );
    assert!(
        oauth.token_and_message(99_999).is_some() && oauth.token_and_message(100_000).is_none()
    );
    oauth.refuse();
    assert!(oauth.due_request(0).is_some());
}

#[test]
fn a_registry_has_its_own_credentials_and_trust() {
    let url = "schema.registry.url=https://a.test,https://b.test/x\nschema.registry.ssl.truststore.location=@/ca.pem\n";
    for source in [
        properties(&format!(
            "{url}basic.auth.credentials.source=USER_INFO\nbasic.auth.user.info=a:b"
        )),
        properties(&format!("{url}schema.registry.basic.auth.user.info=a:b")),
        properties(&url.replace("//a", "//a:%62@a")),
        toml(
            "[schema_registry]\nurl = 'https://a.test, https://b.test/x'\nuser = 'a'\npassword = 'b'\nca = '@/ca.pem'",
        ),
    ] {
        let source = source.unwrap();
        let registry = source.registry().unwrap();
        let urls: Vec<_> = registry.urls.iter().map(ToString::to_string).collect();
        assert_eq!(urls, ["https://a.test/", "https://b.test/x"]);
        assert!(registry.tls.is_some() && registry.authorization.as_deref() == Some("Basic YTpi"));
    }
    let source = properties("schema.registry.url=http://a.test\nbearer.auth.token=t").unwrap();
    assert_warns(
        &source,
        &["the records", "the schema registry is used without TLS, so its credentials"],
    );
}

#[test]
fn a_source_is_read_again_when_any_of_its_files_changes() {
    let (dir, sources) = (tempfile::tempdir().unwrap(), Sources::default());
    let write = |name, text: &str| fs::write(dir.path().join(name), text).unwrap();
    let read = || sources.read(dir.path(), "kafka");
    write(
        "kafka.properties",
        &format!(
            "bootstrap.servers=k:1\n{OAUTH}sasl.oauthbearer.token.endpoint.url=file:///no/such/token"
        ),
    );
    assert_fails(read(), "is missing");
    for token in ["first", "other"] {
        write("token", &format!("{token}\n"));
        assert_eq!(read().unwrap().oauth.as_ref().unwrap().token_and_message(0).unwrap().0, token);
        assert!(Arc::ptr_eq(&read().unwrap(), &read().unwrap()));
    }
    write("kafka.toml", "");
    assert_fails(read(), "kafka.toml");
}

proptest! {
    /// `read` checks every outcome for the secret.
    #[test]
    fn no_typing_error_reveals_the_password(at: Index, removed in 0..3_usize, added in "[\\\\\n\"' =.:#u]{0,2}") {
        let (before, after) = PLAIN.split_at(at.index(PLAIN.len() - 2));
        let text = [before, &added, &after[removed..]].concat();
        if let Ok(source) = read(&[("kafka.properties", text.as_bytes())]) {
            prop_assert!(!source.warnings().concat().contains("SECRET"));
        }
    }
}
