//! `judge`: the conformance tool. Sends the same requests to Apache Kafka and to Tidemark, and
//! reports the differences.

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand};
use tidemark_tests::{
    conformance::{
        answers,
        apache::Kafka,
        commands,
        conversation::{self, run_cases},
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
    /// Start Kafka, run the cases against it, and record its responses. Needs Java 25 and Maven.
    Renew {
        /// Only run the cases of APIs whose name contains this text.
        #[arg(default_value = "")]
        api: String,
    },
    /// Start Tidemark, run the cases, and show the unintended differences from Kafka's recorded
    /// responses.
    Compare {
        #[arg(default_value = "")]
        api: String,
        /// Also show the intended differences.
        #[arg(long)]
        all: bool,
    },
    /// Start Kafka, run its command-line tools, and record their output. Needs Java 25 and Maven.
    Tools,
    /// Extract the message schemas from Kafka's jar. Run this after changing the Kafka version.
    Messages,
}

fn main() -> Result<()> {
    match Arguments::parse().verb {
        Verb::Renew { api } => {
            let (apis, cases) = (schema::load()?, conversation::load(&api)?);
            let kafka = Kafka::start()?;
            let results = run_cases(&apis, kafka.address, &cases)?;
            answers::keep(results.answers)?;
            ensure!(
                results.failures.is_empty(),
                "these cases failed and were not recorded:\n{}",
                results.failures.join("\n")
            );
            Ok(())
        }
        Verb::Compare { api, all } => {
            let (apis, cases) = (schema::load()?, conversation::load(&api)?);
            let dir = tempfile::tempdir()?;
            let broker = BrokerConfig::new(dir.path())?.start()?;
            let results = run_cases(&apis, broker.address().parse()?, &cases)?;
            for one in &results.failures {
                println!("failed: {one}");
            }
            let found = find(&results.answers)?;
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
