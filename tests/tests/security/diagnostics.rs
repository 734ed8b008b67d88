//! What the log and the command line tell an operator who has made a common mistake.

use std::{
    io::Write as _,
    net::TcpStream,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use tidemark_tests::{
    cli::Cli,
    process::{Broker, BrokerConfig, Log},
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until the broker has logged these words `times` times.
fn await_log(broker: &Broker, words: &str, times: usize) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while broker.log().matches(words).count() < times {
        ensure!(Instant::now() < deadline, "no {words:?} in the log:\n{}", broker.log());
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

fn alone(dir: &Path) -> Result<Broker> {
    BrokerConfig::new(&dir.join("data"))?.start()
}

#[test]
fn yes_is_accepted_by_commands_that_ask_no_question() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = alone(dir.path())?;
    let cli = Cli::new(&broker);
    cli.done(&["topic", "create", "orders", "--yes"]);
    cli.done(&["topic", "list", "-y"]);
    cli.run(&["topic", "delete", "orders"]).says(&["not confirmed"]);
    cli.done(&["--yes", "topic", "delete", "orders"]);
    ensure!(!cli.done(&["topic", "list"]).text().contains("orders"));
    Ok(())
}

#[test]
fn a_node_with_a_duplicate_id_says_why_it_waits() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let first = BrokerConfig::new(&dir.path().join("first"))?;
    let controllers = format!("1@{}", first.listen);
    let _controller = first.flag("controllers", &controllers).start()?;
    let second = |name: &str| -> Result<BrokerConfig> {
        let config = BrokerConfig::new(&dir.path().join(name))?.flag("controllers", &controllers);
        Ok(config.flag("roles", "broker").flag("node-id", "2"))
    };
    let original = second("original")?.start()?;
    let duplicate = second("duplicate")?.spawn(Log::default())?;
    let explanation = format!("broker 2 is alive at {}", original.address());
    await_log(&duplicate, &explanation, 1)?;
    let ready = tidemark_tests::http::get(duplicate.http_address(), "/health/ready")?.body;
    ensure!(ready.contains(&explanation), "{ready}");
    Ok(())
}

#[test]
fn a_proxy_protocol_header_is_named() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = alone(dir.path())?;
    let version_1 = b"PROXY TCP4 127.0.0.1 127.0.0.1 40000 9092\r\n";
    let version_2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x7f\0\0\x01\x7f\0\0\x01\x9c\x40\x23\x84";
    for (sent, header) in (1..).zip([&version_1[..], version_2]) {
        let mut connection = TcpStream::connect(broker.address())?;
        connection.write_all(header)?;
        await_log(&broker, "PROXY protocol header", sent)?;
    }
    Ok(())
}

#[test]
fn the_log_has_plain_values() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = alone(dir.path())?;
    Cli::new(&broker).done(&["quota", "set", "--client-id", "reports", "--consume", "10MiB"]);
    await_log(&broker, "access changed", 1)?;
    let log = broker.log();
    for debug_format in ["Some(", "None", " { "] {
        ensure!(!log.contains(debug_format), "{debug_format:?} is in the log:\n{log}");
    }
    Ok(())
}
