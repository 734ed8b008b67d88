//! The web console in a real browser.

use std::{env, fs};

use anyhow::{Context, Result};
use tidemark_client::{
    Client, ClientConfig, NewTopic, OffsetSpec, ProducerConfig, ProducerRecord,
    protocol::TopicPartition,
};
use tidemark_runtime::clock::Clock;
use tidemark_tests::{
    cli::Cli,
    process::{BrokerConfig, program},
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
    run_with_own_nodes("console_admin.py")
}

#[test]
fn topics_are_administered_in_a_browser_and_by_no_other_site() -> Result<()> {
    run_with_own_nodes("console_topics.py")
}

#[test]
fn what_is_shown_is_complete_and_current_and_actions_happen_once() -> Result<()> {
    run_with_own_nodes("console_faults.py")
}

#[test]
fn a_browser_logs_in_by_password_or_certificate_and_through_a_proxy() -> Result<()> {
    run_with_own_nodes("console_logins.py")
}

/// Runs a script that starts the nodes that it needs.
fn run_with_own_nodes(script: &str) -> Result<()> {
    require_chromium()?;
    let scripts = repository::root().join("tests/python");
    let packages = fs::read_to_string(scripts.join("gateway/requirements.txt"))?;
    let mut script = python(script, &packages.lines().collect::<Vec<_>>())?;
    let installed = script.get_envs().find_map(|(_, path)| path).context("the packages' path")?;
    let path =
        env::join_paths([installed.into(), scripts.join("bucket"), scripts.join("gateway")])?;
    script.env("PYTHONPATH", path).arg(program("tidemarkd").parent().context("in a folder")?);
    check_script(&script.output()?)
}
