//! The console, in a real browser.

use std::{env, fs, path::Path};

use anyhow::{Context, Result};
use serde_json::Value;
use tidemark_broker::clock::Clock;
use tidemark_client::{
    Client, ClientConfig, NewTopic, OffsetSpec, ProducerConfig, ProducerRecord,
    TransactionalConfig, protocol::TopicPartition,
};
use tidemark_tests::{
    cli::Cli,
    http,
    process::{Broker, BrokerConfig, program},
    repository,
    tools::{check_script, python, require_chromium},
};

/// Names and values that a web page, a spreadsheet or a terminal could interpret as commands.
const MISLEADING: [&str; 3] = ["<script>document.title='gone'</script>", "=1+1", "\x1b[2J"];

/// Writes typical records, and some that try to inject markup or commands into whatever displays
/// them.
async fn fill(address: &str) -> Result<()> {
    let client = Client::connect(ClientConfig::new(address)).await?;
    client.admin().create_topic(NewTopic::new("orders").partitions(2)).await?;
    client.admin().create_topic(NewTopic::new("payments")).await?;
    let large = NewTopic::new("misleading").setting("max_batch_bytes", "4MiB");
    client.admin().create_topic(large).await?;
    let producer = client.producer(ProducerConfig::default());
    let mut at_ms = Clock::start().wall_ms() - 100_000;
    let mut send = async |key: &str, value: &[u8]| {
        at_ms += 1;
        let record = ProducerRecord::to("orders").key(key.to_owned()).value(value.to_vec());
        anyhow::Ok(producer.send(record.timestamp_ms(at_ms).header("trace", "7f")).await?.await?)
    };
    for n in 0..200 {
        let order =
            format!(r#"{{"order":{n},"items":[{{"name":"tea","price":3.5}}],"paid":true}}"#);
        send(&format!("customer-{}", n % 7), order.as_bytes()).await?;
    }
    send("=1+1", b"<script>document.title='gone'</script> a needle").await?;
    send("\x1b[2J", &[0, 159, 146, 150]).await?;
    send("large", &vec![b'x'; 900_000]).await?;
    send("customer-1", b"last of all").await?;
    let binary = "\0\0\0\0\x07a\\b\u{85}\u{e000}é";
    producer.send(ProducerRecord::to("payments").value(binary)).await?.await?;
    for text in MISLEADING {
        let record = ProducerRecord::to("misleading").key(text).value(text);
        producer.send(record.header(text, text)).await?.await?;
    }
    let long = "x".repeat(1_000_000);
    let record = ProducerRecord::to("misleading").key(long.clone()).value(long.clone());
    producer.send(record.header(long.clone(), "long")).await?.await?;
    // A form would change these keys, values and headers.
    client.admin().create_topic(NewTopic::new("resent")).await?;
    for (key, value) in [("", "one\r\ntwo"), ("a\nb", "\nthree"), ("c", "four")] {
        let record = ProducerRecord::to("resent").key(key).value(value).header("a:b", " c ");
        producer.send(record).await?.await?;
    }
    client.admin().create_topic(NewTopic::new("burst").partitions(2)).await?;
    let videos = NewTopic::new("videos").partitions(2).setting("max_batch_bytes", "4MiB");
    client.admin().create_topic(videos).await?;
    for (partition, bytes) in [(0, 5_000), (1, 1_100_000)] {
        let record = ProducerRecord::to("videos").partition(partition).value(vec![0xff; bytes]);
        producer.send(record).await?.await?;
    }
    producer.close().await?;
    let topic = client.admin().metadata(Some(vec!["orders".to_owned()])).await?.topics.remove(0);
    let ends = [0, 1].map(|partition| ("orders", partition, OffsetSpec::Latest));
    let ends = client.admin().list_offsets(&ends).await?.into_iter().zip(0..);
    let offsets = ends.map(|(end, partition)| {
        let id = TopicPartition { topic_id: topic.id, partition };
        anyhow::Ok((id, end?.offset))
    });
    let offsets: Vec<_> = offsets.collect::<Result<_>>()?;
    for group in MISLEADING.iter().chain(&["billing"]) {
        client.admin().seek_group(group, "a test", offsets.clone(), false).await?;
    }
    Ok(())
}

/// Creates the share group `mailer`, with two dead letters.
fn fail_jobs(cli: &Cli) {
    cli.done(&["topic", "create", "jobs", "--partitions", "1"]);
    cli.done(&["group", "alter", "mailer", "--dead-letters", "dead"]);
    cli.pipe(&["produce", "jobs"], b"one\ntwo\n").exits(0);
    cli.done(&["consume", "jobs", "--queue", "mailer", "-n", "2", "--exec", "exit 65"]);
    cli.done(&["consume", "dead", "-n", "2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_consoles_pages_work_in_a_browser() -> Result<()> {
    require_chromium()?;
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.flag("console", "write").start()?;
    fill(&broker.address()).await?;
    fail_jobs(&Cli::new(&broker));
    let mut script = python("console.py", &["playwright==1.66.1"])?;
    script.env("HTTP", broker.http_address().to_string());
    let output = tokio::task::spawn_blocking(move || script.output()).await?.context("python3")?;
    println!("{}", String::from_utf8_lossy(&output.stdout));
    check_script(&output)
}

#[test]
fn schemas_access_and_the_audit_log_are_shown_under_the_users_acls() -> Result<()> {
    require_chromium()?;
    let scripts = repository::root().join("tests/python");
    let packages = fs::read_to_string(scripts.join("gateway/requirements.txt"))?;
    let mut script = python("console_admin.py", &packages.lines().collect::<Vec<_>>())?;
    let installed = script.get_envs().find_map(|(_, path)| path).context("the packages' path")?;
    let path =
        env::join_paths([installed.into(), scripts.join("bucket"), scripts.join("gateway")])?;
    script.env("PYTHONPATH", path).arg(program("tidemarkd").parent().context("in a folder")?);
    check_script(&script.output()?)
}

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
    for letter in [b'a', b'b'] {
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
