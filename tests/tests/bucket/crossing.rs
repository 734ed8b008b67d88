//! Every form of a restore, and a mirror of its result, against the history of a running application.

mod shop;

use std::{fs, ops::RangeInclusive, os::unix::fs::PermissionsExt as _};

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig},
    rigs::bucket::{Store, TIERED, cluster_id, done, has_first_segment, moment},
    wait::eventually,
};

use self::shop::{History, Sale, Shop, TOPICS};

const SCHEMA: &str = r#"{"type":"fixed","name":"order","size":1}"#;

/// What has become of the topics when they are restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// The application still writes to them.
    Live,
    /// They were deleted under the application.
    Deleted,
    /// Their cluster was killed under the application.
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    Cluster,
    Topics,
    /// With `--as`, which restores no group.
    Copies,
}

/// Whether the topics and the group must show the same sales.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sales {
    Whole,
    MayBeSplit,
}

#[derive(Clone, Copy, Debug)]
struct Form {
    fate: Fate,
    scope: Scope,
    /// `TIME` stands for a time while the application ran.
    flags: &'static str,
    sales: Sales,
}

const fn form(fate: Fate, scope: Scope, flags: &'static str, sales: Sales) -> Form {
    Form { fate, scope, flags, sales }
}

/// Each command for a live topic takes its own cut.
const FORMS: [Form; 15] = [
    form(Fate::Live, Scope::Copies, "", Sales::MayBeSplit),
    form(Fate::Live, Scope::Copies, "--latest", Sales::MayBeSplit),
    form(Fate::Live, Scope::Copies, "--at TIME", Sales::MayBeSplit),
    form(Fate::Live, Scope::Copies, "--at TIME --consistent", Sales::Whole),
    form(Fate::Deleted, Scope::Copies, "--at TIME", Sales::MayBeSplit),
    form(Fate::Deleted, Scope::Topics, "", Sales::Whole),
    form(Fate::Lost, Scope::Cluster, "", Sales::Whole),
    form(Fate::Lost, Scope::Cluster, "--consistent", Sales::Whole),
    form(Fate::Lost, Scope::Cluster, "--latest", Sales::MayBeSplit),
    form(Fate::Lost, Scope::Cluster, "--at TIME", Sales::Whole),
    form(Fate::Lost, Scope::Cluster, "--at TIME --latest", Sales::MayBeSplit),
    form(Fate::Lost, Scope::Copies, "", Sales::Whole),
    form(Fate::Lost, Scope::Copies, "--latest", Sales::MayBeSplit),
    form(Fate::Lost, Scope::Copies, "--at TIME", Sales::MayBeSplit),
    form(Fate::Lost, Scope::Copies, "--at TIME --consistent", Sales::Whole),
];

/// A time, and how many sales a restore to it may have.
struct Moment {
    at_ms: u128,
    sales: RangeInclusive<usize>,
}

impl Moment {
    /// Returns once the application has gone on.
    fn take(cli: &Cli, history: &History) -> Result<Self> {
        let acknowledged = history.acknowledged();
        let at_ms = moment(cli)?;
        let sales = acknowledged..=history.sales().len();
        history.await_more()?;
        Ok(Self { at_ms, sales })
    }
}

/// What the forms have in common.
struct Trial<'a> {
    history: &'a History,
    source: String,
    earlier: Moment,
    /// A restore without a time has at least this many sales.
    safe: usize,
}

#[test]
fn each_form_and_its_mirror_have_a_state_of_the_history() -> Result<()> {
    let (store, history) = (Store::new()?, History::default());
    let forms = |fate| FORMS.iter().enumerate().filter(move |(_, it)| it.fate == fate);
    let trial = cluster::with(store.nodes(1).flag("retention-interval", "1s"), |cluster| {
        let cli = cluster.cli();
        done(&cli, &format!("topic create orders -s segment_ms=1s {TIERED}"));
        done(&cli, "topic create prices -s segment_ms=1s -s cleanup_policy=compact");
        let register = ["schema", "register", "orders-value", "-", "--type", "avro"];
        cli.pipe(&register, SCHEMA.as_bytes()).exits(0);
        let shop = Shop::open(cluster, &history)?;
        history.await_more()?;
        eventually("an offload", || Ok(!has_first_segment(cluster, 1)?))?;
        eventually("a compaction", || Ok(read(&cli, "prices")[0].offset > 0))?;

        let earlier = Moment::take(&cli, &history)?;
        let mut trial = Trial { history: &history, source: cluster_id(&cli)?, earlier, safe: 0 };
        for (number, form) in forms(Fate::Live) {
            trial.safe = history.acknowledged();
            trial.run(cluster, form, number)?;
        }
        for topic in TOPICS {
            done(&cli, &format!("topic delete {topic} --yes"));
        }
        drop(shop);
        trial.safe = history.acknowledged();
        forms(Fate::Deleted).try_for_each(|(number, form)| trial.run(cluster, form, number))?;

        let _shop = Shop::open(cluster, &history)?;
        history.await_more()?;
        trial.earlier = Moment::take(&cli, &history)?;
        trial.safe = *Moment::take(&cli, &history)?.sales.start();
        cluster.kill(1)?;
        Ok(trial)
    })?;
    forms(Fate::Lost)
        .try_for_each(|(number, form)| store.with(1, |cluster| trial.run(cluster, form, number)))
}

impl Trial<'_> {
    fn run(&self, cluster: &Cluster, form: &Form, number: usize) -> Result<()> {
        let cli = cluster.cli();
        let names = self.restore(&cli, form, number);
        let sources = tempfile::tempdir()?;
        let source = sources.path().join("restored.toml");
        fs::write(&source, format!("bootstrap = {:?}", cluster.bootstrap()))?;
        fs::set_permissions(source, fs::Permissions::from_mode(0o600))?;
        let config =
            ClusterConfig::nodes(1).flag("sources-dir", &sources.path().display().to_string());
        cluster::with(config, |standby| {
            let copy = standby.cli();
            done(&copy, &format!("mirror start restored --topics {}", names.join(",")));
            done(&copy, "mirror promote restored");
            assert_eq!(self.check(&copy, form, &names), self.check(&cli, form, &names), "{form:?}");
            Ok(())
        })
    }

    /// Returns the names of the restored topics.
    fn restore(&self, cli: &Cli, form: &Form, number: usize) -> [String; 2] {
        let flags = form.flags.replace("TIME", &self.earlier.at_ms.to_string());
        let run = |command: String| done(cli, format!("{command} {flags}").trim_end());
        let from = if form.fate == Fate::Lost {
            format!(" --from {}", self.source)
        } else {
            String::new()
        };
        if form.scope == Scope::Cluster {
            run(format!("cluster restore {} --yes", self.source));
        }
        TOPICS.map(|topic| match form.scope {
            Scope::Cluster => topic.to_owned(),
            Scope::Topics => {
                run(format!("topic restore {topic}{from}"));
                topic.to_owned()
            }
            Scope::Copies => {
                run(format!("topic restore {topic}{from} --as {topic}-{number}"));
                format!("{topic}-{number}")
            }
        })
    }

    /// Returns how many sales the orders, the prices and the group show.
    fn check(&self, cli: &Cli, form: &Form, [orders, prices]: &[String; 2]) -> Vec<usize> {
        let sales = self.history.sales();
        let mut counts = vec![
            shop::count_orders(&sales, &read(cli, orders)),
            shop::count_prices(&sales, &read(cli, prices)),
        ];
        if form.scope != Scope::Copies {
            let lag = done(cli, "group lag billing -o json").json();
            let committed = lag["partitions"][0]["committed"].as_u64();
            let is_next = |sale: &Sale| Some(sale.order_offset) == committed;
            let billed =
                1 + sales.iter().position(is_next).expect("a sale has committed the offset");
            assert!(billed <= counts[0], "{form:?}: the group skips orders");
            counts.push(billed);
        }
        let has_time = form.flags.contains("TIME");
        let allowed = if has_time { self.earlier.sales.clone() } else { self.safe..=sales.len() };
        assert!(counts.iter().all(|it| allowed.contains(it)), "{form:?}: {counts:?}, {allowed:?}");
        let is_whole = counts.iter().all(|it| *it == counts[0]);
        assert!(is_whole || form.sales == Sales::MayBeSplit, "{form:?}: {counts:?}");
        let schemas = done(cli, "schema export").json()["versions"].take();
        let has_schema = |it: &serde_json::Value| it["id"] == 1 && it["schema"] == SCHEMA;
        assert!(schemas.as_array().into_iter().flatten().any(has_schema), "{form:?}: {schemas}");
        counts
    }
}

/// What a `read_committed` consumer gets.
fn read(cli: &Cli, topic: &str) -> Vec<shop::Record> {
    let format = "%o %k %v\n";
    let ran = cli.done(&["consume", topic, "-e", "--read-committed", "-f", format]);
    ran.text().lines().map(shop::Record::parse).collect()
}
