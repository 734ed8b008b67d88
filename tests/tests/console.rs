//! The API of the web console. The tests of its pages are in `tests/interop/`.

use std::path::Path;

use anyhow::Result;
use serde_json::Value;
use tidemark_client::{Client, ClientConfig, ProducerRecord, TransactionalConfig};
use tidemark_tests::{
    cli::Cli,
    http,
    process::{Broker, BrokerConfig},
};

#[test]
fn an_overview_without_a_login_hides_users_and_the_audit_log() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.flag("console", "overview").start()?;
    let get = |path: &str| http::get(broker.http_address(), &format!("/console/api/{path}"));
    assert_eq!(get("subjects")?.status, 200);
    for path in ["access/users", "access/acls", "access/quotas", "access/topic?topic=a", "audit"] {
        let response = get(path)?;
        assert!(response.status == 403 && response.body.contains("--console read"), "{path}");
    }
    Ok(())
}

/// Starts a broker with two records of 40 kB in `orders`, each in its own batch.
fn with_two_records(dir: &Path) -> Result<(Broker, Cli)> {
    let broker = BrokerConfig::new(dir)?.start()?;
    let cli = Cli::new(&broker);
    cli.done(&["topic", "create", "orders", "--partitions", "1"]);
    for letter in *b"ab" {
        cli.pipe(&["produce", "orders", "--compression", "none"], &vec![letter; 40_000]).exits(0);
    }
    Ok((broker, cli))
}

#[test]
fn a_record_list_is_complete_when_the_broker_throttles() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (broker, cli) = with_two_records(dir.path())?;
    // With this quota, the first record causes three seconds of throttling.
    cli.done(&["quota", "set", "--user", "*", "--consume", "10000"]);
    let response = http::get(broker.http_address(), "/console/api/records?topic=orders")?;
    let list: Value = serde_json::from_str(&response.body)?;
    assert_eq!(list["records"].as_array().map(Vec::len), Some(2), "{}", response.status);
    Ok(())
}

#[test]
fn an_offset_behind_the_end_is_refused_without_a_read() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (broker, _cli) = with_two_records(dir.path())?;
    for offset in [2, 3, u64::MAX] {
        let path = format!("/console/api/record?topic=orders&partition=0&offset={offset}");
        let response = http::get(broker.http_address(), &path)?;
        assert_eq!(response.status, 404, "{}", response.body);
    }
    let read = broker.metric(r#"tidemark_records_out_total{topic="orders",protocol="native"}"#)?;
    assert_eq!(read, Some(0.0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_ends_at_the_marker_of_a_transaction() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (broker, _cli) = with_two_records(dir.path())?;
    let client = Client::connect(ClientConfig::new(broker.address())).await?;
    let mut producer = client.transactional_producer(TransactionalConfig::new("one")).await?;
    for value in ["c", "d"] {
        // The second transaction waits for the marker of the first, which is at offset 3.
        producer.begin()?;
        producer.send(ProducerRecord::to("orders").value(value)).await?.await?;
        producer.commit().await?;
    }
    let path = "/console/api/records?topic=orders&partition=0&offset=3";
    let list: Value = serde_json::from_str(&http::get(broker.http_address(), path)?.body)?;
    assert_eq!(list["records"].as_array().map(Vec::len), Some(3), "{}", list["error"]);
    Ok(())
}
