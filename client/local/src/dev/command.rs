//! The commands on standard input.

use std::str::FromStr;

use anyhow::{Context as _, Error, Result, bail};

const USAGE: &str = "the commands are `kill-leader [TOPIC [PARTITION]]`, `kill ID`, `start ID`, \
    `pause-leader [TOPIC [PARTITION]]`, `pause ID` and `resume ID`";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Command {
    FailLeader(Fault, Option<Partition>),
    Fail(Fault, u16),
    Start(u16),
    Resume(u16),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    Pause,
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
        let leader = |verb: &str, partition| {
            let fault = if verb == "kill-leader" { Fault::Kill } else { Fault::Pause };
            Self::FailLeader(fault, partition)
        };
        let partition = |topic: &str, index| Some(Partition { topic: topic.to_owned(), index });
        Ok(match line.split_whitespace().collect::<Vec<_>>()[..] {
            [verb @ ("kill-leader" | "pause-leader")] => leader(verb, None),
            [verb @ ("kill-leader" | "pause-leader"), topic] => leader(verb, partition(topic, 0)),
            [verb @ ("kill-leader" | "pause-leader"), topic, index] => {
                let number = index.parse().ok();
                let number = number.with_context(|| format!("`{index}` is not a partition"))?;
                leader(verb, partition(topic, number))
            }
            ["kill", id] => Self::Fail(Fault::Kill, node(id)?),
            ["pause", id] => Self::Fail(Fault::Pause, node(id)?),
            ["start", id] => Self::Start(node(id)?),
            ["resume", id] => Self::Resume(node(id)?),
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
        for (verb, fault) in [("kill", Fault::Kill), ("pause", Fault::Pause)] {
            let leader = |partition| Ok(Command::FailLeader(fault, partition));
            assert_eq!(parse(&format!("{verb}-leader\r\n")), leader(None));
            assert_eq!(parse(&format!("{verb}-leader orders")), leader(orders(0)));
            assert_eq!(parse(&format!(" {verb}-leader  orders 2")), leader(orders(2)));
            assert_eq!(parse(&format!("{verb} 3")), Ok(Command::Fail(fault, 3)));
        }
        assert_eq!(parse("resume 3"), Ok(Command::Resume(3)));
        assert_eq!(parse("start 3"), Ok(Command::Start(3)));
        assert_eq!(parse("kill -9"), Err("`-9` is not a node id".to_owned()));
        assert_eq!(parse("kill-leader t -1"), Err("`-1` is not a partition".to_owned()));
        for line in ["", "kill", "kill 1 2", "stop"] {
            assert!(parse(line).unwrap_err().ends_with(USAGE), "{line}");
        }
    }
}
