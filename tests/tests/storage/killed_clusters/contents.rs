//! What the cluster fixtures hold, and what a test adds to them.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tidemark_client::{Client, ClientConfig, ProducerRecord, Security, TransactionalConfig};
use tidemark_tests::{
    cli::Cli,
    cluster::TIMEOUT,
    process::Broker,
    rigs::released::{lines, read},
    wait::eventually,
};

/// Every older cluster reaches this level without a command, and stays there so that 0.5.0 can return.
const UPGRADED_LEVEL: u8 = 5;

/// The expected contents of a cluster.
pub(super) struct Contents {
    /// The feature level at which the fixture was written.
    level: u8,
    /// How often [`Contents::extend`] has run.
    extensions: u32,
}

impl Contents {
    pub(super) fn of_level(level: u8) -> Self {
        Self { level, extensions: 0 }
    }

    pub(super) fn check(&self, brokers: &[Broker]) -> Result<()> {
        let cli = cli(brokers);
        let info = ask(&cli, &["cluster", "info"]);
        ensure!(info["feature_level"] == self.level.max(UPGRADED_LEVEL), "{info}");
        self.check_topics(&cli)?;
        self.check_records(&cli)?;
        self.check_transactions(&cli)?;
        self.check_groups(&cli)?;
        if self.level >= 2 {
            self.check_access(&cli, brokers)?;
        }
        if self.level >= 3 {
            check_schemas(&cli)?;
            check_queue(&cli)?;
        }
        if self.level >= 6 {
            check_kept_job_and_deleted_marker(&cli)?;
        }
        Ok(())
    }

    /// Adds a topic, a record, and a transaction with offsets under the fixture's transactional id.
    pub(super) fn extend(&mut self, brokers: &[Broker]) -> Result<()> {
        self.extensions += 1;
        let number = self.extensions;
        let cli = cli(brokers);
        ask(&cli, &["topic", "create", &format!("added-{number}"), "--replication-factor", "2"]);
        cli.pipe(&["produce", "recent"], format!("added {number}\n").as_bytes()).exits(0);
        block_on(async {
            let client = Client::connect(client_config(brokers)).await?;
            let config = TransactionalConfig::new("till");
            let mut producer = client.transactional_producer(config).await?;
            producer.begin()?;
            let record = ProducerRecord::to("ledger").value(format!("added {number}"));
            producer.send(record).await?.await?;
            let offset = u64::from(30 + number);
            producer.send_offsets("shop-copy", None, [("orders", 0, offset)]).await?;
            Ok(producer.commit().await?)
        })
    }

    /// Only the last job is neither finished, parked nor blocked.
    pub(super) fn finish_queue(self, brokers: &[Broker]) -> Result<()> {
        if self.level >= 3 {
            let jobs = read(&cli(brokers), &["jobs", "--queue", "mailer"]);
            ensure!(jobs == ["job 5"], "{jobs:?}");
        }
        Ok(())
    }

    fn check_topics(&self, cli: &Cli) -> Result<()> {
        let mut expected = lines("added-", 1..=self.extensions);
        expected.extend(["ledger", "orders", "recent", "trimmed", "users"].map(String::from));
        if self.level >= 3 {
            expected.extend(["invoices", "jobs", "jobs.dead"].map(String::from));
        }
        expected.extend((self.level >= 6).then(|| "settled".to_owned()));
        expected.sort();
        let listed = cli.done(&["topic", "list", "-o", "name"]);
        ensure!(listed.text().lines().eq(&expected), "{}", listed.text());

        let default_batch_bytes = if self.level >= 4 { "2097152" } else { "1048576" };
        let timestamps = if self.level >= 2 { "LogAppendTime" } else { "CreateTime" };
        for (topic, name, value) in [
            ("orders", "retention_ms", "unlimited"),
            ("orders", "max_batch_bytes", "123456"),
            ("orders", "min_insync_replicas", "2"),
            ("users", "cleanup_policy", "compact"),
            ("trimmed", "message_timestamp_type", timestamps),
            ("trimmed", "max_batch_bytes", default_batch_bytes),
        ] {
            let described = ask(cli, &["topic", "describe", topic, "--all"]);
            let settings = list(&described["topics"][0]["settings"])?;
            let is_set = settings.iter().any(|it| it["name"] == name && it["value"] == value);
            ensure!(is_set, "{topic} lacks {name}={value}: {described}");
        }
        Ok(())
    }

    fn check_records(&self, cli: &Cli) -> Result<()> {
        for partition in 0..3 {
            let found = read(cli, &["orders", "-p", &partition.to_string(), "-f", "%o %k %v %h\n"]);
            let numbers = (1..=150).filter(|number| number % 3 == partition).enumerate();
            let written = numbers.map(|(offset, n)| format!("{offset} k{n} order {n} n={n}"));
            ensure!(written.eq(found.iter().cloned()), "partition {partition}: {found:?}");
        }
        let trimmed = read(cli, &["trimmed"]);
        ensure!(trimmed == lines("trimmed ", 11..=20), "{trimmed:?}");
        // From level 4 on, only the journals have the last of these.
        let recent = read(cli, &["recent"]);
        let written = [lines("recent ", 1..=5), lines("added ", 1..=self.extensions)].concat();
        ensure!(recent == written, "{recent:?}");

        // Compaction has removed offsets 0 to 19, and may remove the tombstone at any time.
        let mut users = read(cli, &["users", "-f", "%o %k=%v\n"]);
        users.retain(|record| record != "24 user-5=" && !record.ends_with(" padding=padding"));
        let current = (1..=4).map(|n| format!("{} user-{n}=state of user-{n}", 19 + n));
        ensure!(current.eq(users.iter().cloned()), "{users:?}");
        Ok(())
    }

    fn check_transactions(&self, cli: &Cli) -> Result<()> {
        let behind = vec!["behind the open transaction".to_owned()];
        let added = lines("added ", 1..=self.extensions);
        let committed = [lines("committed ", 1..=3), behind.clone(), added.clone()].concat();
        eventually("the open transaction to time out", || {
            let found = read(cli, &["ledger", "--read-committed"]);
            ensure!(committed.starts_with(&found), "{found:?}");
            Ok(found == committed)
        })?;
        let stored = ["committed ", "aborted ", "open "].map(|prefix| lines(prefix, 1..=3));
        let found = read(cli, &["ledger", "--read-uncommitted"]);
        ensure!(found == [stored.concat(), behind, added].concat(), "{found:?}");
        Ok(())
    }

    fn check_groups(&self, cli: &Cli) -> Result<()> {
        for (name, offsets) in [
            ("shop-classic", [10, 11, 12]),
            ("shop-consumer", [20, 21, 22]),
            // An aborted transaction has sent other offsets after these.
            ("shop-copy", [30 + self.extensions, 31, 32]),
        ] {
            let group = ask(cli, &["group", "describe", name]);
            let partitions = list(&group["lag"]["partitions"])?;
            let committed: Vec<_> = partitions.iter().map(|it| &it["committed"]).collect();
            ensure!(json!(committed) == json!(offsets), "{group}");
        }
        Ok(())
    }

    fn check_access(&self, cli: &Cli, brokers: &[Broker]) -> Result<()> {
        let log_in = |password| {
            let config = client_config(brokers);
            block_on(async {
                Ok(Client::connect_as(config, Security::default(), "shop", password).await.is_ok())
            })
        };
        ensure!(log_in("password of shop")?, "the password is refused");
        let is_rotating = log_in("new password of shop")?;
        ensure!(is_rotating == (self.level >= 6), "the second password: {is_rotating}");
        ensure!(!log_in("another password")?, "any password is accepted");

        let access = block_on(async {
            let client = Client::connect(client_config(brokers)).await?;
            Ok(client.admin().describe_access(None).await?)
        })?;
        let hosts_of = |topic| {
            let rules = access.rules.iter().filter(|it| it.user == "shop" && it.name == topic);
            rules.map(|rule| rule.host.as_str()).collect::<Vec<_>>()
        };
        let mut hosts = vec!["192.0.2.7"];
        hosts.extend((self.level >= 3).then_some("198.51.100.0/24"));
        ensure!(hosts_of("ledger") == hosts, "{:?}", access.rules);
        ensure!(hosts_of("orders").contains(&"*"), "{:?}", access.rules);

        let quotas = ask(cli, &["quota", "list"]);
        let quota = &quotas["quotas"][0];
        ensure!(quota["client_id"] == "reports", "{quotas}");
        ensure!(quota["consumer_byte_rate"] == 10 << 20, "{quotas}");
        Ok(())
    }
}

fn check_schemas(cli: &Cli) -> Result<()> {
    // Each record names another version of the schema.
    let invoices = read(cli, &["invoices", "--decode"]);
    ensure!(invoices == [r#"{"id":1}"#, r#"{"id":2,"note":"none"}"#], "{invoices:?}");
    Ok(())
}

fn check_queue(cli: &Cli) -> Result<()> {
    let unfinished = json!([[1, "parked", 1], [3, "blocked", 0], [4, "available", 0]]);
    // A new leader lists the jobs that were never delivered only once it has read them.
    eventually("the queue to list its unfinished jobs", || {
        let listed = ask(cli, &["group", "records", "mailer"]);
        let records = list(&listed["records"])?.iter();
        let states = records.map(|it| json!([it["offset"], it["state"], it["attempts"]]));
        let states: Vec<_> = states.collect();
        ensure!(list(&unfinished)?.starts_with(&states), "{listed}");
        Ok(json!(states) == unfinished)
    })?;
    let group = ask(cli, &["group", "describe", "mailer"]);
    ensure!(group["queue"]["settings"]["share.delivery.count.limit"] == "7", "{group}");
    let dead_letters = read(cli, &["jobs.dead"]);
    ensure!(dead_letters == ["job 2"], "{dead_letters:?}");
    Ok(())
}

fn check_kept_job_and_deleted_marker(cli: &Cli) -> Result<()> {
    let listed = ask(cli, &["group", "records", "printer", "--state", "kept"]);
    let kept: Vec<_> = list(&listed["records"])?.iter().map(|record| &record["offset"]).collect();
    ensure!(json!(kept) == json!([0]), "{listed}");
    let group = ask(cli, &["group", "describe", "audit"]);
    let partition = &group["lag"]["partitions"][0];
    ensure!(partition["committed"] == 1 && partition["lost_records"] == 0, "{group}");
    Ok(())
}

fn cli(brokers: &[Broker]) -> Cli {
    Cli::at(client_config(brokers).bootstrap.join(","))
}

fn client_config(brokers: &[Broker]) -> ClientConfig {
    let bootstrap = brokers.iter().map(Broker::address).collect();
    ClientConfig { bootstrap, ..ClientConfig::default() }
}

fn ask(cli: &Cli, arguments: &[&str]) -> Value {
    cli.done(&[arguments, &["-o", "json", "--timeout", "1m"]].concat()).json()
}

fn list(value: &Value) -> Result<&Vec<Value>> {
    value.as_array().with_context(|| format!("{value} is not a list"))
}

fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, future).await? })
}
