//! A client in another language, written from `docs/protocol.md` alone, works with a broker.

use anyhow::{Context, Result};
use tidemark_tests::{
    process::BrokerConfig,
    tools::{check_script, python},
};

#[test]
fn a_client_written_from_the_document_alone_creates_produces_and_consumes() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let output = python("scenario.py", &[])?
        .arg(broker.address())
        .output()
        .context("this suite needs python3, 3.14 or later")?;
    check_script(&output).with_context(|| format!("broker log:\n{}", broker.log()))
}
