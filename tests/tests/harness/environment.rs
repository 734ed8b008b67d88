//! Tests ignore the `TIDEMARK_*` variables and the profiles of the calling shell.

use std::{env, fs, process::Command};

use anyhow::{Result, ensure};
use tidemark_tests::{cli::Cli, port::Port, process::BrokerConfig};

#[test]
fn a_broker_and_the_command_line_start_with_default_settings() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(&dir.path().join("data"))?.start()?;
    let cli = Cli::new(&broker);
    let info = cli.done(&["cluster", "info", "-o", "json"]).json();
    ensure!(info["brokers"][0]["id"] == 1, "{info}");
    let profiles = cli.done(&["profile", "list", "-o", "json"]).json();
    ensure!(profiles["profiles"] == serde_json::json!([]), "{profiles}");
    Ok(())
}

#[test]
fn tests_ignore_a_shell_that_is_set_up_for_another_cluster() -> Result<()> {
    let (dir, unused) = (tempfile::tempdir()?, Port::reserve()?);
    fs::create_dir(dir.path().join("tidemark"))?;
    fs::write(dir.path().join("tidemark/profiles.toml"), "not a list of profiles")?;
    let mut test = Command::new(env::current_exe()?);
    test.args([
        "--exact",
        "harness::environment::a_broker_and_the_command_line_start_with_default_settings",
    ]);
    test.env("XDG_CONFIG_HOME", dir.path());
    test.env("TIDEMARK_BROKERS", unused.address.to_string()).env("TIDEMARK_NODE_ID", "7");
    test.env("TIDEMARK_LOGIN", dir.path().join("missing.toml"));
    let output = test.output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success() && printed.contains("1 passed"), "{printed}");
    Ok(())
}

/// Brokers report a nearly full disk, so every test that expects a healthy cluster fails on one.
#[test]
fn the_disk_of_the_temporary_directory_is_not_nearly_full() -> Result<()> {
    let dir = env::temp_dir();
    let disk = rustix::fs::statvfs(&dir)?;
    ensure!(
        disk.f_bavail > disk.f_blocks / 20,
        "less than 5% of the disk of {} is free; make room, or set TMPDIR",
        dir.display()
    );
    Ok(())
}
