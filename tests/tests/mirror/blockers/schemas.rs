//! The conflicts between two registries that block a mirror.

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig},
    rigs::bucket::{done, produce, records, run},
    wait::eventually,
};

use super::{
    super::{add_source, all, await_last, await_problem},
    assert_blocked, assert_promotion_blocked, assert_serves,
    promotion::{change_acl, enforce},
    with_orders,
};

/// Registers an Avro schema of a primitive type.
fn register(cli: &Cli, subject: &str, primitive: &str) {
    let schema = format!("{primitive:?}");
    cli.pipe(&["schema", "register", subject, "-", "--type", "avro"], schema.as_bytes()).exits(0);
}

fn import_into_context(cli: &Cli, source: &Cluster) {
    done(cli, &format!("schema import http://{} --context east", source.bootstrap()[0]));
}

#[test]
fn a_schema_id_that_is_taken() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        register(&old, "orders-value", "long");
        register(&new, "people-value", "string");
        for command in ["check east", "start east", "start east --allow-id-overlap"] {
            let words = ["decoded wrongly", "schema import URL --context"];
            assert_blocked(&new, &format!("mirror {command}"), &words);
        }
        new.run(&["topic", "describe", "orders"]).exits(3);
        import_into_context(&new, east);
        done(&new, "mirror start east");
        done(&new, "mirror promote east");
        assert!(done(&new, "schema show people-value").text().contains("string"));
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}

#[test]
fn an_id_that_the_source_assigns_next() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        register(&new, "people-value", "string");
        assert_blocked(&new, "mirror start east", &["may assign it next", "--allow-id-overlap"]);
        done(&new, "mirror start east --allow-id-overlap");
        done(&new, "mirror alter east --throttle 1GiB");
        done(&new, "mirror alter east --allow-id-overlap");
        assert_blocked(&new, "mirror alter east --exclude prices", &["--allow-id-overlap"]);
        done(&new, "mirror alter east --exclude prices --allow-id-overlap");
        await_last(&new, "orders", 9)?;
        register(&old, "orders-value", "long");
        produce(&old, "orders", 10..12);
        assert_promotion_blocked(&new, "east", &["orders-value", "decoded wrongly"]);
        assert_eq!(all(&new, "orders"), records(0..10));
        import_into_context(&new, east);
        await_last(&new, "orders", 11)?;
        done(&new, "mirror promote east");
        assert_serves(&new, &records(0..12), &[]);
        Ok(())
    })
}

#[test]
fn a_hidden_schema_whose_id_is_taken() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        register(&old, "prices-value", "long");
        register(&new, "people-value", "string");
        enforce(&old);
        change_acl(&old, "grant", "all topic orders");
        for operation in ["read", "write", "alter-configs", "describe-configs"] {
            change_acl(&old, "revoke", &format!("{operation} topic *"));
        }
        let start = "mirror start east --topics orders --allow-open";
        assert_blocked(&new, start, &["hides from its user", "--allow-id-overlap"]);
        let started = done(&new, &format!("{start} --allow-id-overlap")).describe();
        assert!(!started.contains("prices"), "{started}");
        assert_promotion_blocked(&new, "east", &["hides from its user", "`describe`"]);
        change_acl(&old, "grant", "describe topic prices");
        assert_promotion_blocked(&new, "east", &["prices-value", "schema import URL --context"]);
        import_into_context(&new, east);
        done(&new, "mirror promote east");
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}

/// Release 0.5.0 reserves the ids of restored records without a claim, as this file does.
#[test]
fn an_id_that_the_source_has_only_reserved() -> Result<()> {
    with_orders(|east, west| {
        let (old, new, dir) = (east.cli(), west.cli(), tempfile::tempdir()?);
        let file = dir.path().join("schemas.json");
        let ids = r#"{"format":"tidemark/schemas/1","max_ids":{"":1},"settings":{},"versions":[]}"#;
        std::fs::write(&file, ids)?;
        done(&old, &format!("schema import {}", file.display()));
        register(&new, "people-value", "string");
        assert_blocked(&new, "mirror start east", &["never got", "--allow-id-overlap"]);
        done(&new, "mirror start east --allow-id-overlap");
        assert_promotion_blocked(&new, "east", &["never got", "--allow-id-overlap"]);
        done(&new, "mirror promote east --allow-id-overlap");
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}

#[test]
fn a_version_that_both_sides_have_added() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        done(&new, "mirror start east");
        register(&new, "orders-value", "string");
        register(&old, "orders-value", "long");
        assert_promotion_blocked(&new, "east", &["other schemas here than", "--permanent"]);
        done(&new, "schema delete orders-value --version 1 --yes");
        done(&new, "schema delete orders-value --version 1 --permanent --yes");
        eventually("the source's version", || {
            Ok(new.run(&["schema", "show", "orders-value"]).describe().contains("long"))
        })?;
        done(&new, "mirror promote east");
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}

/// A copy from a third cluster, whose schema has the id 1, is refused.
fn assert_first_id_is_kept_free(destination: &Cluster) -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |third| {
        let other = third.cli();
        done(&other, "topic create people");
        register(&other, "people-value", "string");
        let copy = format!("topic copy people people --to-brokers {}", destination.bootstrap()[0]);
        run(&other, &copy).exits(4).says(&["records of another cluster may use schema id 1"]);
        let import = format!("schema import http://{}", third.bootstrap()[0]);
        run(&destination.cli(), &import).exits(1).says(&["id 1 of people-value is kept"]);
        Ok(())
    })
}

#[test]
fn a_copy_into_a_standby_takes_no_id_that_its_source_assigns_next() -> Result<()> {
    with_orders(|_, west| {
        done(&west.cli(), "mirror start east");
        assert_first_id_is_kept_free(west)
    })
}

#[test]
fn the_id_of_a_deleted_schema_stays_claimed_after_a_promotion() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        register(&old, "orders-value", "long");
        done(&old, "schema delete orders-value --yes");
        done(&old, "schema delete orders-value --permanent --yes");
        done(&new, "mirror start east");
        done(&new, "mirror promote east");
        let exported = done(&new, "schema export").json();
        let mut max_ids = exported["max_ids"].as_object().into_iter().flatten();
        let is_claimed =
            max_ids.any(|(context, max_id)| context.contains("claim") && max_id == 999_999);
        assert!(is_claimed, "{exported}");
        assert_first_id_is_kept_free(west)
    })
}

#[test]
fn records_wait_while_the_source_has_an_id_that_was_assigned_here() -> Result<()> {
    with_orders(|east, west| {
        let (old, new, dir) = (east.cli(), west.cli(), tempfile::tempdir()?);
        done(&new, "mirror start east");
        register(&old, "orders-value", "int");
        produce(&old, "orders", 10..11);
        await_last(&new, "orders", 10)?;
        register(&new, "people-value", "string");

        // Another standby of `east` has assigned the same id, and `east` imports its schemas.
        done(&old, "topic create letters");
        let file = dir.path().join("schemas.json");
        let version = r#"{"subject":"letters-value","version":1,"id":1000001,"schema":"\"long\""}"#;
        let format = r#""format":"tidemark/schemas/1","max_ids":{},"settings":{}"#;
        std::fs::write(&file, format!(r#"{{{format},"versions":[{version}]}}"#))?;
        done(&old, &format!("schema import {}", file.display()));
        produce(&old, "orders", 11..12);
        await_problem(&new, "until the conflict of schema ids is resolved")?;
        assert_eq!(all(&new, "orders"), records(0..11));

        import_into_context(&new, east);
        await_last(&new, "orders", 11)
    })
}

#[test]
fn a_forced_promotion_keeps_the_ids_of_schemas_that_have_not_arrived() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = ClusterConfig::nodes(1).flag("sources-dir", &dir.path().display().to_string());
    let with_source = |name: &str, test: &dyn Fn(&Cluster) -> Result<()>| {
        cluster::with(ClusterConfig::nodes(1), |source| {
            add_source(&dir, name, source)?;
            done(&source.cli(), &format!("topic create {name}"));
            test(source)
        })
    };
    let import = |source: &Cluster| format!("schema import http://{}", source.bootstrap()[0]);
    cluster::with(config, |standby| {
        let new = standby.cli();
        with_source("east", &|east| {
            done(&new, "mirror start east");
            done(&new, "mirror promote east --force --yes");
            register(&east.cli(), "east-value", "long");
            with_source("north", &|north| {
                register(&north.cli(), "north-value", "string");
                register(&north.cli(), "north-key", "int");
                assert_blocked(
                    &new,
                    "mirror start north",
                    &["without their schemas", "--allow-id-overlap"],
                );
                run(&new, &import(north))
                    .exits(1)
                    .says(&["id 2 of north-key", "--allow-id-overlap"]);
                let file = dir.path().join("north.yaml");
                std::fs::write(&file, done(&north.cli(), "cluster export").bytes())?;
                run(&new, &format!("apply {}", file.display()))
                    .exits(4)
                    .says(&["--allow-id-overlap"]);
                done(&north.cli(), "schema delete north-value --yes");
                done(&north.cli(), "schema delete north-value --permanent --yes");

                done(&new, &import(east));
                assert!(done(&new, "schema show east-value").text().contains("long"));
                done(&new, "mirror start north --allow-id-overlap");
                eventually("the schema", || {
                    Ok(done(&new, "schema list").text().contains("north-key"))
                })
            })
        })
    })
}

#[test]
fn a_registry_that_cannot_be_read_keeps_its_ids() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = || ClusterConfig::nodes(1).flag("sources-dir", &dir.path().display().to_string());
    cluster::with(ClusterConfig::nodes(1), |east| {
        done(&east.cli(), "topic create orders");
        add_source(&dir, "east", east)?;
        let path = dir.path().join("east.toml");
        let registry = format!("\nschema_registry.url = \"http://{}/gone\"", east.bootstrap()[0]);
        std::fs::write(&path, std::fs::read_to_string(&path)? + &registry)?;
        cluster::with(config(), |used| {
            register(&used.cli(), "people-value", "string");
            assert_blocked(&used.cli(), "mirror start east", &["cannot be read for a comparison"]);
            cluster::with(config(), |empty| {
                let new = empty.cli();
                assert_blocked(
                    &new,
                    "mirror start east",
                    &["does not respond", "--allow-id-overlap"],
                );
                done(&new, "mirror start east --allow-id-overlap");
                let import = format!("schema import http://{}", used.bootstrap()[0]);
                run(&new, &import).exits(1).says(&["not known to be their registry"]);
                Ok(())
            })
        })
    })
}

#[test]
fn a_copy_from_a_promoted_standby_keeps_the_next_ids_apart() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        done(&new, "mirror start east");
        done(&new, "mirror promote east");
        for topic in ["people", "places"] {
            done(&new, &format!("topic create {topic}"));
        }
        let copy =
            |topic| format!("topic copy {topic} {topic} --to-brokers {}", east.bootstrap()[0]);
        register(&new, "people-value", "string");
        done(&new, &copy("people"));
        register(&old, "prices-value", "long");
        register(&new, "places-value", "int");
        done(&new, &copy("places"));
        assert!(done(&old, "schema show places-value").text().contains("int"));
        Ok(())
    })
}
