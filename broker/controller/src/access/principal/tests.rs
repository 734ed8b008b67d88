//! Tests of which spellings denote the same principal.

use proptest::prelude::*;

use super::*;

#[test]
fn spellings_of_one_name_have_one_canonical_form() {
    let names: &[&[&str]] = &[
        &["CN=shop,O=Example", "cn=shop, o=Example", "CN = shop , OID.2.5.4.10 = Example"],
        &["EMAIL=a@b", "emailAddress=a@b", "1.2.840.113549.1.9.1=#1603614062", "E=a@b"],
        &["SERIALNUMBER=42", "serialNumber=42", "2.5.4.5=#13023432"],
        &["O=Mü", "O=M\\C3\\BC", "2.5.4.10=#1E04004D00FC", "2.5.4.10=#14024dfc"],
        &["O=Example\\, Ltd.", "O=\"Example, Ltd.\"", "O=Example\\2C Ltd."],
        &["CN=a=b#", "CN=a\\=b\\#"],
        &["CN=\\ a\\ ", "CN=\" a \"", "CN=\\20a\\20  "],
        &["O=a\\\\\\,b", "O=a\\5c\\2cb"],
        &["CN=a+OU=b,O=c", "OU=b+CN=a,O=c", "OU=b + CN=a, O=c"],
        &["POSTALCODE=1", "postalCode=1", "2.5.4.17=#0c0131"],
        &["SN=a", "SURNAME=a", "2.5.4.4=#0c0161"],
        &["ORGANIZATIONIDENTIFIER=a", "organizationIdentifier=a", "2.5.4.97=#0c0161"],
        &["1.2.3.4=a", "1.2.3.4=#0C0161"],
        &["2.5.4.45=#030200ff", "x500UniqueIdentifier=#030200FF"],
        &["CN=a\\0ab", "CN=a\\0Ab", "CN=a\nb"],
        &["spiffe://example.org/Shop", "URI:spiffe://example.org/Shop"],
        &["DNS:shop.example", "DNS:Shop.Example"],
    ];
    for spellings in names {
        for spelling in *spellings {
            assert_eq!(canonical_principal(spelling), spellings[0], "{spelling}");
        }
    }
}

#[test]
fn different_names_stay_different() {
    for (one, other) in [
        ("CN=shop", "CN=Shop"),
        ("CN=a,O=b", "O=b,CN=a"),
        ("CN=a,O=b", "CN=a+O=b"),
        ("CN=a,O=b", "CN=a\\,O=b"),
        ("CN=a,O=b", "CN=\"a,O=b\""),
        ("CN=a,O=b", "2.5.4.3=#0c05612c4f3d62"),
        ("CN=a", "CN=a\\ "),
        ("CN=a", "CN=a\\00"),
        ("CN=a", "CN=#040161"),
        ("CN=#0c0161", "CN=\\#0c0161"),
        ("shop", "URI:shop"),
        ("shop", "DNS:shop"),
        ("CN=a:b", "URI:CN=a:b"),
    ] {
        assert!(!is_same_principal(one, other), "{one} and {other}");
    }
}

#[test]
fn other_names_are_unchanged() {
    let long = format!("cn={}", "a".repeat(SPELLING_BYTES_MAX));
    let names =
        ["", "*", "shop", "YWJj==", "nothing=a", "cn=a,", "cn=\\", "cn=\\ff", "cn=\"a", "cn=#1"];
    for name in names.into_iter().chain([&*long]) {
        assert_eq!(canonical_principal(name), name);
    }
}

/// ACLs that earlier versions matched use the database's shortest name for each type.
#[test]
fn listed_names_agree_with_the_database() {
    for (oid, names) in ATTRIBUTES {
        let oid = ObjectIdentifier::new(oid).unwrap();
        if let Some(shortest) = DB.find_names_for_oid(oid).min_by_key(|name| name.len()) {
            assert_eq!(shortest.to_ascii_uppercase(), names[0]);
        }
        for name in *names {
            assert!(DB.by_name(name).is_none_or(|named| *named == oid), "{name}");
        }
    }
}

fn hex(bytes: &[u8], prefix: &str) -> String {
    bytes.iter().fold(String::new(), |out, byte| format!("{out}{prefix}{byte:02X}"))
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(1024)
    })]

    #[test]
    fn the_canonical_form_is_stable(
        name in r#"(URI:|DNS:|cn=|O =|title=|2\.5\.4\.|1\.2=|#0c01|#1e02|[0-9a-c]|[ ,+"\\#=:ü\n]){0,12}"#,
    ) {
        let canonical = canonical_principal(&name);
        prop_assert_eq!(&canonical_principal(&canonical), &canonical);
    }

    #[test]
    fn any_value_survives_each_encoding(value in r#"[ ,+"\\#=;<a0ü€\x00\n]{0,8}"#) {
        let escaped = format!("cn={},O=x", hex(value.as_bytes(), "\\"));
        let der = format!("2.5.4.3=#0c{:02x}{},O=x", value.len(), hex(value.as_bytes(), ""));
        let canonical = canonical_principal(&escaped);
        prop_assert_eq!(&canonical_principal(&der), &canonical);
        let Some((Value::Text(read), ",O=x")) = Value::parse(&canonical["CN=".len()..]) else {
            panic!("{canonical} has another structure");
        };
        prop_assert_eq!(read, value);
    }
}
