//! `judge`: the conformance tool. Sends the same requests to Apache Kafka and to Tidemark, and
//! reports the differences.
#![expect(clippy::print_stdout, reason = "what it finds is its output")]

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand};
use tidemark_tests::{
    conformance::{
        answers,
        apache::Kafka,
        commands,
        conversation::{self, hold},
        differences::{evaluate, find},
        schema,
    },
    process::BrokerConfig,
    tools,
};

/// Conformance test: compares Tidemark's responses with those of Apache Kafka.
///
/// `tests/data/kafka/README.md` says how to add a case.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Start a Kafka, ask it, and keep its answers. Needs Java 17 and Maven.
    Renew {
        /// Only APIs with this in their name.
        #[arg(default_value = "")]
        api: String,
    },
    /// Start a Tidemark, ask it, and show what differs from the kept answers and is not meant.
    Compare {
        #[arg(default_value = "")]
        api: String,
        /// Show what is meant, too.
        #[arg(long)]
        all: bool,
    },
    /// Start a Kafka, run its command-line tools, and keep what they say. Needs Java 17 and Maven.
    Tools,
    /// Take the description of the messages from Kafka's jar, after another version was chosen.
    Messages,
}

fn main() -> Result<()> {
    match Arguments::parse().verb {
        Verb::Renew { api } => {
            let (apis, cases) = (schema::load()?, conversation::load(&api)?);
            let kafka = Kafka::start()?;
            let held = hold(&apis, kafka.address, &cases)?;
            answers::keep(held.answers)?;
            ensure!(held.failures.is_empty(), "not kept:\n{}", held.failures.join("\n"));
            Ok(())
        }
        Verb::Compare { api, all } => {
            let (apis, cases) = (schema::load()?, conversation::load(&api)?);
            let dir = tempfile::tempdir()?;
            let broker = BrokerConfig::new(dir.path())?.start()?;
            let held = hold(&apis, broker.address().parse()?, &cases)?;
            for one in &held.failures {
                println!("no end: {one}");
            }
            let found = find(&held.answers)?;
            if all {
                for one in found {
                    println!("{one}");
                }
                return Ok(());
            }
            let verdict = evaluate(found, api.is_empty())?;
            verdict.unexpected.iter().for_each(|one| println!("{one}"));
            verdict.gone.iter().for_each(|one| println!("no longer differs: {one}"));
            Ok(())
        }
        Verb::Tools => [1, 3].into_iter().try_for_each(|nodes| {
            let kafka = Kafka::cluster(nodes)?;
            let pids: Vec<_> = kafka.iter().map(|node| node.pid().to_string()).collect();
            Ok(std::fs::write(commands::file(nodes), commands::run(kafka[0].address, &pids)?)?)
        }),
        Verb::Messages => schema::condense(&tools::kafka_messages()?),
    }
}
