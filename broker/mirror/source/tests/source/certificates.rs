//! Which certificates of a source are trusted.

use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, KeyPair, KeyUsagePurpose,
    NameConstraints, date_time_ymd,
};
use rustls::version::{TLS12, TLS13};
use tidemark_source::Source;

use crate::{assert_fails, assert_warns, handshake::Server, properties, toml};

const JAVA: &str = "security.protocol=SSL\nssl.truststore.location=@/ca.pem\n";

type Ca = CertifiedIssuer<'static, KeyPair>;
type Change = fn(&mut CertificateParams);

fn params(common_name: &str, names: &[&str], change: Change) -> CertificateParams {
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    change(&mut params);
    params
}

fn mark_as_ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
}

fn expire(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2000, 1, 1);
}

fn ca(name: &str, issuer: Option<&Ca>, change: Change) -> Ca {
    let (mut params, key) = (params(name, &[], mark_as_ca), KeyPair::generate().unwrap());
    change(&mut params);
    match issuer {
        Some(issuer) => Ca::signed_by(params, key, issuer).unwrap(),
        None => Ca::self_signed(params, key).unwrap(),
    }
}

/// The first of `issuers` signs the certificate.
fn server(params: &CertificateParams, issuers: &[&Ca]) -> Server {
    let key = KeyPair::generate().unwrap();
    let mut chain = vec![params.signed_by(&key, issuers[0]).unwrap().der().clone()];
    chain.extend(issuers.iter().map(|it| it.der().clone()));
    Server { chain, key: key.into() }
}

fn trusting(ca: &Ca, more: &str) -> Arc<Source> {
    let inline = ca.pem().replace('\n', "\\\n");
    properties(&format!("security.protocol=SSL\nssl.truststore.certificates={inline}\n{more}"))
        .unwrap()
}

#[test]
fn version_1_is_accepted_as_by_java_and_in_toml_on_request() {
    let server = Server::of(&["v1"], "leaf.key");
    for source in [properties(JAVA), toml("ca = \"@/ca.pem\"\nlegacy_certificates = true")] {
        let source = source.unwrap();
        assert_warns(&source, &[]);
        server.greet(&source, "localhost").unwrap();
        assert_warns(&source, &["at localhost is X.509 version 1", "only in the CN"]);
        assert_fails(
            server.greet(&source, "other"),
            "not valid for other, only for [CN=localhost]",
        );
        Server::of(&["v1-below-middle", "middle"], "leaf.key").greet(&source, "localhost").unwrap();
        for chain in [&["v1-below-middle"][..], &["v1-below-v1", "v1"]] {
            assert_fails(Server::of(chain, "leaf.key").greet(&source, "localhost"), "not trusted");
        }
        assert_fails(Server::of(&["v1"], "ca.key").greet(&source, "localhost"), "not have the key");
    }
    assert_fails(
        server.greet(&toml("ca = \"@/ca.pem\"").unwrap(), "localhost"),
        "`legacy_certificates = true`",
    );
    let strict = properties(&format!("{JAVA}tidemark.ssl.legacy.certificates=false")).unwrap();
    assert_fails(server.greet(&strict, "localhost"), "is X.509 version 1");
    // This CA has the same name and another key.
    assert_fails(server.greet(&trusting(&ca("ca", None, |_| ()), ""), "localhost"), "not trusted");
}

#[test]
fn the_cn_counts_only_without_dns_names() {
    let root = ca("root", None, |_| ());
    for (common_name, names, host, is_valid) in [
        ("x", &["a.test"][..], "a.test", true),
        ("A.test", &[], "a.test", true),
        ("a.test", &["10.0.0.1"], "a.test", true),
        ("*.b.test", &[], "a.b.test", true),
        ("*.test", &[], "a.b.test", false),
        ("*", &[], "a", false),
        ("a.test", &["b.test"], "a.test", false),
        ("10.0.0.1", &[], "10.0.0.1", false),
    ] {
        let outcome =
            server(&params(common_name, names, |_| ()), &[&root]).greet(&trusting(&root, ""), host);
        assert_eq!(outcome.is_ok(), is_valid, "{common_name} for {host}: {outcome:?}");
    }
}

#[test]
fn a_legacy_path_has_the_limits_of_any_other() {
    let constrain: Change = |it| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("other.test".to_owned())];
        it.name_constraints =
            Some(NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
    };
    let unknown: Change = |it| {
        it.custom_extensions.push(CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]));
        it.custom_extensions[0].set_criticality(true);
    };
    let for_clients: Change =
        |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let greet = |[root, upper, lower, leaf]: [Change; 4]| {
        let root = ca("root", None, root);
        let upper = ca("upper", Some(&root), upper);
        let lower = ca("lower", Some(&upper), lower);
        // `webpki` stops at this mark, so that only the legacy checks decide.
        let mut params = params("a.test", &[], leaf);
        mark_as_ca(&mut params);
        server(&params, &[&lower, &upper]).greet(&trusting(&root, ""), "a.test")
    };
    let same: Change = |_| ();
    greet([same; 4]).unwrap();
    let faults: [(usize, Change); 10] = [
        (0, constrain),
        (1, constrain),
        (1, |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))),
        (1, expire),
        (2, |it| it.is_ca = IsCa::ExplicitNoCa),
        (2, |it| it.key_usages = vec![KeyUsagePurpose::DigitalSignature]),
        (2, unknown),
        (3, unknown),
        (3, expire),
        (3, for_clients),
    ];
    for (number, (at, fault)) in faults.into_iter().enumerate() {
        let mut changes = [same; 4];
        changes[at] = fault;
        assert!(greet(changes).is_err(), "fault {number} is accepted");
    }
    let root = ca("root", None, constrain);
    let only_cn = server(&params("a.test", &[], same), &[&root]);
    assert_fails(only_cn.greet(&trusting(&root, ""), "a.test"), "not valid for a.test");
}

#[test]
fn without_the_host_name_check_the_issuer_still_counts() {
    let (root, off) = (ca("root", None, |_| ()), "ssl.endpoint.identification.algorithm=");
    let named = server(&params("x", &["kafka"], |_| ()), &[&root]);
    assert!(trusting(&root, "").is_verified_tls());
    assert_fails(named.greet(&trusting(&root, ""), "localhost"), &format!("or set `{off}`"));
    let source = trusting(&root, off);
    named.greet(&source, "localhost").unwrap();
    assert!(!source.is_verified_tls());
    assert_warns(&source, &["host name of the source is not checked"]);
    let other = toml("ca = \"@/ca.pem\"\nverify_host_name = false").unwrap();
    assert_fails(named.greet(&other, "kafka"), "not trusted");
}

#[test]
fn an_error_names_the_fingerprint_that_pins_a_certificate() {
    let root = ca("root", None, |_| ());
    let expired = || server(&params("x", &["kafka"], expire), &[&root]);
    let pinned = expired();
    let error = pinned.greet(&trusting(&root, ""), "kafka").unwrap_err();
    let pin = error.split(' ').find(|word| word.len() == 95).unwrap();
    let source = toml(&format!("pinned_certificates = [\"{pin}\"]")).unwrap();
    pinned.greet(&source, "localhost").unwrap();
    assert_warns(&source, &["pinned certificates"]);
    assert!(expired().greet(&source, "kafka").is_err());
    let thief = Server { chain: pinned.chain.clone(), key: expired().key };
    assert_fails(thief.greet(&source, "kafka"), "not have the key");
    pinned
        .greet(&trusting(&root, &format!("tidemark.ssl.pinned.certificates={pin}")), "kafka")
        .unwrap();
}

#[test]
fn a_certificate_in_the_trust_store_is_trusted_itself() {
    let source = properties("security.protocol=SSL\nssl.truststore.location=@/v1.pem").unwrap();
    Server::of(&["v1"], "leaf.key").greet(&source, "localhost").unwrap();
    // As `openssl req -x509` makes it.
    let own = params("x", &["kafka"], mark_as_ca);
    let key = KeyPair::generate().unwrap();
    let own = own.self_signed(&key).unwrap();
    let files = [
        ("kafka.toml", &b"bootstrap = ['k:1']\nca = 'ca.pem'"[..]),
        ("ca.pem", &own.pem().into_bytes()),
    ];
    let source = crate::read(&files).unwrap();
    Server { chain: vec![own.der().clone()], key: key.into() }.greet(&source, "kafka").unwrap();
    assert_warns(&source, &[]);
}

#[test]
fn versions_and_cipher_suites_are_applied() {
    let server = Server::of(&["v1"], "leaf.key");
    for (line, expected) in [
        ("ssl.enabled.protocols=TLSv1.2,TLSv1.1,TLSv1", [true, false]),
        ("ssl.protocol=TLSv1.2", [true, false]),
        ("ssl.protocol=TLSv1.3", [true, true]),
        ("ssl.cipher.suites=TLS_AES_256_GCM_SHA384", [false, true]),
    ] {
        let source = properties(&format!("{JAVA}{line}")).unwrap();
        let found = [&TLS12, &TLS13].map(|it| server.greet_in(it, &source, "localhost").is_ok());
        assert_eq!(found, expected, "{line}");
    }
    assert_fails(properties(&format!("{JAVA}ssl.enabled.protocols=TLSv1.1")), "allow TLSv1.3");
}
