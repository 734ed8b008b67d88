//! Restored records are decoded with the schemas that they were written with, or not at all.

use std::fs;

use anyhow::{Context as _, Result};
use tidemark_protocol::ids::REGISTRY_TOPIC;
use tidemark_tests::{
    cli::Cli,
    cluster,
    rigs::bucket::{PARTIAL, Store, cluster_id, done, files, moment, run, sync},
    wait::eventually,
};

const ORDER: &str = "{\"price\":{\"cents\":5}}\n";

/// Registers a schema that no other subject has, and returns its id.
fn register(cli: &Cli, subject: &str) -> Result<u64> {
    let schema = format!(r#"{{"type":"fixed","name":"{}","size":1}}"#, subject.replace('-', "_"));
    let words = ["schema", "register", subject, "-", "--type", "avro"];
    cli.pipe(&words, schema.as_bytes()).exits(0);
    id_of(cli, subject)
}

fn id_of(cli: &Cli, subject: &str) -> Result<u64> {
    let exported = done(cli, "schema export").json();
    let mut versions = exported["versions"].as_array().into_iter().flatten();
    let found = versions.find(|version| version["subject"] == subject);
    found.and_then(|it| it["id"].as_u64()).with_context(|| format!("no {subject} in {exported}"))
}

#[test]
fn schemas_that_the_backup_lacks_keep_their_ids_and_can_be_imported() -> Result<()> {
    let (store, dir) = (Store::new()?, tempfile::tempdir()?);
    let export = dir.path().join("schemas.json");
    let source = cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        assert_eq!(register(&cli, "copied")?, 1);
        sync(&cli);
        let end_outage = store.refuse_partitions(cluster)?;
        assert_eq!(register(&cli, "lost")?, 2);
        fs::write(&export, done(&cli, "schema export").bytes())?;
        let source = cluster_id(&cli)?;
        cluster.kill(1)?;
        end_outage().map(|()| source)
    })?;
    let restore = format!("cluster restore {source} --yes");
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, &restore);
        id_of(&cli, "lost").expect_err("the backup must lack this schema");
        // A standby of the source would assign 1,000,001.
        assert_eq!(register(&cli, "new")?, 2_000_001);
        done(&cli, &restore);
        assert_eq!(register(&cli, "newer")?, 2_000_002);
        let foreign = dir.path().join("foreign.json");
        fs::write(&foreign, fs::read_to_string(&export)?.replace(&source, "another"))?;
        let import = format!("schema import {}", foreign.display());
        run(&cli, &import).exits(1).says(&["id 2 of lost", "not known to be their registry"]);
        done(&cli, &format!("{import} --context other"));
        done(&cli, &format!("schema import {}", export.display()));
        assert_eq!([id_of(&cli, "copied")?, id_of(&cli, "lost")?], [1, 2]);
        Ok(())
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        assert_eq!([register(&cli, "copied")?, register(&cli, "early")?], [1, 2]);
        for line in [&format!("cluster restore {source} --dry-run"), &restore, &restore] {
            run(&cli, line).exits_among(&[1, 4]).says(&["already assigned schema id 2"]);
        }
        Ok(())
    })
}

#[test]
fn no_id_is_assigned_again_after_a_restore_to_a_time_or_from_a_damaged_registry() -> Result<()> {
    let store = Store::new()?;
    let mut ids = Vec::new();
    let mut next_generation = |source: &str, options: &str, exit_code: i32| {
        store.with(1, |cluster| {
            let cli = cluster.cli();
            let began_ms = moment(&cli)?;
            if !source.is_empty() {
                for mode in ["--dry-run", "--yes"] {
                    run(&cli, &format!("cluster restore {source} {mode}{options}"))
                        .exits(exit_code);
                }
            }
            let id = register(&cli, &format!("generation{}", ids.len()))?;
            assert!(ids.iter().all(|it: &u64| it.abs_diff(id) >= 2_000_000), "{id} after {ids:?}");
            ids.push(id);
            sync(&cli);
            Ok((cluster_id(&cli)?, began_ms, store.objects(&cli, REGISTRY_TOPIC)?))
        })
    };
    let (first, ..) = next_generation("", "", 0)?;
    let (second, before_its_restore_ms, _) = next_generation(&first, "", 0)?;
    let (third, _, objects) =
        next_generation(&second, &format!(" --at {before_its_restore_ms}"), 0)?;
    objects.iter().try_for_each(fs::remove_file)?;
    next_generation(&third, "", PARTIAL).map(drop)
}

#[test]
fn a_cluster_that_is_lost_just_after_its_restore_has_backed_up_its_reservation() -> Result<()> {
    let (store, mut source, mut ids) = (Store::new()?, None, Vec::new());
    for generation in ["first", "second", "third"] {
        source = cluster::with(store.copying_on_demand(), |cluster| {
            let cli = cluster.cli();
            register(&cli, "common")?;
            sync(&cli);
            if let Some(source) = &source {
                done(&cli, &format!("cluster restore {source} --yes"));
            }
            ids.push(register(&cli, generation)?);
            let id = cluster_id(&cli)?;
            cluster.kill(1)?;
            Ok(Some(id))
        })?;
    }
    assert_eq!(ids, [2, 2_000_001, 4_000_001]);
    Ok(())
}

#[test]
fn a_schema_is_copied_without_waiting_for_the_lag() -> Result<()> {
    let store = Store::new()?;
    cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        sync(&cli);
        register(&cli, "first")?;
        eventually("the catalog", || Ok(store.partitions(&cli, REGISTRY_TOPIC).is_ok()))?;
        sync(&cli);
        let manifests = store.partitions(&cli, REGISTRY_TOPIC)?[0].join("manifests");
        let newest = || Ok::<_, anyhow::Error>(files(&manifests, Some("json"))?.pop());
        let before = newest()?;
        register(&cli, "second")?;
        eventually("the upload", || Ok(newest()? != before))?;
        cluster.kill(1)
    })?;
    store.with(1, |cluster| {
        done(&cluster.cli(), "cluster restore --latest --yes");
        assert_eq!(id_of(&cluster.cli(), "second")?, 2);
        Ok(())
    })
}

/// The source has the subjects `other` (id 1), `money` (2), `orders-value` (3), which refers to `money`, and `last`.
fn source_with_orders(store: &Store) -> Result<String> {
    store.with(1, |cluster| {
        let cli = cluster.cli();
        register(&cli, "other")?;
        let money = r#"{"type":"record","name":"Money","fields":[{"name":"cents","type":"long"}]}"#;
        cli.pipe(&["schema", "register", "money", "-", "--type", "avro"], money.as_bytes())
            .exits(0);
        let order =
            r#"{"type":"record","name":"Order","fields":[{"name":"price","type":"Money"}]}"#;
        let words = "schema register orders-value - --type avro --reference Money=money";
        cli.pipe(&words.split(' ').collect::<Vec<_>>(), order.as_bytes()).exits(0);
        register(&cli, "last")?;
        done(&cli, "topic create orders plain");
        cli.pipe(&["produce", "orders", "--schema", "latest"], ORDER.as_bytes()).exits(0);
        sync(&cli);
        cluster_id(&cli)
    })
}

#[test]
fn a_topic_of_another_cluster_brings_its_schemas() -> Result<()> {
    let store = Store::new()?;
    let source = source_with_orders(&store)?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        let report = done(&cli, &format!("topic restore orders --from {source} --as copy -o json"));
        assert_eq!(report.json()["warnings"], serde_json::json!([]));
        assert_eq!(done(&cli, "consume copy --decode -e").text(), ORDER);
        assert_eq!(done(&cli, "schema list -o name").text(), "copy-value\nmoney\n");
        assert_eq!(register(&cli, "unrelated")?, 5, "records may have any id of the source");
        Ok(())
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        assert_eq!(register(&cli, "unrelated")?, 1);
        let restore = format!("topic restore plain --from {source}");
        run(&cli, &restore).exits(4).says(&["schema id 1", "--allow-id-overlap"]);
        let report = done(&cli, &format!("{restore} --allow-id-overlap"));
        assert!(report.text().contains("schema id 1, and perhaps"), "{}", report.describe());
        Ok(())
    })
}

#[test]
fn a_topic_whose_schema_ids_are_taken_is_restored_only_with_consent() -> Result<()> {
    let store = Store::new()?;
    let restore = format!("topic restore orders --from {}", source_with_orders(&store)?);
    store.with(1, |cluster| {
        let cli = cluster.cli();
        assert_eq!([register(&cli, "one")?, register(&cli, "two")?], [1, 2]);
        run(&cli, &restore).exits(4).says(&["decoded wrongly"]);
        run(&cli, "topic describe orders").exits(3);
        for _ in ["the first run", "its repetition"] {
            let report = run(&cli, &format!("{restore} --allow-id-overlap"));
            let text = report.exits(PARTIAL).text();
            assert!(
                text.contains("id 2 belongs to another") && text.contains("schema id 3"),
                "{text}"
            );
        }
        assert_eq!(register(&cli, "later")?, 5, "the records' id must stay unused");
        Ok(())
    })
}

#[test]
fn an_id_that_is_reserved_for_one_source_is_not_imported_from_another() -> Result<()> {
    let store = Store::new()?;
    let [first, second] = [source_with_orders(&store)?, source_with_orders(&store)?];
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, &format!("topic restore plain --from {first}"));
        let restore = format!("topic restore orders --from {second} --as other");
        run(&cli, &restore).exits(4).says(&["reserved here"]);
        let report = run(&cli, &format!("{restore} --allow-id-overlap"));
        assert!(report.exits(PARTIAL).text().contains("id 3 is reserved"), "{}", report.describe());
        done(&cli, "topic delete plain --yes");
        for mode in ["--dry-run", "--yes"] {
            run(&cli, &format!("cluster restore {second} {mode}")).exits(4).says(&["schema id 1"]);
        }
        assert_eq!(done(&cli, "schema list -o name").text(), "");
        done(&cli, &format!("topic restore orders --from {first}"));
        assert_eq!(done(&cli, "consume orders --decode -e").text(), ORDER);
        Ok(())
    })
}

#[test]
fn a_dry_run_finds_an_id_with_another_schema() -> Result<()> {
    let store = Store::new()?;
    source_with_orders(&store)?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        register(&cli, "unrelated")?;
        for mode in ["--dry-run", "--yes"] {
            let refusal = run(&cli, &format!("cluster restore {mode}"));
            refusal.exits(4).says(&["schema id 1", "another schema"]);
        }
        assert_eq!(done(&cli, "schema list -o name").text(), "unrelated\n");
        Ok(())
    })
}

#[test]
fn a_restored_topic_gets_back_the_subject_that_was_deleted_with_it() -> Result<()> {
    let store = Store::new()?;
    cluster::with(store.copying_on_demand(), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        let id = register(&cli, "orders-value")?;
        sync(&cli);
        done(&cli, "topic delete orders --yes");
        moment(&cli)?;
        done(&cli, "schema delete orders-value --yes");
        let original = done(&cli, &format!("bucket list {} -o json", store.url)).json();
        let restore =
            format!("topic restore {}", original["topics"][0]["id"].as_str().unwrap_or_default());
        assert!(run(&cli, &restore).exits(PARTIAL).text().contains("register that schema again"));
        done(&cli, "topic delete orders --yes");
        done(&cli, "schema delete orders-value --permanent --yes");
        id_of(&cli, "orders-value").unwrap_err();
        done(&cli, &restore);
        assert_eq!(id_of(&cli, "orders-value")?, id);
        Ok(())
    })
}

#[test]
fn a_subject_that_was_deleted_after_its_topic_returns_or_is_a_shortfall() -> Result<()> {
    let store = Store::new()?;
    let (source, id) = store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        let id = register(&cli, "orders-value")?;
        done(&cli, "produce orders --value order");
        let deleted = done(&cli, "topic delete orders --yes -o json").json();
        done(&cli, "schema delete orders-value --yes");
        done(&cli, "schema delete orders-value --permanent --yes");
        cli.pipe(&["schema", "register", "orders-value", "-", "--type", "avro"], b"\"int\"")
            .exits(0);
        sync(&cli);
        let topic = deleted["topics"][0]["id"].as_str().context("a topic has an id")?;
        let source = format!("{topic} --from {}", cluster_id(&cli)?);
        let restored = run(&cli, "topic restore orders");
        assert!(restored.exits(PARTIAL).text().contains(&format!("with schema id {id},")));
        Ok((source, id))
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, &format!("topic restore {source}"));
        assert_eq!(id_of(&cli, "orders-value")?, id);
        Ok(())
    })
}

#[test]
fn the_ids_that_a_restored_topic_lacks_are_claimed_in_the_next_restore() -> Result<()> {
    let store = Store::new()?;
    let first = source_with_orders(&store)?;
    let second = store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, &format!("topic restore plain --from {first}"));
        sync(&cli);
        cluster_id(&cli)
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        register(&cli, "unrelated")?;
        run(&cli, &format!("topic restore plain --from {second}")).exits(4).says(&["schema id 1"]);
        Ok(())
    })
}

#[test]
fn the_newest_records_may_name_ids_that_the_backup_lacks() -> Result<()> {
    let store = Store::new()?;
    let source = store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        done(&cli, "produce orders --value first");
        sync(&cli);
        cluster_id(&cli)
    })?;
    let restore = format!("topic restore orders --from {source} --latest");
    store.with(1, |cluster| {
        let cli = cluster.cli();
        done(&cli, &restore);
        assert_eq!(register(&cli, "new")?, 1_000_001);
        Ok(())
    })?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        register(&cli, "early")?;
        for line in [&restore, &format!("cluster restore {source} --latest --yes")] {
            run(&cli, line).exits_among(&[1, 4]).says(&["already assigned schema id 1"]);
        }
        done(&cli, &format!("{restore} --allow-id-overlap"));
        Ok(())
    })
}
