//! Kafka's clients log in with passwords, and get their rights and quotas.

use std::net::Ipv6Addr;

use anyhow::{Context, Result, ensure};
use tidemark_client::{Client, ClientConfig, ProducerRecord, Security};
use tidemark_tests::{
    rigs::{
        scripts::PRESENT,
        shop::{PASSWORD, administrator, keeps_secrets, with_user, with_user_at},
    },
    tools::{check_script, debian_program, java, python},
    wait::await_log,
};
use tokio::task::block_in_place;

use crate::kafka::clients::FORMER;

/// This client repeats its SCRAM nonce, and skips checks that newer ones make.
const DOUBLES_ITS_NONCE: &[&str] = &["confluent-kafka==2.6.0"];
/// This client uses version 0 of `SaslHandshake`, and sends its SASL messages without request
/// headers.
const LOGS_IN_BARE: &[&str] = &["kafka-python==2.0.6"];

/// Each client gets its own broker, because each failed login from an address is delayed more.
async fn log_in(packages: &[&str], client: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = with_user(&dir).await?;
    block_in_place(|| {
        let mut script = python("kafka/login.py", packages)?;
        let output = script.args([&broker.address(), &authority(&dir), client]).output()?;
        check_script(&output).with_context(|| format!("broker log:\n{}", broker.log()))?;
        await_log(&broker, "(`tidemark user password` sets a new one)")?;
        keeps_secrets(&broker, &administrator(&broker, &dir))
    })
}

fn authority(dir: &tempfile::TempDir) -> String {
    dir.path().join("secure/cluster.pem").display().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn librdkafka_logs_in() -> Result<()> {
    log_in(PRESENT, "librdkafka").await
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_python_logs_in() -> Result<()> {
    log_in(PRESENT, "kafka-python").await
}

#[tokio::test(flavor = "multi_thread")]
async fn aiokafka_logs_in() -> Result<()> {
    log_in(PRESENT, "aiokafka").await
}

#[tokio::test(flavor = "multi_thread")]
async fn former_librdkafka_logs_in() -> Result<()> {
    log_in(FORMER, "librdkafka").await
}

#[tokio::test(flavor = "multi_thread")]
async fn former_kafka_python_logs_in() -> Result<()> {
    log_in(FORMER, "kafka-python").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_doubles_its_nonce_logs_in() -> Result<()> {
    log_in(DOUBLES_ITS_NONCE, "librdkafka").await
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_log_in_at_an_address_of_ipv6() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = with_user_at(&dir, Ipv6Addr::LOCALHOST.into()).await?;
    let present = ["librdkafka", "kafka-python", "aiokafka"];
    for (packages, clients) in [(PRESENT, &present[..]), (LOGS_IN_BARE, &["kafka-python"])] {
        let mut script = python("kafka/reached.py", packages)?;
        script.args([broker.address(), authority(&dir)]).args(clients);
        check_script(&script.output()?).with_context(|| broker.log())?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn greedy_clients_get_their_quota_and_stay_in_their_groups() -> Result<()> {
    const RATE: &str = "50000";
    let dir = tempfile::tempdir()?;
    let broker = with_user(&dir).await?;
    let security = Security::administrator(&dir.path().join("secure"))?;
    let root = Client::connect_with(ClientConfig::new(broker.address()), security).await?;
    // The records are sent in separate batches, because a consumer gets whole batches.
    for _ in 0..100 {
        root.send(ProducerRecord::to("logins").value(vec![0; 10_000])).await?;
    }
    let quota = ["quota", "set", "--client-id", "*", "--produce", RATE, "--consume", RATE];
    administrator(&broker, &dir).done(&quota);
    let mut script = python("kafka/quotas.py", PRESENT)?;
    check_script(&script.args([&broker.address(), &authority(&dir), RATE]).output()?)?;
    let removed =
        |why| broker.metric(&format!("tidemark_group_removals_total{{reason=\"{why}\"}}"));
    assert_eq!([removed("left")?, removed("session_timed_out")?], [Some(3.0), Some(0.0)]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn librdkafka_loses_nothing_while_its_password_and_rights_change() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = with_user(&dir).await?;
    let mut script = python("kafka/changes.py", PRESENT)?;
    check_script(&script.args([broker.address(), authority(&dir)]).output()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn users_made_by_java_log_in() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = with_user(&dir).await?;
    block_in_place(|| {
        let output = java("logins,refused")?.arg(broker.address()).output()?;
        check_script(&output).with_context(|| format!("broker log:\n{}", broker.log()))?;
        keeps_secrets(&broker, &administrator(&broker, &dir))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn kcat_logs_in() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = with_user(&dir).await?;
    block_in_place(|| {
        let kcat = debian_program(&["kcat", "librdkafka1", "libyajl2"], "kcat")?;
        let list = |mechanism: &str, password: &str| {
            let login = [
                "security.protocol=sasl_ssl".to_owned(),
                format!("ssl.ca.location={}", authority(&dir)),
                format!("sasl.mechanism={mechanism}"),
                "sasl.username=shop".to_owned(),
                format!("sasl.password={password}"),
            ];
            let login = login.iter().flat_map(|setting| ["-X", setting]);
            kcat.command().args(["-b", &broker.address(), "-L"]).args(login).output()
        };
        for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
            let listed = list(mechanism, PASSWORD)?;
            ensure!(listed.status.success(), "{mechanism}: {listed:?}");
            let refused = String::from_utf8(list(mechanism, "wrong")?.stderr)?;
            ensure!(refused.contains("the password is wrong"), "{mechanism}: {refused}");
        }
        Ok(())
    })
}
