//! Common certificate mistakes with Kafka clients: each client reports the problem, and the broker
//! logs the remedy.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use anyhow::{Context as _, Result, ensure};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use tidemark_tests::{
    process::{Broker, BrokerConfig},
    rigs::scripts::PRESENT,
    tools::{check_script, python},
};

/// A certificate authority that is not the cluster's.
struct Company {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Company {
    fn found(name: &str) -> Result<Self> {
        let (key, mut params) = (KeyPair::generate()?, CertificateParams::default());
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let pem = params.self_signed(&key)?.pem();
        Ok(Self { issuer: Issuer::new(params, key), pem })
    }

    /// Starts a single node that presents a certificate for this name, valid until that year.
    fn broker(&self, dir: &Path, name: &str, until: i32) -> Result<Broker> {
        let secure = dir.join("secure");
        fs::create_dir_all(&secure)?;
        let (key, mut params) = (KeyPair::generate()?, CertificateParams::new([name.to_owned()])?);
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(until, 1, 1);
        params.use_authority_key_identifier_extension = true;
        fs::write(secure.join("tls.crt"), params.signed_by(&key, &self.issuer)?.pem())?;
        let path = secure.join("tls.key");
        fs::write(&path, key.serialize_pem())?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        let config = BrokerConfig::new(&dir.join("data"))?;
        config.flag("security-dir", &secure.display().to_string()).start()
    }
}

#[test]
fn clients_and_the_log_name_each_mistake() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (ours, other) = (Company::found("ours")?, Company::found("another")?);
    let path = |name: &str| dir.path().join(name);
    fs::write(path("ca.pem"), &ours.pem)?;
    fs::write(path("other.pem"), &other.pem)?;
    let secured = ours.broker(&path("secured"), "127.0.0.1", 2100)?;
    let expired = ours.broker(&path("expired"), "127.0.0.1", 2021)?;
    let misnamed = ours.broker(&path("misnamed"), "kafka.example", 2100)?;
    let open = BrokerConfig::new(&path("open"))?.start()?;

    let mut script = python("kafka/mistakes.py", PRESENT)?;
    script.args([path("ca.pem"), path("other.pem")]);
    script.args([&secured, &expired, &misnamed, &open].map(Broker::address));
    check_script(&script.output()?)?;
    for (broker, cause, cure) in [
        (&secured, "is not authenticated", "tidemark user create"),
        (&secured, "does not trust the local certificate", "as its CA"),
        (&expired, "certificate expired", "renew it"),
        (&misnamed, "does not trust the local certificate", "a name in the certificate"),
        (&open, "has no certificate", "set `security_dir`"),
    ] {
        let log = broker.log();
        let line = log.lines().find(|line| line.contains(cause));
        let line = line.with_context(|| format!("no `{cause}` in\n{log}"))?;
        ensure!(line.contains(cure), "no `{cure}` in {line}");
    }
    Ok(())
}
