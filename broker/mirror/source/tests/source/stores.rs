//! Key stores and trust stores as `keytool` and `openssl` write them.

use std::sync::Arc;

use proptest::{prelude::*, sample::Index};
use rustls::{SignatureScheme, pki_types::CertificateDer};
use tidemark_source::Source;

use crate::{
    assert_fails, assert_warns, fixture,
    handshake::{Server, certificate},
    properties, read, toml,
};

const STORE: &str = "ssl.keystore.password=store-SECRET";

fn ssl(lines: &str) -> Result<Arc<Source>, String> {
    properties(&format!("security.protocol=SSL\nssl.truststore.location=@/ca.pem\n{lines}"))
}

/// The chain that the client would present.
fn presented(source: &Source, cas: &[&[u8]]) -> Vec<CertificateDer<'static>> {
    let schemes = [
        SignatureScheme::ECDSA_NISTP256_SHA256,
        SignatureScheme::ECDSA_NISTP384_SHA384,
        SignatureScheme::RSA_PSS_SHA256,
    ];
    let resolver = &source.tls.as_ref().unwrap().config.client_auth_cert_resolver;
    resolver.resolve(cas, &schemes).unwrap().cert.clone()
}

fn inline(name: &str, line_end: &str) -> String {
    String::from_utf8(fixture(name)).unwrap().replace('\n', line_end)
}

#[test]
fn key_stores_of_keytool_open() {
    for (name, more) in [
        ("keytool.jks", "ssl.key.password=key-SECRET"),
        ("keytool.p12", "ssl.keystore.type=pkcs12"),
        // Java reads either format whichever of the two is named.
        ("keytool-legacy.p12", "ssl.keystore.type=JKS"),
    ] {
        let location = format!("ssl.keystore.location=@/{name}\n{more}\n");
        assert_eq!(presented(&ssl(&format!("{location}{STORE}")).unwrap(), &[]).len(), 1);
        assert_fails(
            ssl(&format!("{location}{STORE}x")),
            "`ssl.keystore.password` is not the password",
        );
    }
    assert_fails(
        ssl(&format!("ssl.keystore.location=@/keytool.jks\n{STORE}")),
        "set `ssl.key.password`",
    );
    assert_fails(
        ssl(&format!("ssl.keystore.location=@/keytool.jceks\n{STORE}")),
        "-importkeystore",
    );
    ssl(&format!("ssl.keystore.location=@/keytool-trust.jks\n{STORE}")).unwrap();
}

#[test]
fn key_stores_of_openssl_open_with_their_chain() {
    for (name, password) in [
        ("openssl.p12", "store-SECRET"),
        ("openssl-legacy.p12", "store-SECRET"),
        ("openssl-empty.p12", ""),
        ("openssl-umlauts.p12", "pässwörd"),
    ] {
        let java =
            ssl(&format!("ssl.keystore.location=@/{name}\nssl.keystore.password={password}"));
        let own = toml(&format!(
            "ca = '@/ca.pem'\nkeystore = '@/{name}'\nkeystore_password = '{password}'"
        ));
        for source in [java, own] {
            assert_eq!(
                presented(&source.unwrap(), &[]),
                ["client", "middle"].map(certificate),
                "{name}"
            );
        }
    }
}

#[test]
fn encrypted_pem_keys_open_from_files_and_inline() {
    for name in
        ["pbes2", "pbes2-des3", "pkcs12-des3", "pbes1", "traditional-aes", "traditional-des3"]
    {
        let name = format!("{name}.key");
        let mut forms =
            vec![format!("ssl.certificate.location=@/client.pem\nssl.key.location=@/{name}")];
        forms.extend(["\\\n  ", " \\\r\n", "\\n", " "].map(|end| {
            let (key, chain) = (inline(&name, end), inline("client.pem", end));
            format!("ssl.keystore.key={key}\n\nssl.keystore.certificate.chain={chain}\n")
        }));
        for form in forms {
            let source = ssl(&format!("{form}\nssl.key.password=key-SECRET")).unwrap();
            assert_eq!(presented(&source, &[]), [certificate("client")], "{name}");
            assert_fails(ssl(&form), "is encrypted; set `ssl.key.password`");
        }
    }
}

#[test]
fn keys_that_cannot_be_used_name_the_cure() {
    let pem = |certificate: &str, key: &str| {
        toml(&format!(
            "ca = '@/ca.pem'\ncertificate = '@/{certificate}'\nkey = '@/{key}'\nkey_password = 'key-SECRET'"
        ))
    };
    assert_fails(pem("client.pem", "costly.key"), "more than 4000000 iterations");
    assert_fails(pem("client.pem", "scrypt.key"), "openssl pkcs8 -topk8");
    assert_fails(pem("client.pem", "ca.key"), "has no certificate for the private key");
    assert_fails(pem("client.pem", "ca.pem"), "contains no private key");
    assert_fails(pem("client.pem", "none.key"), "none.key is missing");
    assert_fails(pem("client.pem", ""), "is not a regular file");
    assert_fails(pem("client.pem", "-----BEGIN SECRET"), "must be the path of a file");
    assert_warns(
        &pem("v1.pem", "leaf.key").unwrap(),
        &["client certificate for the source is X.509 version 1"],
    );
}

#[test]
fn of_several_keys_the_one_is_taken_whose_ca_the_server_knows() {
    let both = ["leaf.key", "ca.key", "ca.pem", "client.pem"].map(fixture).concat();
    let text = b"bootstrap = ['k:1']\nca = 'both.pem'\nkeystore = 'both.pem'";
    let source = read(&[("kafka.toml", text), ("both.pem", &both)]).unwrap();
    assert_eq!(presented(&source, &[b"other"])[0], certificate("client"));
    let ca = b"\x30\x0d\x31\x0b\x30\x09\x06\x03\x55\x04\x03\x0c\x02ca";
    assert_eq!(presented(&source, &[ca])[0], certificate("ca"));
}

#[test]
fn trust_stores_open_and_are_found_beside_the_file() {
    for (name, password) in [
        ("keytool-trust.jks", "store-SECRET"),
        ("keytool-trust.jks", ""),
        ("keytool-trust.p12", "store-SECRET"),
        ("openssl-trust.p12", "store-SECRET"),
        ("ca.pem", ""),
        ("ca.der", ""),
    ] {
        for folder in ["", "/no/such/folder/", "C:\\\\kafka\\\\"] {
            let text = format!(
                "bootstrap.servers=k:1\nsecurity.protocol=SSL\nssl.truststore.location={folder}{name}\n\
                 ssl.truststore.password={password}"
            );
            let file = ("kafka.properties", text.as_bytes());
            let source = read(&[file, (name, &fixture(name))]).unwrap();
            Server::of(&["v1"], "leaf.key").greet(&source, "localhost").unwrap();
            assert_fails(read(&[file]), "is missing; copy it to");
        }
    }
    assert_fails(toml("ca = '@/keytool-trust.p12'"), "is encrypted; set `ca_password`");
    assert_fails(toml("ca = '@/leaf.key'"), "contains no certificate");
}

proptest! {
    /// Without the store's password no checksum is verified, so that the damage reaches every parser.
    #[test]
    fn a_damaged_store_is_refused_or_gives_a_key_with_its_certificate(
        name in prop::sample::select(&["keytool.jks", "openssl-empty.p12", "pbes2.key", "traditional-aes.key"][..]),
        changes in prop::collection::vec(any::<(Index, u8)>(), 1..4),
        cut in prop::option::weighted(0.2, any::<Index>()),
    ) {
        let mut bytes = fixture(name);
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
        }
        bytes.truncate(cut.map_or(usize::MAX, |at| at.index(bytes.len())));
        if bytes.starts_with(b"-") {
            bytes.extend(fixture("client.pem"));
        }
        let text = format!(
            "bootstrap = ['k:1']\npinned_certificates = ['{}']\nkeystore = 'store'\nkey_password = '{}'",
            "00".repeat(32),
            if name == "openssl-empty.p12" { "" } else { "key-SECRET" },
        );
        match read(&[("kafka.toml", text.as_bytes()), ("store", &bytes)]) {
            Err(error) => prop_assert!(error.contains("`keystore`"), "{error}"),
            Ok(source) if source.tls.as_ref().unwrap().config.client_auth_cert_resolver.has_certs() => {
                prop_assert!(!presented(&source, &[]).is_empty());
            }
            Ok(_) => {}
        }
    }
}
