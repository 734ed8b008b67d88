//! A client in another language, written from the manual alone, works with a broker, and the
//! manual's reference of the protocol matches the encoder.

use anyhow::{Context, Result};
use tidemark_tests::{
    process::BrokerConfig,
    tools::{check_script, python},
};
use tidemark_tidy::repository::read;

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

#[test]
fn the_generated_reference_describes_what_the_encoder_writes() -> Result<()> {
    let requirements = read("docs/book/requirements.txt");
    let packages: Vec<_> = requirements.lines().collect();
    check_script(&python("protocol_reference.py", &packages)?.output()?)
}
