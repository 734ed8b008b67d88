//! A data directory on a read-only mount.

use std::process::Command;

use anyhow::{Result, ensure};
use tidemark_tests::{
    cli::Cli,
    process::BrokerConfig,
    rigs::released::{lines, read, unpack},
};

#[test]
fn a_read_only_data_directory_is_refused() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(dir.path())?.mount("ro");
    let refused = config.start_refused()?;
    let message = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(1), "{message}");
    assert!(message.contains("Read-only file system"), "{message}");
    Ok(())
}

#[test]
fn records_that_only_the_journal_holds_are_exported_from_a_read_only_mount() -> Result<()> {
    let dir = tempfile::tempdir()?;
    unpack("journal", dir.path())?;
    let [data, file] = ["data", "orders"].map(|name| dir.path().join(name).display().to_string());
    let target = BrokerConfig::new(&dir.path().join("target"))?.start()?;
    let cli = Cli::new(&target);
    let export = cli.command(&["topic", "export", "orders", &file, "--data-dir", &data]);
    let status = Command::new("unshare")
        .args(["--map-root-user", "--mount", "sh", "-c"])
        .args([r#"mount --bind -o ro "$0" "$0" && exec "$@""#, &data])
        .arg(export.get_program())
        .args(export.get_args())
        .output()?;
    ensure!(status.status.success(), "{status:?}");
    cli.done(&["topic", "import", &file]);
    ensure!(read(&cli, &["orders", "-p", "1"]) == lines("order ", 1..=5));
    Ok(())
}
