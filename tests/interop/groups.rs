//! Group commands beside a client that trims a topic as fast as it can.

use std::env;

use anyhow::{Context, Result};
use tidemark_tests::{
    process::program,
    repository::root,
    tools::{check_script, python},
};

#[test]
fn the_lag_is_known_while_unread_records_are_being_deleted() -> Result<()> {
    let (broker, mut script) = (program("tidemarkd"), python("lag_during_trims.py", &[])?);
    let modules = ["bucket", "gateway"].map(|name| root().join("tests/python").join(name));
    script.env("PYTHONPATH", env::join_paths(modules)?);
    check_script(&script.arg(broker.parent().context("in a folder")?).output()?)
}
