//! An unclean election that the metadata does not record never costs the backup its records.
//!
//! Release 0.5.0 wrote the fixture at feature level 3, which records no such
//! elections. Node 1 is the controller. Broker 3 copied orders 1 to 20 to the bucket, and was lost.
//! Broker 2, which has only orders 1 to 10, won an unclean election while the bucket was unreachable.
//! Both nodes were killed before broker 2 could compare its log with the backup.

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    process::BrokerConfig,
    rigs::{
        bucket::{await_problem, done, sync},
        released::{lines, read, unpack},
    },
    wait::eventually,
};

#[test]
fn an_unclean_election_just_before_the_upgrade_stops_the_backup_and_removes_nothing() -> Result<()>
{
    let dir = tempfile::tempdir()?;
    let broker = unpack("unrecorded-election", dir.path())?;
    let url = format!("file://{}", dir.path().join("bucket").display());
    let controller = BrokerConfig::new(&dir.path().join("controller"))?;
    let controllers = format!("1@{}", controller.listen);
    let start = |config: BrokerConfig, id: &str, roles: &str| {
        let config = config.flag("node-id", id).flag("roles", roles);
        let config = config.flag("controllers", &controllers);
        config.flag("bucket-url", &url).flag("bucket-lag", "200ms").start()
    };
    let controller = start(controller, "1", "controller")?;
    let broker = start(broker, "2", "broker")?;

    let cli = Cli::new(&broker);
    let backup = || read(&cli, &["orders", "--from", &url]);
    await_problem(&cli, "no unclean election explains that")?;
    assert_eq!(read(&cli, &["orders"]), lines("order ", 1..=10));
    assert_eq!(backup(), lines("order ", 1..=20));

    // The manual's cure accepts the loss.
    done(&cli, "topic alter orders --set copy_to_bucket=false");
    sync(&cli);
    done(&cli, "topic alter orders --unset copy_to_bucket");
    eventually("a new backup", || Ok(cli.run(&["bucket", "status", "--sync"]).is_done()))?;
    assert_eq!(backup(), lines("order ", 1..=10));
    broker.stop()?;
    controller.stop()
}
