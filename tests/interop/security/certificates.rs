//! Clients that authenticate with certificates from their organization's CA (mutual TLS).

mod key_types;
mod names;
mod own;

use std::{fs, process::Command};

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
