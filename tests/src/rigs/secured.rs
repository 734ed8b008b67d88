//! Secured nodes, and their administrator.

use anyhow::Result;
use tempfile::TempDir;
use tidemark_client::protocol::messages::{Operation, Pattern, Permission, ResourceKind, Rule};

use crate::{
    cli::Cli,
    process::{Broker, BrokerConfig},
};

/// Configures a single secured node in `dir`.
pub fn config(dir: &TempDir) -> Result<BrokerConfig> {
    let secure = dir.path().join("secure");
    let config = BrokerConfig::new(&dir.path().join("data"))?;
    Ok(config.flag("security-dir", &secure.display().to_string()))
}

pub fn administrator(broker: &Broker, dir: &TempDir) -> Cli {
    let secure = dir.path().join("secure");
    Cli::new(broker).variable("TIDEMARK_SECURITY_DIR", &secure.display().to_string())
}

/// Builds an ACL that allows the operation on all names with this prefix.
pub fn allow(user: &str, operation: Operation, (resource, name): (ResourceKind, &str)) -> Rule {
    let is_cluster = resource == ResourceKind::Cluster;
    Rule {
        resource,
        pattern: if is_cluster { Pattern::Literal } else { Pattern::Prefixed },
        name: name.to_owned(),
        user: user.to_owned(),
        host: "*".to_owned(),
        operation,
        permission: Permission::Allow,
    }
}
