//! Renders ready-to-use client configuration for connecting as a user.

use std::{
    fmt::Write as _,
    io,
    path::{Path, PathBuf},
};

use clap::ValueEnum;
use rustix::fs::{FileType, Mode, fchmod, fstat};
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::{BrokerMetadata, MetadataResponse};

use super::{endpoints, save, secret::Secret};
use crate::{
    exit::CliError,
    format::output::{self, Page, Report, Tone},
    session::Session,
};

/// Of each program: it has to work with both kinds of passwords.
const MECHANISM: &str = "SCRAM-SHA-256";
/// Brokers that a program gets to begin with, so that it can when one of them is away.
const BROKERS: usize = 3;

/// How to print a new login.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Print {
    /// Print the client configuration for Java clients, librdkafka and kcat, kafka-python and
    /// aiokafka, or this program
    #[arg(
        long = "print",
        value_name = "java|librdkafka|python|tidemark",
        hide_possible_values = true
    )]
    program: Option<Program>,

    /// Write the configuration for all these clients to this directory, one file each
    #[arg(long = "save", value_name = "DIR", conflicts_with = "program")]
    dir: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Program {
    Java,
    Librdkafka,
    Python,
    Tidemark,
}

impl Print {
    /// Does first what could fail once the password is set.
    pub(super) fn prepare(&self) -> Result<(), CliError> {
        self.dir.as_deref().map_or(Ok(()), save::prepare)
    }
}

/// A user with its new password.
#[derive(Serialize)]
pub(super) struct NewLogin {
    brokers: Vec<String>,
    user: String,
    password: String,
    /// Certificates to trust, in PEM format. `None`: connections are plain.
    #[serde(skip_serializing_if = "Option::is_none")]
    ca: Option<String>,
    #[serde(skip)]
    is_chosen: bool,
}

/// What is shown of it without `--print`.
#[derive(Serialize)]
struct Shown<'a> {
    user: &'a str,
    /// `None`: the person knows it.
    password: Option<&'a str>,
}

impl Report for Shown<'_> {
    const SCHEMA: &'static str = "tidemark/user.login/1";

    fn page(&self, page: &mut Page) {
        let Some(password) = self.password else {
            let line = format!("user {} can authenticate with the new password", self.user);
            return page.line(&line, Tone::Plain);
        };
        page.fields(&[("user", self.user.to_owned()), ("password", password.to_owned())]);
        let hint = "the password is shown only once; use `--print java` or another client name to get a \
             complete configuration";
        page.line(hint, Tone::Plain);
    }

    fn names(&self) -> Vec<String> {
        vec![self.user.to_owned()]
    }
}

impl NewLogin {
    /// To be made before the user gets its password: what fails here must not cost it.
    pub(super) async fn new(
        session: &Session,
        admin: &Admin,
        user: String,
        secret: Secret,
        print: &Print,
    ) -> Result<Self, CliError> {
        let mut ca = session.target.security()?.trusted_pem().map(str::to_owned);
        let known = admin.metadata(Some(Vec::new())).await?;
        let given = session.target.brokers();
        let mut brokers = brokers(given.to_vec(), &known);
        let has_settings = print.program.is_some() || print.dir.is_some();
        if has_settings && let Some(own_ca) = &ca {
            let reached = known.brokers.iter().find(|one| one.id == known.broker_id).map(address);
            let verified = endpoints::verify(own_ca, given, brokers, reached).await?;
            (brokers, ca) = (verified.brokers, Some(verified.ca));
        }
        let Secret { password, is_chosen } = secret;
        Ok(Self { brokers, user, password, ca, is_chosen })
    }

    pub(super) fn print(&self, session: &Session, print: &Print) -> Result<(), CliError> {
        if let Some(dir) = &print.dir {
            return session.output.print(&save::save(self, dir)?);
        }
        keep_private();
        let text = match print.program {
            None => {
                let password = (!self.is_chosen).then_some(&*self.password);
                return session.output.print(&Shown { user: &self.user, password });
            }
            Some(Program::Java) => self.for_java(),
            Some(Program::Librdkafka) => self.for_librdkafka(None),
            Some(Program::Python) => self.for_python(),
            Some(Program::Tidemark) => self.for_tidemark()?,
        };
        output::print_bytes(text.as_bytes())
    }

    fn protocol(&self) -> &'static str {
        if self.ca.is_some() { "SASL_SSL" } else { "SASL_PLAINTEXT" }
    }

    pub(super) fn user(&self) -> &str {
        &self.user
    }

    pub(super) fn ca(&self) -> Option<&str> {
        self.ca.as_deref()
    }

    pub(super) fn for_tidemark(&self) -> Result<String, CliError> {
        toml::to_string(self)
            .map_err(|error| CliError::error(format!("cannot print the credentials: {error}")))
    }

    pub(super) fn for_java(&self) -> String {
        let quoted = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
        let login = format!(
            "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"{}\" password=\"{}\";",
            quoted(&self.user),
            quoted(&self.password),
        );
        let mut text = format!(
            "bootstrap.servers={}\nsecurity.protocol={}\nsasl.mechanism={MECHANISM}\nsasl.jaas.config={}\n",
            self.brokers.join(","),
            self.protocol(),
            property(&login),
        );
        if let Some(ca) = &self.ca {
            text.push_str("ssl.truststore.type=PEM\nssl.truststore.certificates=");
            text.push_str(&ca.trim_end().replace('\n', "\\n\\\n"));
            text.push('\n');
        }
        text
    }

    /// `ca_file`: where the certificates are. `None`: the text has them.
    pub(super) fn for_librdkafka(&self, ca_file: Option<&Path>) -> String {
        let mut text = format!(
            "bootstrap.servers={}\nsecurity.protocol={}\nsasl.mechanism={MECHANISM}\nsasl.username={}\nsasl.password={}\n",
            self.brokers.join(","),
            self.protocol(),
            self.user,
            self.password,
        );
        if let Some(path) = ca_file {
            writeln!(text, "ssl.ca.location={}", path.display()).expect("a String takes all");
        } else if let Some(ca) = &self.ca {
            text.push_str("# Put these lines into the file ca.pem, without the `# ` in front.\n");
            text.push_str("ssl.ca.location=ca.pem\n");
            for line in ca.lines() {
                writeln!(text, "# {line}").expect("a String takes all");
            }
        }
        text
    }

    pub(super) fn for_python(&self) -> String {
        // What JSON writes is text in Python, too.
        let literal = |text: &str| serde_json::Value::from(text).to_string();
        let mut text = format!(
            "settings = {{\n    \"bootstrap_servers\": {},\n    \"security_protocol\": {},\n    \
             \"sasl_mechanism\": \"{MECHANISM}\",\n    \"sasl_plain_username\": {},\n    \
             \"sasl_plain_password\": {},\n",
            literal(&self.brokers.join(",")),
            literal(self.protocol()),
            literal(&self.user),
            literal(&self.password),
        );
        if let Some(ca) = &self.ca {
            let ca = literal(ca);
            writeln!(text, "    \"ssl_context\": ssl.create_default_context(cadata={ca}),")
                .expect("a String takes all");
            text.insert_str(0, "import ssl\n\n");
        }
        text.push_str("}\n");
        text
    }
}

/// Where this program has begun, and others of the cluster.
fn brokers(reached: Vec<String>, known: &MetadataResponse) -> Vec<String> {
    let mut brokers = reached;
    let others = known.brokers.iter().filter(|one| one.id != known.broker_id && !one.fenced);
    for address in others.map(address) {
        if brokers.len() < BROKERS && !brokers.contains(&address) {
            brokers.push(address);
        }
    }
    brokers
}

fn address(broker: &BrokerMetadata) -> String {
    let BrokerMetadata { host, port, .. } = broker;
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// A value in a file of Java's properties, which is Latin-1.
fn property(value: &str) -> String {
    let mut text = String::new();
    for unit in value.encode_utf16() {
        match char::from_u32(unit.into()) {
            Some('\\') => text.push_str("\\\\"),
            Some(char) if char.is_ascii() => text.push(char),
            _ => write!(text, "\\u{unit:04x}").expect("a String takes all"),
        }
    }
    text
}

/// Keeps a file to which the shell sends the output from other users of the machine.
fn keep_private() {
    let stdout = io::stdout();
    let is_file = fstat(&stdout)
        .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile);
    if is_file && let Err(error) = fchmod(&stdout, Mode::RUSR | Mode::WUSR) {
        output::note(format_args!("other users of this machine may read the password: {error}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEM: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

    fn login(password: &str, ca: Option<String>) -> NewLogin {
        let brokers = vec!["a:9092".to_owned(), "b:9092".to_owned()];
        let (user, password) = ("shop".to_owned(), password.to_owned());
        NewLogin { brokers, user, password, ca, is_chosen: true }
    }

    #[test]
    fn settings_have_the_certificates() {
        let login = login("pass", Some(PEM.to_owned()));
        let java = login.for_java();
        let certificate = "ssl.truststore.certificates=-----BEGIN CERTIFICATE-----\\n\\\nAAAA\\n\\\n\
            -----END CERTIFICATE-----\n";
        assert!(java.ends_with(certificate), "{java}");
        for text in [java, login.for_python(), login.for_librdkafka(None)] {
            assert!(text.contains("SASL_SSL") && text.contains("AAAA"));
        }
    }

    #[test]
    fn a_program_can_begin_with_a_broker_that_is_not_away() {
        let known = |id: u32, host: &str| BrokerMetadata {
            id,
            host: host.to_owned(),
            port: 9092,
            fenced: id == 9,
            ..BrokerMetadata::default()
        };
        let all = vec![known(9, "gone"), known(1, "10.0.0.1"), known(2, "::1"), known(3, "c")];
        let known = MetadataResponse {
            cluster_id: String::new(),
            controller_id: None,
            broker_id: 1,
            metadata_index: 0,
            brokers: [all, vec![known(4, "d")]].concat(),
            topics: Vec::new(),
            page: None,
        };
        assert_eq!(brokers(vec!["a:1".to_owned()], &known), ["a:1", "[::1]:9092", "c:9092"]);
    }

    #[test]
    fn passwords_stay_what_they_are() {
        let java = login("a\"b\\c=\u{e4}", None).for_java();
        assert!(java.contains(r#"password="a\\"b\\\\c=\u00e4";"#), "{java}");
        assert!(java.contains("security.protocol=SASL_PLAINTEXT\n"));
        let python = login("a\"b\\c", None).for_python();
        assert!(python.contains(r#""sasl_plain_password": "a\"b\\c","#), "{python}");
    }
}
