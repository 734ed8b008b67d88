//! The certificate that a broker presents to clients, and the settings that `user create --save` writes for it.

use std::fs;

use anyhow::{Result, ensure};
use tidemark_tests::{cli::Cli, process::Broker};

use super::{Company, P256, kcat};

/// Creates a user, and checks that librdkafka and Tidemark's own client connect with its settings.
fn saved_settings_work(company: &Company, admin: &Cli, user: &str) -> Result<()> {
    admin.done(&["user", "create", user, "--admin", "--save", &company.path(user)]);
    let settings = company.path(&format!("{user}/librdkafka.conf"));
    let listed = kcat()?.args(["-F", &settings, "-L", "-m", "20"]).output()?;
    ensure!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
    with_login(company, user).done(&["topic", "list"]);
    Ok(())
}

fn with_login(company: &Company, user: &str) -> Cli {
    Cli::at("").variable("TIDEMARK_LOGIN", &company.path(&format!("{user}/tidemark.toml")))
}

/// The certificate is valid for `localhost`, while the administrator connects to 127.0.0.1.
fn start_as_localhost(company: &Company) -> Result<(Broker, Cli)> {
    let config = company.config()?;
    let advertised = format!("localhost:{}", config.listen.port());
    company.start_with(&config.flag("advertised-address", &advertised))
}

#[test]
fn saved_settings_trust_the_ca_of_the_operators_certificate() -> Result<()> {
    let company = Company::new()?;
    company.issue("secure/tls", "/CN=broker", "subjectAltName = DNS:localhost")?;
    let (_broker, admin) = start_as_localhost(&company)?;
    let refused = admin.run(&["user", "create", "shop", "--save", &company.path("shop")]);
    refused.exits(1).says(&["nothing was changed", "`ca.crt`"]);

    // The CA is first trusted as a public one, and then as a private one.
    let public = admin.clone().variable("SSL_CERT_FILE", &company.path("ca.crt"));
    saved_settings_work(&company, &public, "shop")?;
    fs::copy(company.path("ca.crt"), company.path("secure/ca.crt"))?;
    saved_settings_work(&company, &admin, "anna")?;
    assert_eq!(fs::read(company.path("anna/ca.pem"))?, fs::read(company.path("ca.crt"))?);
    // A user who has only a login file passes its CA on.
    saved_settings_work(&company, &with_login(&company, "anna"), "audit")
}

#[test]
fn saved_settings_trust_a_self_signed_certificate() -> Result<()> {
    let company = Company::new()?;
    company.openssl(&format!(
        "req -x509 {P256} -keyout secure/tls.key -out secure/tls.crt -subj /CN=broker -addext subjectAltName=DNS:localhost"
    ))?;
    let (_broker, admin) = start_as_localhost(&company)?;
    saved_settings_work(&company, &admin, "shop")
}

#[test]
fn the_brokers_certificate_has_the_configured_names() -> Result<()> {
    let company = Company::new()?;
    let (broker, _) = company.start(&[("tls-names", "192.0.2.7,balancer.example")])?;
    let connect = format!(
        "s_client -connect {} -noservername -CAfile secure/cluster.pem -verify_return_error",
        broker.address()
    );
    company.openssl(&format!("{connect} -verify_ip 192.0.2.7"))?;
    company.openssl(&format!("{connect} -verify_hostname balancer.example"))?;
    company.openssl(&format!("{connect} -verify_ip 192.0.2.8")).unwrap_err();
    Ok(())
}
