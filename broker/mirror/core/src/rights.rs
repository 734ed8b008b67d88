//! The rights that the source has denied to the mirror's user, and the commands that grant them.

use std::collections::{BTreeMap, BTreeSet};

/// Most resources that one command names, and that are remembered for one right.
const NAMED_MAX: usize = 50;
const RESOURCES_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    ReadTopic,
    DescribeTopicConfigs,
    DescribeGroup,
    DescribeGroupConfigs,
    DescribeCluster,
    DescribeClusterConfigs,
}

#[derive(Clone, Debug, Default)]
pub struct MissingRights(BTreeMap<Right, BTreeSet<String>>);

impl MissingRights {
    /// The cluster has an empty name.
    pub fn add(&mut self, right: Right, resource: &str) {
        let resources = self.0.entry(right).or_default();
        // Quotes do not keep a terminal from interpreting a control character.
        if resources.len() < RESOURCES_MAX && !resource.contains(char::is_control) {
            resources.insert(resource.to_owned());
        }
    }

    /// Commands for a POSIX shell. `user` is `None` if the mirror does not know its principal.
    pub fn commands(&self, bootstrap: &str, user: Option<&str>) -> Vec<String> {
        let principal = quoted(&format!("User:{}", user.unwrap_or("PRINCIPAL")));
        let mut commands = Vec::new();
        for (right, resources) in &self.0 {
            let (operation, flag) = match right {
                Right::ReadTopic => ("Read", "--topic"),
                Right::DescribeTopicConfigs => ("DescribeConfigs", "--topic"),
                Right::DescribeGroup => ("Describe", "--group"),
                Right::DescribeGroupConfigs => ("DescribeConfigs", "--group"),
                Right::DescribeCluster => ("Describe", "--cluster"),
                Right::DescribeClusterConfigs => ("DescribeConfigs", "--cluster"),
            };
            let named = |name: &String| match flag {
                "--cluster" => flag.to_owned(),
                _ => format!("{flag}={}", quoted(name)),
            };
            for some in resources.iter().map(named).collect::<Vec<_>>().chunks(NAMED_MAX) {
                commands.push(format!(
                    "kafka-acls.sh --bootstrap-server {} --command-config admin.properties --add \
                     --allow-principal {principal} --operation {operation} {}",
                    quoted(bootstrap),
                    some.join(" ")
                ));
            }
        }
        commands
    }
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
