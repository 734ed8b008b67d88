//! A broker under more load than its memory budget and its quotas allow. The suites `overload` and `quotas`
//! run the same scripts at full size.

use anyhow::{Context, Result};
use tidemark_tests::{
    process::program,
    rigs::scripts::PRESENT,
    tools::{check_script, python},
};

fn run(script: &str, options: &str) -> Result<()> {
    let broker = program("tidemarkd");
    let programs = broker.parent().context("in a directory")?;
    check_script(&python(script, PRESENT)?.arg(programs).args(options.split(' ')).output()?)
}

#[test]
fn memory_stays_bounded_and_a_normal_client_is_served() -> Result<()> {
    run(
        "overload.py",
        "--clients 120 --seconds 8 --expanded-mib 16 --memory-bytes 64MiB --growth-mib 256",
    )
}

#[test]
fn quotas_hold_when_fifty_connections_share_them() -> Result<()> {
    run("shared_quotas.py", "--seconds 15")
}
