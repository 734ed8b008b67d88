//! A secured broker with several users, who share one topic.

use anyhow::Result;
use tempfile::TempDir;
use tidemark_client::{
    AccessChanges, Client, ClientConfig, ConnectError, NewTopic, Security,
    protocol::{
        messages::{Mechanism, Operation, ResourceKind, Rule, Verifier},
        scram::ITERATIONS_MIN,
    },
};

use super::secured::allow;
use crate::process::{Broker, BrokerConfig};

pub const TOPIC: &str = "orders";
pub const PASSWORD: &str = "the first password";

pub async fn log_in(broker: &Broker, user: &str, password: &str) -> Result<Client, ConnectError> {
    let config = ClientConfig::new(broker.address());
    Client::connect_as(config, Security::default(), user, password).await
}

pub fn password(user: &str, password: &str, salt: &str) -> Vec<(String, Verifier)> {
    let verifier = |mechanism| {
        let salt = format!("{salt} of {user}").into_bytes();
        (user.to_owned(), Verifier::of_password(mechanism, password, salt, ITERATIONS_MIN))
    };
    Mechanism::ALL.map(verifier).into()
}

pub fn rules(user: &str) -> [Rule; 3] {
    [
        allow(user, Operation::Write, (ResourceKind::Topic, TOPIC)),
        allow(user, Operation::Read, (ResourceKind::Topic, TOPIC)),
        allow(user, Operation::Read, (ResourceKind::Group, user)),
    ]
}

/// Starts a broker with the topic, which these users may write and read. Also returns a client with
/// all permissions.
pub async fn with_users(dir: &TempDir, users: &[&str]) -> Result<(Broker, Client)> {
    let secure = dir.path().join("secure");
    let config = BrokerConfig::new(&dir.path().join("data"))?;
    let broker = config.flag("security-dir", &secure.display().to_string()).start()?;
    let config = ClientConfig::new(broker.address());
    let root = Client::connect_with(config, Security::administrator(&secure)?).await?;
    root.admin().create_topic(NewTopic::new(TOPIC).partitions(3)).await?;
    let set_verifiers = users.iter().flat_map(|user| password(user, PASSWORD, "salt")).collect();
    let add_rules = users.iter().flat_map(|user| rules(user)).collect();
    change(&root, AccessChanges { set_verifiers, add_rules, ..AccessChanges::default() }).await?;
    Ok((broker, root))
}

pub async fn change(root: &Client, changes: AccessChanges) -> Result<()> {
    for outcome in root.admin().change_access(changes).await? {
        outcome?;
    }
    Ok(())
}
