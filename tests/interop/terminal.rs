//! The command line on a terminal, which `script` provides.

use std::{
    io::Write as _,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result};
use tidemark_client::{Client, ClientConfig, TransactionalConfig};
use tidemark_tests::{cli::Cli, isolation::isolated, process::BrokerConfig};

fn with_a_terminal(cli: &Cli, arguments: &[&str]) -> Result<Command> {
    let quoted = |word: &&str| format!("'{}'", word.replace('\'', r"'\''"));
    let words: Vec<_> = arguments.iter().map(quoted).collect();
    let command = cli.command(&[]);
    let program = command.get_args().last().context("the program")?.to_string_lossy().into_owned();
    let mut script = isolated("script");
    script.args(["--quiet", "--return", "--command", &format!("{program} {}", words.join(" "))]);
    script
        .arg("/dev/null")
        .envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    Ok(script)
}

/// What a command prints when standard output is a terminal.
fn on_a_terminal(cli: &Cli, arguments: &[&str]) -> Result<Vec<u8>> {
    let output = with_a_terminal(cli, arguments)?.stdin(Stdio::null()).output()?;
    anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    Ok(output.stdout)
}

#[test]
fn a_question_names_the_cluster_and_only_yes_confirms() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let cli = &Cli::new(&broker);
    cli.done(&["topic", "create", "t"]);
    cli.done(&["produce", "t", "--value", "v"]);
    for (line, answer, exit) in [
        ("mirror start east --adopt", "n", 4),
        ("topic alter t --set retention_ms=1s", "", 4),
        ("topic alter t --set retention_ms=1s", "y", 0),
    ] {
        let mut script = with_a_terminal(cli, &line.split(' ').collect::<Vec<_>>())?;
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut keyboard = child.stdin.take().context("it is piped")?;
        writeln!(keyboard, "{answer}")?;
        let output = child.wait_with_output()?;
        let screen = String::from_utf8_lossy(&output.stdout);
        assert!(screen.contains(&broker.address()) && screen.contains("[y/N]"), "{screen}");
        assert_eq!(output.status.code(), Some(exit), "{screen}");
    }
    Ok(())
}

#[test]
fn text_of_users_stays_text_on_a_terminal_and_in_a_spreadsheet() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let cli = &Cli::new(&broker);
    let (clear, formula) = ("\x1b[2J", "=1+1");
    cli.run(&["topic", "create", clear]).exits(2).says(&["letters, digits"]);
    cli.done(&["topic", "create", "t", "--set", "max_batch_bytes=4MiB"]);
    let header = format!("{clear}={clear}");
    cli.done(&["produce", "t", "--key", clear, "--value", clear, "-H", &header]);
    cli.done(&["produce", "t", "--key", formula, "--value", formula]);
    for group in [clear, formula] {
        cli.done(&["consume", "t", "--group", group, "-e"]);
    }
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = Client::connect(ClientConfig::new(broker.address())).await?;
        client.transactional_producer(TransactionalConfig::new(clear)).await?;
        anyhow::Ok(())
    })?;
    let commands = [
        &["consume", "t", "-e"][..],
        &["consume", "t", "-e", "-f", "%k %v %h\\n"],
        &["consume", "t", "-e", "-o", "json"],
        &["consume", "t", "-e", "-o", "csv"],
        &["group", "list"],
        &["group", "list", "-o", "csv"],
        &["group", "list", "-o", "yaml"],
        &["group", "describe", clear],
        &["group", "lag", clear, "-o", "json"],
        &["txn", "list"],
        &["txn", "list", "-o", "name"],
        &["txn", "describe", clear],
    ];
    for command in commands {
        let printed = on_a_terminal(cli, command)?;
        let printed = String::from_utf8_lossy(&printed);
        assert!(printed.contains("[2J") && !printed.contains(clear), "{command:?}: {printed:?}");
    }
    let csv = cli.done(&["consume", "t", "-e", "-o", "csv"]);
    assert!(csv.text().ends_with("\n'=1+1,'=1+1\n"), "{}", csv.text());
    assert!(cli.done(&["group", "list", "-o", "csv"]).text().contains("\n'=1+1,"));
    // Very long keys and values are printed in full.
    let long = "x".repeat(1_000_000);
    cli.pipe(&["produce", "t", "-K", ":"], format!("{long}:{long}").as_bytes()).exits(0);
    let printed = on_a_terminal(cli, &["consume", "t", "--last", "1", "-f", "%k%v"])?;
    assert_eq!(printed.len(), 2_000_000);
    Ok(())
}
