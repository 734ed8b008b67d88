//! Passwords, ACLs and users change while clients produce and consume: nothing is lost or
//! duplicated, a denied client gets an error promptly, and other clients are unaffected.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use tidemark_client::{
    AccessChanges, Client, ConnectError, ConsumerConfig, ErrorCode, GroupConfig, GroupConsumer,
    GroupError, NewTopic, Position, ProducerConfig, ProducerRecord,
};
use tidemark_tests::rigs::users::{PASSWORD, TOPIC, change, log_in, password, rules, with_users};
use tokio::{sync::watch, task::JoinHandle, time::timeout};

/// How soon a denied client must get its error: one second, and another for a busy machine.
const SOON: Duration = Duration::from_secs(2);
/// The same limit after a password change. It is longer, because each failed login from an address
/// is delayed more, by up to two seconds.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The limit on each writer's records in flight.
const WINDOW: usize = 20;

/// A running client, with its progress and its result.
struct Worker {
    done: watch::Receiver<u64>,
    ended: JoinHandle<Ended>,
}

/// The number of records that a client has handled, and the error that stopped it, unless the test
/// did.
#[derive(Debug)]
struct Ended {
    done: u64,
    error: Option<(Option<ErrorCode>, String)>,
}

impl Ended {
    fn stopped(done: u64) -> Self {
        Self { done, error: None }
    }

    fn by(done: u64, code: Option<ErrorCode>, error: &dyn Error) -> Self {
        Self { done, error: Some((code, error.to_string())) }
    }

    /// Checks that the client was denied, and returns its record count. A client that may not
    /// describe the topic is told that it does not exist, if it asks for the leader first.
    fn refused(self, sees_topic: bool) -> Result<u64> {
        let is_refusal = self.error.as_ref().is_some_and(|(code, told)| {
            let is_hidden = !sees_topic && told.contains("no topic named");
            is_hidden || *code == Some(ErrorCode::TopicNotAuthorized)
        });
        ensure!(is_refusal, "{self:?}");
        Ok(self.done)
    }

    /// Checks that the client's password was rejected, and returns its record count.
    fn locked_out(self) -> Result<u64> {
        let told = self.error.as_ref().map_or("", |(_, told)| told);
        ensure!(told.contains("rejected the credentials"), "{self:?}");
        Ok(self.done)
    }
}

impl Worker {
    /// Waits until the client has made progress beyond its records in flight.
    async fn await_progress(&mut self) -> Result<()> {
        let (known, enough) = (*self.done.borrow(), WINDOW as u64 + 1);
        let more = self.done.wait_for(|done| *done >= known + enough);
        let more = timeout(TIMEOUT, more).await.context("the client makes no progress")?.is_ok();
        ensure!(more, "it has ended: {:?}", (&mut self.ended).await?);
        Ok(())
    }

    async fn refused(self, sees_topic: bool) -> Result<u64> {
        timeout(SOON, self.ended).await.context("the client gets no error")??.refused(sees_topic)
    }

    async fn locked_out(self) -> Result<u64> {
        timeout(LOGIN_TIMEOUT, self.ended).await.context("the client gets no error")??.locked_out()
    }
}

/// Writes numbers until it is denied or `stop` is set.
#[expect(clippy::disallowed_methods, reason = "a test ends with its tasks")]
fn write(client: &Client, name: &'static str, stop: watch::Receiver<bool>) -> Worker {
    let (tell, done) = watch::channel(0);
    let producer = client.producer(ProducerConfig::default());
    let ended = tokio::spawn(async move {
        let (mut written, mut sent) = (0, 0);
        while !*stop.borrow() {
            let mut deliveries = Vec::new();
            for _ in 0..WINDOW {
                let record = ProducerRecord::to(TOPIC).value(format!("{name} {sent}"));
                sent += 1;
                match producer.send(record).await {
                    Ok(delivery) => deliveries.push(delivery),
                    Err(error) => return Ended::by(written, error.code(), &error),
                }
            }
            let mut first_error = None;
            for delivery in deliveries {
                match delivery.await {
                    Ok(_) => written += 1,
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
            if let Some(error) = first_error {
                return Ended::by(written, error.code(), &error);
            }
            tell.send_replace(written);
        }
        Ended::stopped(written)
    });
    Worker { done, ended }
}

/// Reads as the only member of a group, until it is denied or has read as many records as `until`
/// says.
#[expect(clippy::disallowed_methods, reason = "a test ends with its tasks")]
fn read(client: &Client, group: &'static str, until: watch::Receiver<Option<u64>>) -> Worker {
    let (tell, done) = watch::channel(0);
    let mut member = client.group_consumer(GroupConfig::new(group).topic(TOPIC));
    let ended = tokio::spawn(async move {
        let mut seen = BTreeSet::new();
        while until.borrow().is_none_or(|until| (seen.len() as u64) < until) {
            match member.poll(Duration::from_millis(100)).await {
                // A group may deliver a record again.
                Ok(records) => seen.extend(records.iter().map(|it| (it.partition, it.offset))),
                Err(error) => {
                    return Ended::by(seen.len() as u64, error.code(), &error);
                }
            }
            tell.send_replace(seen.len() as u64);
        }
        Ended::stopped(seen.len() as u64)
    });
    Worker { done, ended }
}

#[tokio::test(flavor = "multi_thread")]
async fn access_changes_apply_immediately_and_only_to_their_user() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (broker, root) = with_users(&dir, &["steady", "shop"]).await?;
    let change = async |changes| change(&root, changes).await;

    let (stop, stopped) = watch::channel(false);
    let (finish, until) = watch::channel(None);
    let steady = log_in(&broker, "steady", PASSWORD).await?;
    let mut steady_writer = write(&steady, "steady", stopped.clone());
    let mut steady_reader = read(&steady, "steady", until.clone());
    let shop = log_in(&broker, "shop", PASSWORD).await?;
    let (mut writer, mut reader) =
        (write(&shop, "shop", stopped.clone()), read(&shop, "shop", until.clone()));
    // Each client authenticates when it connects.
    writer.await_progress().await?;
    reader.await_progress().await?;

    // Scripts often set the same password again. The user's clients then reconnect, and lose
    // nothing.
    for salt in ["second salt", "third salt", "fourth salt"] {
        let set_verifiers = password("shop", PASSWORD, salt);
        change(AccessChanges { set_verifiers, ..AccessChanges::default() }).await?;
        writer.await_progress().await?;
        reader.await_progress().await?;
    }

    // Clients with the old password are locked out.
    let set_verifiers = password("shop", "the second password", "salt");
    change(AccessChanges { set_verifiers, ..AccessChanges::default() }).await?;
    let mut written = writer.locked_out().await?;
    reader.locked_out().await?;
    let refused = log_in(&broker, "shop", PASSWORD).await.err().context("an old password")?;
    ensure!(matches!(refused, ConnectError::LoginRefused { .. }), "{refused}");
    let shop = log_in(&broker, "shop", "the second password").await?;
    let (mut writer, mut reader) =
        (write(&shop, "second", stopped.clone()), read(&shop, "shop", until.clone()));
    writer.await_progress().await?;
    reader.await_progress().await?;

    let take = async |which: usize| {
        let remove_rules = vec![rules("shop")[which].clone()];
        change(AccessChanges { remove_rules, ..AccessChanges::default() }).await
    };
    take(0).await?;
    written += writer.refused(true).await?;
    reader.await_progress().await?;
    take(1).await?;
    reader.refused(false).await?;

    let add_rules = rules("shop").into();
    change(AccessChanges { add_rules, ..AccessChanges::default() }).await?;
    let mut writer = write(&shop, "again", stopped);
    writer.await_progress().await?;
    let remove_users = vec!["shop".to_owned()];
    change(AccessChanges { remove_users, ..AccessChanges::default() }).await?;
    written += writer.refused(false).await?;

    steady_writer.await_progress().await?;
    steady_reader.await_progress().await?;
    stop.send_replace(true);
    let by_steady = steady_writer.ended.await?;
    ensure!(by_steady.error.is_none(), "the other writer: {by_steady:?}");
    let all = by_steady.done + written;
    finish.send_replace(Some(all));
    let read = timeout(TIMEOUT, steady_reader.ended).await.context("records are lost")??;
    ensure!(read.error.is_none() && read.done == all, "of {all} read: {read:?}");
    each_is_there_once(&root, all).await
}

async fn each_is_there_once(root: &Client, all: u64) -> Result<()> {
    let mut consumer = root.consumer(ConsumerConfig::default());
    consumer.assign_topic(TOPIC, Position::Earliest).await?;
    let mut seen = BTreeMap::new();
    let ends = consumer.end_offsets().await?;
    let records: u64 = ends.iter().map(|(_, _, end)| *end).sum();
    for _ in 0..records {
        let record = timeout(TIMEOUT, consumer.next()).await??;
        let value = String::from_utf8(record.value.context("a value")?.to_vec())?;
        *seen.entry(value).or_insert(0) += 1;
    }
    let twice: Vec<_> = seen.iter().filter(|(_, count)| **count > 1).collect();
    ensure!(twice.is_empty(), "written twice: {twice:?}");
    ensure!(seen.len() as u64 == all, "{} records are there, {all} were acknowledged", seen.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_matches_only_topics_that_its_user_may_read() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (broker, root) = with_users(&dir, &["shop"]).await?;
    root.admin().create_topic(NewTopic::new("hidden")).await?;
    let client = log_in(&broker, "shop", PASSWORD).await?;
    let join = |client: &Client| {
        let pattern = Some(".*".to_owned());
        client.group_consumer(GroupConfig { pattern, ..GroupConfig::new("shop") })
    };
    let (mut user, mut administrator) = (join(&client), join(&root));
    let topics = |member: &GroupConsumer| -> BTreeSet<_> {
        member.assignment().into_iter().map(|(topic, _)| topic.to_string()).collect()
    };
    let mut until = async |by_user: &[&str], by_administrator: &[&str]| -> Result<()> {
        let expected = [by_user, by_administrator]
            .map(|names| names.iter().map(ToString::to_string).collect());
        let deadline = Instant::now() + TIMEOUT;
        while [topics(&user), topics(&administrator)] != expected {
            ensure!(Instant::now() < deadline, "{:?} {:?}", topics(&user), topics(&administrator));
            let moment = Duration::from_millis(50);
            let (one, other) = tokio::join!(user.poll(moment), administrator.poll(moment));
            let is_told = |error: &GroupError| error.code() == Some(ErrorCode::TopicNotAuthorized);
            ensure!(one.is_ok() || one.as_ref().is_err_and(is_told), "{one:?}");
            other?;
        }
        Ok(())
    };
    until(&[TOPIC], &["hidden", TOPIC]).await?;
    // The other member takes over the topic that this user may no longer read.
    let remove_rules = vec![rules("shop")[1].clone()];
    change(&root, AccessChanges { remove_rules, ..AccessChanges::default() }).await?;
    until(&[], &["hidden", TOPIC]).await
}
