//! The commands on standard input.

use std::str::FromStr;

use anyhow::{Context as _, Error, Result, bail};

const USAGE: &str = "the commands are `kill-leader [TOPIC [PARTITION]]`, `kill ID` and `start ID`";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Command {
    KillLeader(Option<Partition>),
    Kill(u16),
    Start(u16),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Partition {
    pub(super) topic: String,
    pub(super) index: usize,
}

impl FromStr for Command {
    type Err = Error;

    fn from_str(line: &str) -> Result<Self> {
        let node = |id: &str| id.parse().ok().with_context(|| format!("`{id}` is not a node id"));
        let leader = |topic: &str, index| {
            Self::KillLeader(Some(Partition { topic: topic.to_owned(), index }))
        };
        Ok(match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["kill-leader"] => Self::KillLeader(None),
            ["kill-leader", topic] => leader(topic, 0),
            ["kill-leader", topic, index] => {
                let number = index.parse().ok();
                leader(topic, number.with_context(|| format!("`{index}` is not a partition"))?)
            }
            ["kill", id] => Self::Kill(node(id)?),
            ["start", id] => Self::Start(node(id)?),
            _ => bail!("`{}` is not a command; {USAGE}", line.trim()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_command_or_an_error_that_names_the_mistake() {
        let parse = |line: &str| line.parse::<Command>().map_err(|error| error.to_string());
        let orders = |index| Some(Partition { topic: "orders".to_owned(), index });
        assert_eq!(parse("kill-leader\r\n"), Ok(Command::KillLeader(None)));
        assert_eq!(parse("kill-leader orders"), Ok(Command::KillLeader(orders(0))));
        assert_eq!(parse(" kill-leader  orders 2"), Ok(Command::KillLeader(orders(2))));
        assert_eq!(parse("kill 3"), Ok(Command::Kill(3)));
        assert_eq!(parse("start 3"), Ok(Command::Start(3)));
        assert_eq!(parse("kill -9"), Err("`-9` is not a node id".to_owned()));
        assert_eq!(parse("kill-leader t -1"), Err("`-1` is not a partition".to_owned()));
        for line in ["", "kill", "kill 1 2", "stop"] {
            assert!(parse(line).unwrap_err().ends_with(USAGE), "{line}");
        }
    }
}
