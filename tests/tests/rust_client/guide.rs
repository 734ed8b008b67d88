//! The programs of `docs/guides/rust.md`, over TLS and SCRAM.

use std::{path::Path, process::Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tidemark_client::{BoxError, Json, NewTopic};
use tidemark_tests::repository;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    process::{Child, Command},
};

use super::{Outcome, committed, nodes, until};

#[test]
fn the_guide_shows_the_programs_that_are_tested() {
    let guide = repository::read("docs/guides/rust.md");
    let worker = repository::read("client/examples/worker.rs");
    assert!(guide.contains(&format!("```rust\n{worker}```")), "the worker differs");
    for name in ["service", "transform"] {
        assert!(guide.contains(&format!("client/examples/{name}.rs)")), "{name} is not linked");
    }
    let (_, test) = guide.split_once("#[tokio::test]").unwrap();
    let test = test.split_once("```").unwrap().0.replace("Cluster::start(3)", "nodes(3).start()");
    assert!(include_str!("guide.rs").contains(&test));
}

#[tokio::test]
async fn an_order_survives_its_leader() -> Result<(), BoxError> {
    let mut cluster = nodes(3).start().await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("orders")).await?;
    let orders = client.topic::<Json<u32>>("orders");
    let killed = cluster.kill_leader("orders", 0).await?;
    orders.send("alice", &7).await?;
    cluster.restart(killed).await?;
    assert_eq!(cluster.cli(["consume", "orders", "-e"]).await?, "7\n");
    Ok(())
}

fn start(program: &str, login: &Path) -> Outcome<Child> {
    let mut command = Command::new(program);
    command.env_clear().env("TIDEMARK_LOGIN", login).env("LISTEN", "127.0.0.1:0");
    Ok(command.env("RUST_LOG", "info").stdout(Stdio::piped()).kill_on_drop(true).spawn()?)
}

/// What follows these words in the first line of the program's log that has them.
async fn logged(child: &mut Child, words: &str) -> Outcome<String> {
    let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    loop {
        let line = lines.next_line().await?.ok_or("the program has ended")?;
        if let Some((_, rest)) = line.split_once(words) {
            return Ok(rest.to_owned());
        }
    }
}

/// Returns the status code.
async fn http(address: &str, request: &str, body: &str) -> Outcome<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    let headers = format!("content-type: application/json\r\ncontent-length: {}", body.len());
    stream.write_all(format!("{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()).await?;
    stream.read_to_string(&mut response).await?;
    Ok(response.split(' ').nth(1).unwrap_or_default().to_owned())
}

#[tokio::test]
async fn an_order_is_billed_and_invoiced_and_all_programs_stop_gracefully() -> Outcome {
    let (cluster, dir) = (nodes(1).secure().start().await?, tempfile::tempdir()?);
    cluster.cli(["topic", "create", "orders", "invoices"]).await?;
    let create = "user create shop --produce orders --produce invoices --consume orders --save";
    cluster.cli(create.split(' ').chain(dir.path().to_str())).await?;
    let login = dir.path().join("tidemark.toml");
    let mut service = start(env!("CARGO_BIN_EXE_guide_service"), &login)?;
    let mut worker = start(env!("CARGO_BIN_EXE_guide_worker"), &login)?;
    let transform = start(env!("CARGO_BIN_EXE_guide_transform"), &login)?;

    let address = logged(&mut service, "listening on ").await?;
    until("readiness", async || http(&address, "GET /ready", "").await.unwrap() == "200").await;
    assert_eq!(http(&address, "POST /orders", r#"{"customer":"alice","cents":500}"#).await?, "201");
    assert_eq!(logged(&mut worker, "billing alice").await?, " for 500 cents");
    let invoice = cluster.cli(["consume", "invoices", "-n", "1"]).await?;
    assert_eq!(invoice, "{\"cents_with_tax\":600}\n");
    for mut child in [service, worker, transform] {
        kill_process(Pid::from_raw(child.id().unwrap().try_into()?).unwrap(), Signal::TERM)?;
        assert!(child.wait().await?.success());
    }
    for group in ["shop-billing", "shop-invoicing"] {
        assert_eq!(committed(&cluster, group).await, [Some(1)], "{group}");
    }
    Ok(())
}
