//! A secured broker with the user `shop`, who logs in with a password.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
};

use anyhow::{Result, ensure};
use tidemark_client::{
    AccessChanges, Client, ClientConfig, NewTopic, Security,
    protocol::{
        messages::{Mechanism, Operation, ResourceKind, Verifier},
        scram::{ITERATIONS_MIN, to_text},
    },
};

use super::secured::allow;
use crate::{
    cli::Cli,
    http,
    isolation::isolated,
    process::{Broker, BrokerConfig, program},
};

pub const PASSWORD: &str = "secret of the shop";

/// Starts a broker with the user `shop`, which may write and read the topic `logins` with groups
/// and transactional ids that begin with its name. It has no access to the topic `hidden`.
pub async fn with_user(dir: &tempfile::TempDir) -> Result<Broker> {
    with_user_at(dir, Ipv4Addr::LOCALHOST.into()).await
}

pub async fn with_user_at(dir: &tempfile::TempDir, host: IpAddr) -> Result<Broker> {
    let secure = dir.path().join("secure");
    let mut config = BrokerConfig::new(&dir.path().join("data"))?;
    config.listen.set_ip(host);
    let config = config.flag("security-dir", &secure.display().to_string());
    let broker = config.flag("log-level", "debug").start()?;
    let config = ClientConfig::new(broker.address());
    let admin = Client::connect_with(config, Security::administrator(&secure)?).await?.admin();
    for topic in ["logins", "hidden"] {
        admin.create_topic(NewTopic::new(topic)).await?;
    }
    let verifier = |mechanism| {
        let salt = b"salt of the shop".to_vec();
        ("shop".to_owned(), Verifier::of_password(mechanism, PASSWORD, salt, ITERATIONS_MIN))
    };
    let add_rules = vec![
        allow("shop", Operation::Write, (ResourceKind::Topic, "logins")),
        allow("shop", Operation::Read, (ResourceKind::Topic, "logins")),
        allow("shop", Operation::Create, (ResourceKind::Topic, "shop")),
        allow("shop", Operation::Read, (ResourceKind::Group, "shop")),
        allow("shop", Operation::Write, (ResourceKind::TransactionalId, "shop")),
        // Kafka's tools create users without logging in.
        allow("ANONYMOUS", Operation::Alter, (ResourceKind::Cluster, "kafka-cluster")),
        allow("ANONYMOUS", Operation::Describe, (ResourceKind::Cluster, "kafka-cluster")),
    ];
    let set_verifiers = Mechanism::ALL.map(verifier).into();
    let changes = AccessChanges { set_verifiers, add_rules, ..AccessChanges::default() };
    for outcome in admin.change_access(changes).await? {
        outcome?;
    }
    Ok(broker)
}

pub fn administrator(broker: &Broker, dir: &tempfile::TempDir) -> Cli {
    let secure = dir.path().join("secure").display().to_string();
    Cli::new(broker).variable("TIDEMARK_SECURITY_DIR", &secure)
}

/// Fails if anything that others can see of a broker contains the clients' password or the broker's
/// private key.
pub fn keeps_secrets(broker: &Broker, administrator: &Cli) -> Result<()> {
    let process = |file: &str| fs::read(format!("/proc/{}/{file}", broker.pid()));
    let metrics = http::get(broker.http_address(), "/metrics")?.body;
    let arguments = String::from_utf8(process("cmdline")?)?;
    let mut check = isolated(program("tidemarkd"));
    let checked = check.args(arguments.split('\0').skip(1).filter(|word| !word.is_empty()));
    let checked = checked.arg("--check-config").output()?;
    ensure!(checked.status.success(), "{checked:?}");
    let settings = [checked.stdout, checked.stderr].concat();
    let described = administrator.done(&["broker", "describe", "1", "--all"]);
    for shown in [described.text(), &*String::from_utf8_lossy(&settings)] {
        ensure!(shown.contains("security_dir"), "no settings are shown: {shown}");
    }
    let bytes = format!("{:?}", PASSWORD.as_bytes());
    let key = "PRIVATE KEY";
    // The password is searched for as text, as a list of bytes, and in Base64 after the user's
    // name.
    for secret in [PASSWORD, bytes.trim_matches(['[', ']']), &to_text(PASSWORD.as_bytes()), key] {
        for (what, text) in [
            ("log", broker.log().into_bytes()),
            ("metrics", metrics.clone().into()),
            ("arguments", arguments.clone().into_bytes()),
            ("environment", process("environ")?),
            ("--check-config", settings.clone()),
            ("description", described.bytes().to_vec()),
        ] {
            let text = String::from_utf8_lossy(&text);
            ensure!(!text.contains(secret), "{what} has {secret}");
        }
    }
    ensure!(broker.log().contains("DEBUG"), "the log says too little to prove anything");
    Ok(())
}
