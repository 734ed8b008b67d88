//! Keys of unsupported types are reported when their files are read.

use std::fs;

use anyhow::Result;
use tidemark_tests::wait::await_log;

use super::Company;

const P521: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes";
const SUPPORTED: &str = "supported types: RSA with at least 2048 bits, ECDSA with P-256 or P-384";

#[test]
fn an_unsupported_private_key_is_named() -> Result<()> {
    let company = Company::new()?;
    company.openssl(&format!(
        "req -x509 {P521} -keyout secure/tls.key -out secure/tls.crt -subj /CN=a"
    ))?;
    let said = String::from_utf8(company.config()?.start_refused()?.stderr)?;
    assert!(said.contains("tls.key: ") && said.contains(SUPPORTED), "{said}");
    Ok(())
}

#[test]
fn an_unsupported_ca_is_named_and_the_others_keep_working() -> Result<()> {
    let company = Company::new()?;
    company.issue("client", "/CN=shop", "")?;
    let mut bundle = fs::read_to_string(company.path("ca.crt"))?;
    for (name, key) in [
        ("edwards", "-newkey ed25519 -nodes"),
        ("short", "-newkey rsa:1024 -nodes"),
        ("p521", P521),
    ] {
        company.openssl(&format!("req -x509 {key} -keyout ca.key -out ca.crt -subj /CN={name}"))?;
        bundle += &fs::read_to_string(company.path("ca.crt"))?;
    }
    fs::write(company.path("secure/client-ca.crt"), bundle)?;
    let (broker, admin) = company.start(&[])?;
    await_log(&broker, "clients of the CA \"CN=p521\" cannot connect")?;
    let log = broker.log();
    assert!(log.contains("CN=short") && log.contains(SUPPORTED), "{log}");
    assert_eq!(log.matches("cannot connect").count(), 2, "{log}");
    admin.done(&["user", "grant", "CN=shop", "--produce", "orders"]);
    assert!(company.produces(&broker)?);

    company.issue("client", "/CN=shop", "")?;
    company
        .openssl(&format!(
            "s_client -connect {} -cert client.crt -key client.key",
            broker.address()
        ))
        .ok();
    await_log(&broker, "its CA uses an unsupported algorithm")
}
