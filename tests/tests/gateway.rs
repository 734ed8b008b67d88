//! Schemas in the console, and the metrics and the switch of the HTTP API.

use anyhow::Result;
use serde_json::Value;
use tidemark_tests::{cli::Cli, http, process::BrokerConfig};

#[test]
fn the_console_decodes_and_searches_by_schema() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let cli = Cli::new(&broker);
    cli.done(&["topic", "create", "counts", "--partitions", "1"]);
    cli.pipe(&["schema", "register", "counts-value", "-", "--type", "avro"], br#""long""#).exits(0);
    cli.pipe(&["produce", "counts", "--schema", "latest"], b"1\n9007199254740993\n3\n").exits(0);
    let found =
        http::get(broker.http_address(), "/console/api/records?topic=counts&search=740993")?;
    let records = &serde_json::from_str::<Value>(&found.body)?["records"];
    assert_eq!(records.as_array().map(Vec::len), Some(1), "{}", found.body);
    assert!(found.body.contains("9007199254740993"), "{}", found.body);
    Ok(())
}

#[test]
fn requests_are_counted_and_the_api_can_be_turned_off() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(dir.path())?;
    let broker = config.start()?;
    assert_eq!(http::get(config.listen, "/subjects/none/versions")?.status, 404);
    let series = r#"tidemark_api_requests_total{api="registry",outcome="refused"}"#;
    assert_eq!(broker.metric(series)?, Some(1.0));
    let _broker = broker.kill()?.flag("api", "false").start()?;
    assert!(!http::get(config.listen, "/subjects").is_ok_and(|it| it.status == 200));
    Ok(())
}
