//! Walks every command. Each declares here whether it can need consent. One that can is run in such a
//! case without a terminal: it must name the cluster, exit with 4, and change nothing.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
};

use anyhow::Result;
use tidemark_client::{Client, GroupConfig, ProducerRecord, TransactionalConfig};
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
    rigs::bucket::{Store, assert_holds, cluster_id, done, produce, records, run, sync},
    wait::eventually,
};

/// A state of a cluster in which commands need consent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scene {
    InUse,
    LiveMember,
    OpenTransaction,
    LostTransaction,
    LowFeatureLevel,
    StoppedBroker,
    Unbalanced,
    Leaderless,
    Standby,
    PromotedStandby,
    LostCluster,
}

/// The commands that can need consent, with arguments for such a case. The scene supplies `?`.
const ASKING: &[(Scene, &str, &str)] = &[
    (Scene::InUse, "apply", "?"),
    (Scene::InUse, "cluster defaults", "--set retention_ms=1s"),
    (Scene::InUse, "cluster enforce-access", "--anyway"),
    (Scene::InUse, "group delete", "billing"),
    (Scene::InUse, "group redrive", "jobs"),
    (Scene::InUse, "group seek", "billing orders --to end"),
    (Scene::InUse, "group skip", "jobs orders/0/5"),
    (Scene::InUse, "group undo", "billing"),
    (Scene::InUse, "schema delete", "orders-value"),
    (Scene::InUse, "topic add-partitions", "carts --add 1"),
    (Scene::InUse, "topic alter", "orders --set retention_ms=1s"),
    (Scene::InUse, "topic delete", "orders"),
    (Scene::InUse, "topic trim", "orders --before end"),
    (Scene::InUse, "user delete", "shop"),
    (Scene::LiveMember, "group kick", "live ?"),
    (Scene::OpenTransaction, "txn abort", "bank"),
    (Scene::LostTransaction, "txn hanging", "--open-for 1ms --abort"),
    (Scene::LowFeatureLevel, "cluster upgrade", "--level 6"),
    (Scene::StoppedBroker, "broker remove", "4"),
    (Scene::Unbalanced, "broker drain", "3"),
    (Scene::Unbalanced, "cluster remove-controller", "3"),
    (Scene::Unbalanced, "partition balance", "orders"),
    (Scene::Unbalanced, "partition move", "orders --to 1,2"),
    (Scene::Leaderless, "partition elect", "orders --unclean"),
    (Scene::Standby, "mirror delete", "east"),
    (Scene::Standby, "mirror promote", "east --force"),
    (Scene::Standby, "mirror resync", "east orders"),
    (Scene::PromotedStandby, "mirror failback", "west"),
    (Scene::LostCluster, "cluster restore", "--latest"),
    (Scene::LostCluster, "bucket clean", "? --force"),
];

/// These ask only on a terminal, which `interop/terminal.rs` provides.
const ASKING_ON_A_TERMINAL: &[&str] = &["mirror start"];

/// These delete no records, and widen access only as far as their arguments say.
const NEVER_ASKING: &str = "access, audit, bench consume, bench e2e, bench produce, broker describe, \
    broker list, broker undrain, bucket check, bucket list, bucket status, bucket verify, \
    cluster add-controller, cluster balancer, cluster export, cluster health, cluster info, cluster quorum, cluster secure, \
    completion, consume, group alter, group describe, group history, group lag, group list, group records, \
    mirror accept, mirror alter, mirror check, mirror status, mirror verify, partition describe, \
    partition list, partition transfer-leader, produce, profile list, profile remove, profile set, \
    profile use, quota delete, quota list, quota set, schema check, schema config, schema export, \
    schema import, schema list, schema register, schema show, topic copy, topic create, topic describe, \
    topic export, topic import, topic list, topic restore, txn describe, txn list, up, user can, \
    user create, user describe, user grant, user list, user password, user revoke, version";

/// Adds the commands below `parent` to one of the sets, by whether their help offers `--yes`.
fn sort_commands(parent: &str, asking: &mut BTreeSet<String>, others: &mut BTreeSet<String>) {
    let help = done(&Cli::at(""), format!("{parent} --help").trim());
    let Some((_, listed)) = help.text().split_once("Commands:\n") else {
        let set = if help.text().contains("-y, --yes") { asking } else { others };
        set.insert(parent.to_owned());
        return;
    };
    let lines = listed.lines().take_while(|it| !it.is_empty()).filter(|it| !it.starts_with("   "));
    for name in lines.filter_map(|line| line.split_whitespace().next()).filter(|it| *it != "help") {
        sort_commands(format!("{parent} {name}").trim(), asking, others);
    }
}

#[test]
fn every_command_declares_whether_it_can_need_consent() {
    let mut asking = BTreeSet::new();
    let mut others = BTreeSet::new();
    sort_commands("", &mut asking, &mut others);
    let declared = ASKING.iter().map(|(_, command, _)| command).chain(ASKING_ON_A_TERMINAL);
    assert_eq!(asking, declared.map(|it| (*it).to_owned()).collect());
    assert_eq!(others, NEVER_ASKING.split(", ").map(str::to_owned).collect());
}

/// The topics, their placement and settings, and what the commands in `views` print.
fn state(cluster: &Cluster, views: &[&str]) -> Result<Vec<String>> {
    let topics = cluster.metadata()?.topics.into_iter().filter(|it| !it.name.starts_with("__"));
    let shown = views.iter().map(|line| done(&cluster.cli(), line).text().to_owned());
    Ok(topics.map(|topic| format!("{topic:?}")).chain(shown).collect())
}

/// Runs the commands of a scene. `views` are the commands that would show their effects.
fn walk(cluster: &Cluster, scene: Scene, views: &[&str]) -> Result<()> {
    walk_with(cluster, scene, views, "")
}

fn walk_with(cluster: &Cluster, scene: Scene, views: &[&str], operand: &str) -> Result<()> {
    let before = state(cluster, views)?;
    let connected = cluster.metadata()?.cluster_id;
    for (_, command, arguments) in ASKING.iter().filter(|it| it.0 == scene) {
        let line = format!("{command} {}", arguments.replace('?', operand));
        // The URL of a backup ends with the id of its cluster.
        let backup = operand.rsplit_once('/').filter(|_| *command == "bucket clean");
        let affected = backup.map_or(connected.as_str(), |(_, id)| id);
        let words: Vec<_> = line.split(' ').collect();
        // Piped answers are no consent either.
        let refused = cluster.cli().pipe(&words, b"yes\n");
        refused.exits(4).says(&["not confirmed", &format!("This affects cluster {affected}")]);
        assert_eq!(state(cluster, views)?, before, "{line}");
    }
    Ok(())
}

#[test]
fn no_record_offset_schema_or_user_goes_without_consent() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = &cluster.cli();
        done(cli, "topic create orders -p 1");
        done(cli, "topic create carts -p 1 --set cleanup_policy=compact");
        produce(cli, "orders", 0..10);
        done(cli, "produce carts --key alice --value tea");
        done(cli, "consume orders --group billing -n 2");
        done(cli, "group seek billing orders --to 4 --yes");
        done(cli, "group alter jobs --set share.auto.offset.reset=earliest");
        done(cli, "consume orders --queue jobs -n 1");
        done(cli, "user create shop --consume orders");
        let register = ["schema", "register", "orders-value", "-", "--type", "avro"];
        cli.pipe(&register, br#""string""#).exits(0);
        let views = [
            "cluster defaults",
            "consume orders -e",
            "group history billing -o name",
            "group list -o name",
            "schema list",
            "user list",
        ];
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, "topics: {orders: {absent: true}}")?;
        walk_with(cluster, Scene::InUse, &views, &file.path().to_string_lossy())?;
        assert_eq!(done(cli, "access -o json").json()["enforced"], false);
        assert_eq!(done(cli, "consume orders --group billing -e").text(), records(4..10));
        assert_eq!(done(cli, "consume orders --queue jobs -e").text(), records(1..10));

        let runtime = tokio::runtime::Runtime::new()?;
        let _member = runtime.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let mut member = client.group_consumer(GroupConfig::new("live").topic("orders"));
            while member.poll(TIMEOUT).await?.is_empty() {}
            anyhow::Ok(member)
        })?;
        let members = || done(cli, "group describe live -o json").json()["members"].take();
        let member = members()[0]["id"].take();
        walk_with(cluster, Scene::LiveMember, &[], member.as_str().unwrap())?;
        assert_eq!(members()[0]["id"], member);
        Ok(())
    })
}

#[test]
fn no_transaction_is_aborted_without_consent() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = &cluster.cli();
        done(cli, "topic create orders -p 1");
        let runtime = tokio::runtime::Runtime::new()?;
        let producer = runtime.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let mut producer =
                client.transactional_producer(TransactionalConfig::new("bank")).await?;
            producer.begin()?;
            producer.send(ProducerRecord::to("orders").value("open")).await?.await?;
            anyhow::Ok(producer)
        })?;
        walk(cluster, Scene::OpenTransaction, &["txn list"])?;

        // The only copy of the coordinators' logs is lost.
        cluster.kill(1)?;
        drop(runtime);
        drop(producer);
        let files = cluster.files(1)?;
        fs::remove_dir_all(files.join("topics/__transactions"))?;
        fs::remove_file(files.join("checkpoint")).ok();
        cluster.start_all()?;
        let hanging = "txn hanging --open-for 1ms -o name";
        eventually("the coordinators", || Ok(run(cli, hanging).is_done()))?;
        walk(cluster, Scene::LostTransaction, &[hanging])
    })
}

#[test]
fn the_feature_level_does_not_rise_without_consent() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1).flag("initial-feature-level", "5"), |cluster| {
        let preview = "cluster upgrade --dry-run";
        eventually("the node's level", || Ok(run(&cluster.cli(), preview).is_done()))?;
        walk(cluster, Scene::LowFeatureLevel, &[preview])
    })
}

#[test]
fn no_node_or_replica_is_given_up_without_consent() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let cli = &cluster.cli();
        let views = ["broker list -o name", "cluster quorum -o name"];
        done(cli, "topic create orders -p 4 -r 1");
        done(cli, "partition move orders --to 3 --yes");
        walk(cluster, Scene::Unbalanced, &views)?;

        let spare = cluster.add_node()?;
        cluster.terminate(spare)?;
        eventually("its fence", || Ok(run(cli, "broker remove 4 --dry-run").is_done()))?;
        walk(cluster, Scene::StoppedBroker, &views)?;

        cluster.start_node(spare)?;
        done(cli, "partition move orders --to 4,3 --yes");
        cluster.terminate(3)?;
        produce(cli, "orders", 0..10);
        cluster.terminate(spare)?;
        cluster.start_node(3)?;
        let election = "partition elect orders --unclean --dry-run";
        eventually("a replica to elect", || Ok(run(cli, election).is_done()))?;
        walk(cluster, Scene::Leaderless, &[])?;
        // Records that no leader reports may exist.
        run(cli, "topic alter orders --set retention_ms=6d").exits(4).says(&["older than 6d"]);
        Ok(())
    })
}

#[test]
fn no_mirror_changes_its_role_without_consent() -> Result<()> {
    let sources = tempfile::tempdir()?;
    let config = || ClusterConfig::nodes(1).flag("sources-dir", &sources.path().to_string_lossy());
    let add_source = |name: &str, cluster: &Cluster| {
        let path = sources.path().join(format!("{name}.toml"));
        fs::write(&path, format!("bootstrap = {:?}", cluster.bootstrap()))?;
        fs::set_permissions(path, Permissions::from_mode(0o600))
    };
    cluster::with(config(), |east| {
        cluster::with(config(), |west| {
            add_source("east", east)?;
            add_source("west", west)?;
            done(&east.cli(), "topic create orders -p 1");
            produce(&east.cli(), "orders", 0..10);
            done(&west.cli(), "mirror start east");
            let copied = || run(&west.cli(), "consume orders -e").text().lines().count();
            eventually("the copy", || Ok(copied() == 10))?;
            walk(west, Scene::Standby, &["consume orders -e"])?;
            run(&west.cli(), "produce orders --value refused").says(&["mirror"]);

            done(&west.cli(), "mirror promote east --force --yes");
            walk(east, Scene::PromotedStandby, &["consume orders -e"])?;
            produce(&east.cli(), "orders", 10..11);
            Ok(())
        })
    })
}

#[test]
fn no_backup_is_restored_or_deleted_without_consent() -> Result<()> {
    let store = Store::new()?;
    let lost = store.with(1, |cluster| {
        let cli = &cluster.cli();
        done(cli, "topic create orders -p 1");
        produce(cli, "orders", 0..10);
        sync(cli);
        cluster_id(cli)
    })?;
    let url = format!("{}/{lost}", store.url);
    store.with(1, |cluster| {
        walk_with(cluster, Scene::LostCluster, &[], &url)?;
        done(&cluster.cli(), "cluster restore --latest --yes");
        assert_holds(&cluster.cli(), "orders", 0..10);
        Ok(())
    })
}
