//! Clients authenticate with every SASL mechanism that they support, and report authentication and
//! authorization failures within seconds.

use std::{
    fmt::Debug,
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use tidemark_client::{
    AccessChanges, Client, ClientConfig, ConnectError, ConsumeError, ConsumerConfig, ErrorCode,
    GroupConfig, GroupError, NewTopic, Position, ProduceError, ProducerConfig, ProducerRecord,
    Security, TransactionError, TransactionalConfig,
    protocol::{
        messages::{Mechanism, Operation, Pattern, Permission, ResourceKind, Rule, Verifier},
        scram::{ITERATIONS_MIN, to_text},
    },
};
use tidemark_tests::{
    cli::Cli,
    http,
    isolation::isolated,
    process::{Broker, BrokerConfig, program},
    tools::{check_script, debian_program, java, python},
};
use tokio::task::block_in_place;

use crate::{
    kafka::clients::{FORMER, PRESENT},
    security::nodes::await_log,
};

/// This client repeats its SCRAM nonce, and skips checks that newer ones make.
const DOUBLES_ITS_NONCE: &[&str] = &["confluent-kafka==2.6.0"];
/// This client uses version 0 of `SaslHandshake`, and sends its SASL messages without request
/// headers.
const LOGS_IN_BARE: &[&str] = &["kafka-python==2.0.6"];
const PASSWORD: &str = "secret of the shop";

/// The time in which a client must report an error on a busy machine. A client that gets no error
/// waits longer.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a broker with the user `shop`, which may write and read the topic `logins` with groups
/// and transactional ids that begin with its name. It has no access to the topic `hidden`.
async fn with_user(dir: &tempfile::TempDir) -> Result<Broker> {
    with_user_at(dir, Ipv4Addr::LOCALHOST.into()).await
}

async fn with_user_at(dir: &tempfile::TempDir, host: IpAddr) -> Result<Broker> {
    let secure = dir.path().join("secure");
    let mut config = BrokerConfig::new(&dir.path().join("data"))?;
    config.listen.set_ip(host);
    let config = config.flag("security-dir", &secure.display().to_string());
    let broker = config.flag("log-level", "debug").start()?;
    let config = ClientConfig::new(broker.address());
    let admin = Client::connect_with(config, Security::administrator(&secure)?).await?.admin();
    for topic in ["logins", "hidden"] {
        admin.create_topic(NewTopic::new(topic)).await?;
    }
    let verifier = |mechanism| {
        let salt = b"salt of the shop".to_vec();
        ("shop".to_owned(), Verifier::of_password(mechanism, PASSWORD, salt, ITERATIONS_MIN))
    };
    let add_rules = vec![
        allow("shop", Operation::Write, (ResourceKind::Topic, "logins")),
        allow("shop", Operation::Read, (ResourceKind::Topic, "logins")),
        allow("shop", Operation::Create, (ResourceKind::Topic, "shop")),
        allow("shop", Operation::Read, (ResourceKind::Group, "shop")),
        allow("shop", Operation::Write, (ResourceKind::TransactionalId, "shop")),
        // Kafka's tools create users without logging in.
        allow("ANONYMOUS", Operation::Alter, (ResourceKind::Cluster, "kafka-cluster")),
        allow("ANONYMOUS", Operation::Describe, (ResourceKind::Cluster, "kafka-cluster")),
    ];
    let set_verifiers = Mechanism::ALL.map(verifier).into();
    let changes = AccessChanges { set_verifiers, add_rules, ..AccessChanges::default() };
    for outcome in admin.change_access(changes).await? {
        outcome?;
    }
    Ok(broker)
}

/// Builds an ACL that allows the operation on all names with this prefix.
pub(crate) fn allow(
    user: &str,
    operation: Operation,
    (resource, name): (ResourceKind, &str),
) -> Rule {
    let is_cluster = resource == ResourceKind::Cluster;
    Rule {
        resource,
        pattern: if is_cluster { Pattern::Literal } else { Pattern::Prefixed },
        name: name.to_owned(),
        user: user.to_owned(),
        host: "*".to_owned(),
        operation,
        permission: Permission::Allow,
    }
}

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

fn administrator(broker: &Broker, dir: &tempfile::TempDir) -> Cli {
    let secure = dir.path().join("secure").display().to_string();
    Cli::new(broker).variable("TIDEMARK_SECURITY_DIR", &secure)
}

/// Fails if anything that others can see of a broker contains the clients' password or the broker's
/// private key.
fn keeps_secrets(broker: &Broker, administrator: &Cli) -> Result<()> {
    let process = |file: &str| fs::read(format!("/proc/{}/{file}", broker.pid()));
    let metrics = http::get(broker.http_address(), "/metrics")?.body;
    let arguments = String::from_utf8(process("cmdline")?)?;
    let mut check = isolated(program("tidemarkd"));
    let checked = check.args(arguments.split('\0').skip(1).filter(|word| !word.is_empty()));
    let checked = checked.arg("--check-config").output()?;
    ensure!(checked.status.success(), "{checked:?}");
    let settings = [checked.stdout, checked.stderr].concat();
    let described = administrator.done(&["broker", "describe", "1", "--all"]);
    for shown in [described.text(), &*String::from_utf8_lossy(&settings)] {
        ensure!(shown.contains("security_dir"), "no settings are shown: {shown}");
    }
    let bytes = format!("{:?}", PASSWORD.as_bytes());
    let key = "PRIVATE KEY";
    // The password is searched for as text, as a list of bytes, and in Base64 after the user's
    // name.
    for secret in [PASSWORD, bytes.trim_matches(['[', ']']), &to_text(PASSWORD.as_bytes()), key] {
        for (what, text) in [
            ("log", broker.log().into_bytes()),
            ("metrics", metrics.clone().into()),
            ("arguments", arguments.clone().into_bytes()),
            ("environment", process("environ")?),
            ("--check-config", settings.clone()),
            ("description", described.bytes().to_vec()),
        ] {
            let text = String::from_utf8_lossy(&text);
            ensure!(!text.contains(secret), "{what} has {secret}");
        }
    }
    ensure!(broker.log().contains("DEBUG"), "the log says too little to prove anything");
    Ok(())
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
async fn the_native_client_logs_in_again_after_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = with_user(&dir).await?;
    let config = ClientConfig::new(broker.address());
    let connect = async |password: &str| {
        Client::connect_as(config.clone(), Security::default(), "shop", password).await
    };
    let refused = connect("wrong").await.expect_err("a wrong password");
    ensure!(matches!(refused, ConnectError::LoginRefused { .. }), "{refused}");
    let client = connect(PASSWORD).await?;
    client.admin().create_topic(NewTopic::new("shop-before")).await?;
    let broker = broker.kill()?.start()?;
    client.admin().create_topic(NewTopic::new("shop-after")).await?;

    let changed = format!("{PASSWORD}, changed");
    let administrator = administrator(&broker, &dir);
    let change = ["user", "password", "shop", "--password"];
    let change = block_in_place(|| administrator.pipe(&change, changed.as_bytes()));
    change.exits(0);
    connect(&changed).await?;
    block_in_place(|| keeps_secrets(&broker, &administrator))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_native_client_reports_denials_and_keeps_working() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = with_user(&dir).await?;
    let config = ClientConfig::new(broker.address());
    let unknown = Client::connect_as(config.clone(), Security::default(), "nobody", PASSWORD).await;
    ensure!(matches!(unknown, Err(ConnectError::LoginRefused { .. })), "an unknown user logs in");
    await_log(&broker, "(`tidemark user list` shows all users)")?;
    let client = Client::connect_as(config, Security::default(), "shop", PASSWORD).await?;
    let producer = client.producer(ProducerConfig::default());
    let mut consumer = client.consumer(ConsumerConfig::default());
    for topic in ["hidden", "missing"] {
        let refused = producer.send(ProducerRecord::to(topic).value("x"));
        told(refused, ProduceError::code, ErrorCode::TopicNotAuthorized).await?;
        let refused = consumer.assign_topic(topic, Position::Earliest);
        told(refused, ConsumeError::code, ErrorCode::TopicNotAuthorized).await?;
        consumer.assign([(topic, 0, Position::Offset(0))]).await?;
        told(consumer.next(), ConsumeError::code, ErrorCode::TopicNotAuthorized).await?;
    }
    producer.send(ProducerRecord::to("logins").value("x")).await?.await?;
    consumer.assign_topic("logins", Position::Earliest).await?;
    ensure!(consumer.next().await?.value.as_deref() == Some(b"x"), "another record");

    for (group, topic, code) in [
        ("shop-reader", "hidden", ErrorCode::TopicNotAuthorized),
        ("other", "logins", ErrorCode::GroupNotAuthorized),
    ] {
        let mut member = client.group_consumer(GroupConfig::new(group).topic(topic));
        told(member.poll(TIMEOUT), GroupError::code, code).await?;
    }
    let mut member = client.group_consumer(GroupConfig::new("shop-reader").topic("logins"));
    ensure!(!member.poll(TIMEOUT).await?.is_empty(), "nothing to read");
    let refused = client.transactional_producer(TransactionalConfig::new("other"));
    told(refused, TransactionError::code, ErrorCode::TransactionNotAuthorized).await
}

/// Checks that a call fails promptly with the expected error code.
async fn told<T: Debug, E: Debug>(
    call: impl Future<Output = Result<T, E>>,
    code: impl Fn(&E) -> Option<ErrorCode>,
    expected: ErrorCode,
) -> Result<()> {
    let outcome =
        tokio::time::timeout(TIMEOUT, call).await.context("the call gets no error in time")?;
    let told = outcome.as_ref().err().and_then(code);
    ensure!(told == Some(expected), "{outcome:?} instead of {expected:?}");
    Ok(())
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
