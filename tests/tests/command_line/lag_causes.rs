//! `group lag` says why a group is behind.

use anyhow::Result;
use tidemark_tests::{cli::Cli, rigs::bucket::done, wait::eventually};

use super::{bench, numbers, open_transaction};

fn causes(cli: &Cli, group: &str) -> String {
    let lag = cli.run(&["group", "lag", group, "-o", "json"]);
    if lag.is_done() { lag.json()["causes"].to_string() } else { String::new() }
}

#[test]
fn a_group_has_no_member_or_waits_behind_a_transaction() -> Result<()> {
    let bench = bench()?;
    let (cli, runtime) = (&bench.cli, tokio::runtime::Runtime::new()?);
    numbers(cli, "orders", 3);
    done(cli, "consume orders --group billing --offset start -n 1");
    assert!(causes(cli, "billing").contains("no_member"));
    let mut producer = runtime.block_on(open_transaction(&bench.broker, "orders"))?;
    done(cli, "produce orders --value after");
    let mut member = cli
        .command(&["consume", "orders", "--group", "billing", "-n", "3"])
        .stdout(std::process::Stdio::null())
        .spawn()?;
    eventually("the transaction is named", || Ok(causes(cli, "billing").contains("forgotten")))?;
    assert!(done(cli, "group lag billing").text().contains("tidemark txn abort"));
    runtime.block_on(producer.abort())?;
    assert!(member.wait()?.success());
    assert_eq!(causes(cli, "billing"), "[]");
    Ok(())
}
