//! End-to-end tests of `tidemark up`: one command starts a cluster, a node dies, and nothing is
//! left behind.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::TcpStream,
    path::Path,
};

use anyhow::{Context as _, Result};
use serde_json::Value;
use tidemark_protocol::frame::Preface;
use tidemark_tests::{
    http, signals,
    up::{TIMEOUT, Up},
};

#[test]
fn one_node_starts_and_its_data_is_removed_on_exit() -> Result<()> {
    let up = Up::start(&[])?;
    let dir = up.report["data_dir"].as_str().context("a directory")?.to_owned();
    assert!(Path::new(&dir).join("node-1").exists());
    let cli = up.cli();
    cli.done(&["topic", "create", "orders"]);
    cli.pipe(&["produce", "orders", "--quiet"], b"a\nb\n").exits(0);
    assert_eq!(cli.done(&["consume", "orders", "-e"]).text(), "a\nb\n");
    assert_eq!(cli.done(&["broker", "list", "-o", "name"]).text(), "1\n");
    assert_eq!(up.interrupt()?.code(), Some(0));
    assert!(!Path::new(&dir).exists(), "{dir} is left behind");
    Ok(())
}

#[test]
fn a_named_directory_is_kept_and_restarts_the_same_cluster() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("cluster");
    let data = data.to_str().context("UTF-8")?;
    let up = Up::start(&["--dir", data])?;
    let cli = up.cli();
    cli.done(&["topic", "create", "orders"]);
    cli.pipe(&["produce", "orders", "--quiet"], b"a\n").exits(0);
    assert_eq!(up.interrupt()?.code(), Some(0));
    let up = Up::start(&["--dir", data])?;
    assert_eq!(up.cli().done(&["consume", "orders", "-e"]).text(), "a\n");
    Ok(())
}

#[test]
fn killing_up_stops_its_node() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let up = Up::start(&["--dir", dir.path().to_str().context("UTF-8")?])?;
    let mut connection = TcpStream::connect(up.node(0, "address"))?;
    connection.write_all(&Preface::OURS.encode())?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    signals::send("KILL", up.pid().parse()?)?;
    // The node closes an idle connection only when it stops. That is a reset if it had not yet read
    // all of the data.
    match connection.read_to_end(&mut Vec::new()) {
        Err(error) if error.kind() != ErrorKind::ConnectionReset => {
            Err(error).context("the node outlived `tidemark up`")
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

#[test]
fn three_nodes_keep_working_when_one_dies() -> Result<()> {
    let up = Up::start(&["--nodes", "3"])?;
    let cli = up.cli();
    cli.done(&["topic", "create", "orders", "--partitions", "3", "--replication-factor", "3"]);
    cli.pipe(&["produce", "orders", "--quiet"], b"a\nb\n").exits(0);
    for at in 0..3 {
        let page = http::get(up.node(at, "http_address").parse()?, "/console/api/cluster")?;
        let page: Value = serde_json::from_str(&page.body)?;
        assert_eq!(page["broker_id"], at + 1, "each console knows whose it is");
    }
    signals::send("KILL", up.node(0, "pid").parse()?)?;
    up.says("node 1")?;
    cli.pipe(&["produce", "orders", "--quiet"], b"c\n").exits(0);
    let read = cli.done(&["consume", "orders", "-e"]);
    let mut read: Vec<&str> = read.text().lines().collect();
    read.sort_unstable();
    assert_eq!(read, ["a", "b", "c"]);
    let health = cli.run(&["cluster", "health", "-o", "json"]);
    health.exits(6);
    assert!(health.json()["problems"].to_string().contains("broker 1"), "{:?}", health.json());
    assert_eq!(up.interrupt()?.code(), Some(0));
    Ok(())
}
