//! Clients that authenticate with certificates from their organization's CA (mutual TLS).

mod key_types;
mod names;
mod own;

use std::{
    fs,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tidemark_tests::{
    cli::Cli,
    process::{Broker, BrokerConfig},
    rigs::scripts::PRESENT,
    tools::{check_script, debian_program, python},
};

const P256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

/// A directory with a company's CA, and a broker's `security_dir` that trusts it.
struct Company(TempDir);

impl Company {
    fn new() -> Result<Self> {
        let company = Self(tempfile::tempdir()?);
        company.openssl(&format!(
            "req -x509 {P256} -keyout ca.key -out ca.crt -subj /O=Example/CN=CA"
        ))?;
        fs::create_dir(company.path("secure"))?;
        fs::copy(company.path("ca.crt"), company.path("secure/client-ca.crt"))?;
        Ok(company)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Returns the standard output.
    fn openssl(&self, words: &str) -> Result<String> {
        let output =
            Command::new("openssl").args(words.split(' ')).current_dir(&self.0).output()?;
        ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Creates `NAME.crt` and `NAME.key`.
    fn issue(&self, name: &str, subject: &str, extensions: &str) -> Result<()> {
        self.openssl(&format!("req -utf8 {P256} -keyout {name}.key -out request -subj {subject}"))?;
        // Without an extension, this would be an X.509 version 1 certificate.
        fs::write(self.path("extensions"), format!("basicConstraints = CA:FALSE\n{extensions}"))?;
        let sign =
            "x509 -req -extfile extensions -in request -CA ca.crt -CAkey ca.key -CAcreateserial";
        self.openssl(&format!("{sign} -out {name}.crt")).map(drop)
    }

    fn config(&self) -> Result<BrokerConfig> {
        Ok(BrokerConfig::new(self.path("data").as_ref())?
            .flag("security-dir", &self.path("secure")))
    }

    fn start(&self, flags: &[(&str, &str)]) -> Result<(Broker, Cli)> {
        let flagged = |config: BrokerConfig, (name, value): &(&str, &str)| config.flag(name, value);
        self.start_with(&flags.iter().fold(self.config()?, flagged))
    }

    /// Starts a broker with the topic `orders`, and returns it with its administrator's command
    /// line.
    fn start_with(&self, config: &BrokerConfig) -> Result<(Broker, Cli)> {
        let broker = config.start()?;
        let admin = Cli::new(&broker).variable("TIDEMARK_SECURITY_DIR", &self.path("secure"));
        admin.done(&["topic", "create", "orders"]);
        Ok((broker, admin))
    }

    /// Whether the ACLs let the holder of `client.crt` write to `orders`. Any other failure is an error.
    fn produces(&self, broker: &Broker) -> Result<bool> {
        let settings = [
            "security.protocol=ssl",
            "ssl.ca.location=secure/cluster.pem",
            "ssl.certificate.location=client.crt",
            "ssl.key.location=client.key",
            "message.timeout.ms=20000",
        ];
        let mut kcat = kcat()?;
        kcat.current_dir(&self.0).args(settings.iter().flat_map(|setting| ["-X", setting]));
        let output =
            kcat.args(["-b", &broker.address(), "-P", "-t", "orders", "ca.crt"]).output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() || said.contains("Topic authorization failed"), "{said}");
        Ok(output.status.success())
    }
}

fn kcat() -> Result<Command> {
    Ok(debian_program(&["kcat", "librdkafka1", "libyajl2"], "kcat")?.command())
}

#[test]
fn kafkas_clients_log_in_with_a_certificate() -> Result<()> {
    let company = Company::new()?;
    company.issue("shop", "/O=Example/CN=shop", "")?;
    let (broker, admin) = company.start(&[])?;
    admin.done(&["user", "grant", "CN=shop,O=Example", "--produce", "orders"]);
    let mut script = python("kafka/certificate.py", PRESENT)?;
    script.arg(broker.address());
    script.args(["secure/cluster.pem", "shop.crt", "shop.key"].map(|file| company.path(file)));
    check_script(&script.output()?).with_context(|| broker.log())
}

#[test]
fn the_certificates_that_kafka_accepts_work_by_default_or_by_one_setting() -> Result<()> {
    let company = Company::new()?;
    let as_client = |name: &str| {
        let copy = |kind| {
            fs::copy(
                company.path(&format!("{name}.{kind}")),
                company.path(&format!("client.{kind}")),
            )
        };
        copy("crt").and(copy("key"))
    };
    company.issue("any-usage", "/CN=shop", "extendedKeyUsage = anyExtendedKeyUsage")?;
    company.issue("policy", "/CN=shop", "certificatePolicies = critical,1.2.3.4")?;
    company.issue("server", "/CN=shop", "extendedKeyUsage = serverAuth")?;
    let sign = |name: &str, ca: &str, flags: &str| {
        company.openssl(&format!("req {P256} -keyout {name}.key -out request -subj /CN=shop"))?;
        company.openssl(&format!("x509 -req -in request -CA {ca}.crt -CAkey {ca}.key -CAcreateserial -out {name}.crt{flags}"))
    };
    for name in ["self-signed", "unknown"] {
        company.openssl(&format!(
            "req -x509 {P256} -keyout {name}.key -out {name}.crt -subj /CN={}",
            name.replace("self-signed", "shop")
        ))?;
    }
    fs::write(company.path("extensions"), "basicConstraints = CA:FALSE")?;
    sign("listed", "unknown", " -extfile extensions")?;
    sign("issued-by-a-client", "listed", " -extfile extensions")?;
    fs::write(company.path("extensions"), "basicConstraints = CA:TRUE")?;
    sign("marked-as-ca", "ca", " -extfile extensions")?;
    sign("version-1", "ca", "")?;
    let listed =
        ["ca", "self-signed", "listed"].map(|name| fs::read(company.path(&format!("{name}.crt"))));
    fs::write(
        company.path("secure/client-ca.crt"),
        listed.into_iter().collect::<Result<Vec<_>, _>>()?.concat(),
    )?;

    let (broker, admin) = company.start(&[])?;
    admin.done(&["user", "grant", "CN=shop", "--produce", "orders"]);
    let connects = |broker: &Broker, name: &str| -> Result<bool> {
        let mut client = Command::new("openssl");
        client.current_dir(&company.0).args(["s_client", "-tls1_2", "-connect", &broker.address()]);
        client.args(["-cert", &format!("{name}.crt"), "-key", &format!("{name}.key")]);
        Ok(client.stdin(Stdio::null()).output()?.status.success())
    };
    for name in ["any-usage", "policy", "self-signed", "listed"] {
        as_client(name)?;
        ensure!(company.produces(&broker)?, "{name}");
    }
    for name in ["server", "issued-by-a-client", "marked-as-ca", "version-1"] {
        ensure!(!connects(&broker, name)?, "{name} is accepted");
    }
    broker.stop()?;
    let broker = company.config()?.flag("legacy-client-certificates", "true").start()?;
    for name in ["marked-as-ca", "version-1"] {
        as_client(name)?;
        ensure!(connects(&broker, name)? && company.produces(&broker)?, "{name}");
    }
    for name in ["server", "issued-by-a-client", "unknown"] {
        ensure!(!connects(&broker, name)?, "{name} is accepted");
    }
    Ok(())
}
