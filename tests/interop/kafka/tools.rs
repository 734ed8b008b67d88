//! Kafka's command-line tools print what they print for Apache Kafka.

use anyhow::{Result, ensure};
use tidemark_tests::{conformance::commands, up::Up};

#[test]
fn kafkas_tools_print_the_same_output() -> Result<()> {
    compare_tools(1)
}

#[test]
fn kafkas_tools_print_the_same_output_for_three_nodes() -> Result<()> {
    compare_tools(3)
}

fn compare_tools(nodes: usize) -> Result<()> {
    // The tools elect preferred leaders, and the controller must not be faster.
    let up = Up::start(&["--nodes", &nodes.to_string(), "--set", "leader_balance_interval=7d"])?;
    let recorded = std::fs::read_to_string(commands::file(nodes))?;
    if nodes > 1 {
        // Tidemark refuses ACLs and passwords until it has a user, as Kafka refuses ACLs without an
        // authorizer.
        up.cli().done(&["user", "create", "first"]);
    }
    let pids: Vec<_> = (0..nodes).map(|at| up.node(at, "pid")).collect();
    let said = commands::run(up.node(0, "address").parse()?, &pids)?;
    // Our producer ids have 16 digits, which widens their column.
    let said = said.replace(&format!("{:16}\t", "ProducerId"), "ProducerId\t");
    let answers = recorded.split("\n$ ").zip(said.split("\n$ "));
    let other = answers.filter(|(kafka, tidemark)| kafka != tidemark);
    let other: Vec<_> =
        other.map(|(kafka, ours)| format!("Kafka: {kafka}\nTidemark: {ours}")).collect();
    ensure!(recorded == said, "{}", other.join("\n\n"));
    Ok(())
}
