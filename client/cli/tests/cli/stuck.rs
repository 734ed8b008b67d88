//! Tests of commands whose input, output or cluster blocks or behaves unusually.

use std::{process::Stdio, time::Duration};

use rustix::process::{Pid, Signal, kill_process};
use tidemark_client::{
    Client, ClientConfig, ErrorCode, NewTopic, ProducerConfig, ProducerRecord,
    protocol::message::Api,
};
use tidemark_fake::{FakeBroker, Fault};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    process::{Child, Command},
    time::timeout,
};

const WAIT_MAX: Duration = Duration::from_secs(30);
const INTERRUPTED: i32 = 130;

async fn with_topic() -> (FakeBroker, Client) {
    let broker = FakeBroker::start().await.unwrap();
    let client = Client::connect(ClientConfig::new(broker.address())).await.unwrap();
    client.admin().create_topic(NewTopic::new("t")).await.unwrap();
    (broker, client)
}

fn start(broker: &FakeBroker, words: &[&str]) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidemark"));
    // Without the variables and profiles of the calling shell.
    command.env_clear();
    command.args(words).args(["--brokers", &broker.address()]).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Presses Ctrl-C again and again, as a person does. Returns the exit code.
async fn interrupt(child: &mut Child) -> Option<i32> {
    let pid = Pid::from_raw(child.id().unwrap().cast_signed()).unwrap();
    let pressing = async {
        loop {
            kill_process(pid, Signal::INT).unwrap();
            if let Ok(status) = timeout(Duration::from_secs(2), child.wait()).await {
                return status.unwrap().code();
            }
        }
    };
    timeout(WAIT_MAX, pressing).await.expect("it ignores the signals")
}

#[tokio::test]
async fn a_consumer_whose_output_nobody_reads_ends_at_a_signal() {
    let (broker, client) = with_topic().await;
    let record = ProducerRecord::to("t").value(vec![b'x'; 500_000]);
    client.producer(ProducerConfig::default()).send(record).await.unwrap().await.unwrap();
    let mut child = start(&broker, &["consume", "t"]);
    child.stdout.as_mut().unwrap().read_u8().await.unwrap();
    assert_eq!(interrupt(&mut child).await, Some(INTERRUPTED));
}

#[tokio::test]
async fn a_producer_whose_buffer_is_full_ends_at_a_signal_and_says_what_it_has_stored() {
    let (broker, _client) = with_topic().await;
    let refusal = Fault::RefuseFirstPartition(ErrorCode::NotEnoughReplicas);
    (0..10_000).for_each(|_| broker.inject(Api::Produce, refusal.clone()));
    let mut child = start(&broker, &["produce", "t", "--timeout", "10m"]);
    let (mut input, line) = (child.stdin.take().unwrap(), "x".repeat(50_000) + "\n");
    let mut notes = BufReader::new(child.stderr.take().unwrap()).lines();
    tokio::select! {
        () = async { loop { input.write_all(line.as_bytes()).await.unwrap() } } => {}
        note = notes.next_line() => assert!(note.unwrap().unwrap().contains("retrying")),
    }
    assert_eq!(interrupt(&mut child).await, Some(INTERRUPTED));
    let mut rest = String::new();
    notes.into_inner().read_to_string(&mut rest).await.unwrap();
    assert!(rest.contains("0 records"), "{rest}");
}

#[tokio::test]
async fn nobody_is_told_to_skip_records_that_are_not_stored() {
    let (broker, _client) = with_topic().await;
    broker.inject(Api::Produce, Fault::RefuseFirstPartition(ErrorCode::InvalidBatch));
    let mut child = start(&broker, &["produce", "t", "-K", ":", "--linger", "10s"]);
    child.stdin.take().unwrap().write_all(b"a:1\nno key\n").await.unwrap();
    let notes = String::from_utf8(child.wait_with_output().await.unwrap().stderr).unwrap();
    assert!(notes.contains("injected") && !notes.contains("--skip"), "{notes}");
}

#[tokio::test]
async fn records_come_from_a_named_pipe() {
    let ((broker, _client), dir) = (with_topic().await, tempfile::tempdir().unwrap());
    let pipe = dir.path().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().await.unwrap().success());
    let mut child = start(&broker, &["produce", "t", pipe.to_str().unwrap()]);
    let mut writer = Command::new("sh");
    writer.args(["-c", "echo one > \"$0\""]).arg(&pipe).kill_on_drop(true);
    let (written, read) = timeout(WAIT_MAX, async { tokio::join!(writer.status(), child.wait()) })
        .await
        .expect("it waits for a second writer");
    assert!(written.unwrap().success() && read.unwrap().success());
    assert_eq!(broker.stored("t", 0).len(), 1);
}

#[tokio::test]
async fn the_questions_of_a_topic_list_wait_for_a_hung_broker_together() {
    let (broker, _client) = with_topic().await;
    for api in [Api::DescribeLogDirs, Api::ListOffsets, Api::ListOffsets] {
        broker.inject(api, Fault::Swallow);
    }
    let _child = start(&broker, &["topic", "list", "--timeout", "10m"]);
    let all_asked = async {
        while broker.requests(Api::DescribeLogDirs) < 1 || broker.requests(Api::ListOffsets) < 2 {
            tokio::task::yield_now().await;
        }
    };
    timeout(WAIT_MAX, all_asked).await.expect("each question waits for the one before");
}
