//! Tidemark's responses match Apache Kafka's. `tests/data/kafka/README.md` describes the test
//! cases.

use anyhow::{Result, ensure};
use tidemark_tests::{
    conformance::{
        conversation::{self, run_cases},
        differences::{evaluate, find},
        schema,
    },
    process::BrokerConfig,
};

#[test]
fn responses_match_kafkas() -> Result<()> {
    let (apis, cases) = (schema::load()?, conversation::load("")?);
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let results = run_cases(&apis, broker.address().parse()?, &cases)?;
    ensure!(results.failures.is_empty(), "{}", results.failures.join("\n"));
    let verdict = evaluate(find(&results.answers)?, true)?;
    let unexpected: Vec<_> = verdict.unexpected.iter().map(ToString::to_string).collect();
    let unexpected = unexpected.join("\n");
    ensure!(
        unexpected.is_empty(),
        "responses differ from Kafka's. Fix them or, if a difference is intended, list it as tests/data/kafka/README.md explains:\n{unexpected}"
    );
    let gone = verdict.gone.join("\n");
    ensure!(
        gone.is_empty(),
        "no longer differs; delete it from tests/data/kafka/differences.yaml:\n{gone}"
    );
    Ok(())
}
