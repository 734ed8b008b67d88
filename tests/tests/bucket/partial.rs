//! Backups whose chains of catalogs and cuts end early, because the cluster or the newest objects were lost.
//! Wherever they end, no reader takes them for whole, or for absent.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context as _, Result};
use tidemark_bucket::Manifest;
use tidemark_tests::{
    cluster::{self, ClusterConfig},
    rigs::bucket::{PARTIAL, Store, cluster_id, done, files, produce, records, run, sync},
    wait::eventually,
};

/// The times since 1970 that a copy gives to objects.
const PAST: Duration = Duration::from_hours(30 * 365 * 24);
const FUTURE: Duration = Duration::from_hours(130 * 365 * 24);

/// The documents of a chain, oldest first.
struct Chain(Vec<(PathBuf, String)>);

impl Chain {
    fn read(dir: &Path) -> Result<Self> {
        let read = |path: PathBuf| Ok((path.clone(), fs::read_to_string(path)?));
        Ok(Self(files(dir, Some("json"))?.into_iter().map(read).collect::<Result<_>>()?))
    }

    /// Leaves the oldest `count` documents in the bucket, with new times, as after a copy.
    fn keep(&self, count: usize) -> Result<()> {
        for (at, (path, content)) in self.0.iter().enumerate() {
            if at < count {
                fs::write(path, content)?;
            } else if path.exists() {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

/// Backs up a cluster that had its records before it had a bucket, and returns its id.
fn back_up_late(store: &Store) -> Result<String> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        cluster.terminate(1)?;
        cluster.set_flag(1, "bucket-url", &store.url)?;
        cluster.start_all()?;
        sync(&cli);
        cluster_id(&cli)
    })
}

/// Restores the only backup into a new cluster, which then gets another topic, and returns its id.
fn back_up_successor(store: &Store) -> Result<String> {
    store.with(1, |cluster| {
        let cli = cluster.cli();
        sync(&cli);
        done(&cli, "cluster restore --yes");
        sync(&cli);
        done(&cli, "topic create invoices");
        produce(&cli, "invoices", 0..10);
        sync(&cli);
        cluster_id(&cli)
    })
}

#[test]
fn no_reader_succeeds_with_a_first_backup_that_has_no_records_yet() -> Result<()> {
    let store = Store::new()?;
    let source = back_up_late(&store)?;
    let (dir, url) = (store.dir.path().join(&source), format!("{}/{source}", store.url));
    let (catalogs, cuts) =
        (Chain::read(&dir.join("catalog"))?, Chain::read(&dir.join("consistent-cuts"))?);
    let readers = [
        format!("cluster restore {source} --dry-run"),
        format!("bucket verify {url} --deep"),
        format!("consume orders --from {url}"),
    ];
    store.with(1, |cluster| {
        let cli = cluster.cli();
        for reader in &readers {
            done(&cli, reader);
        }
        fs::remove_dir_all(dir.join("topics"))?;
        for catalog_count in 0..=catalogs.0.len() {
            catalogs.keep(catalog_count)?;
            for cut_count in 0..=cuts.0.len() {
                cuts.keep(cut_count)?;
                let done: Vec<_> = readers.iter().filter(|it| run(&cli, it).is_done()).collect();
                assert!(done.is_empty(), "{catalog_count} catalogs, {cut_count} cuts: {done:?}");
            }
        }
        Ok(())
    })
}

#[test]
fn a_backup_that_has_lost_catalogs_is_not_passed_over_for_an_older_one() -> Result<()> {
    let store = Store::new()?;
    back_up_late(&store)?;
    let newer = back_up_successor(&store)?;
    let (dir, url) = (store.dir.path().join(&newer), format!("{}/{newer}", store.url));
    let (catalogs, cuts) =
        (Chain::read(&dir.join("catalog"))?, Chain::read(&dir.join("consistent-cuts"))?);
    let readers =
        [format!("cluster restore {newer} --latest --dry-run"), format!("bucket verify {url}")];
    store.with(1, |cluster| {
        let cli = cluster.cli();
        for cut_count in (0..=cuts.0.len()).rev().step_by(3) {
            cuts.keep(cut_count)?;
            for count in (0..=catalogs.0.len()).rev() {
                catalogs.keep(count)?;
                run(&cli, "cluster restore --dry-run").says(&["several clusters", &newer]);
                run(&cli, &format!("consume orders --from {}", store.url))
                    .says(&["several clusters"]);
                if !catalogs.0[..count].last().is_some_and(|(_, it)| it.contains("invoices")) {
                    let done: Vec<_> =
                        readers.iter().filter(|it| run(&cli, it).is_done()).collect();
                    assert!(done.is_empty(), "{count} catalogs, {cut_count} cuts: {done:?}");
                    run(&cli, &format!("bucket clean {url} --yes")).says(&["nothing was deleted"]);
                }
            }
        }
        Ok(())
    })
}

/// Copies a directory's content, and gives all copies the same time.
fn copy_with_time(from: &Path, to: &Path, time: Duration) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_with_time(&from, &to, time)?;
        } else {
            fs::copy(from, &to)?;
            fs::File::open(to)?.set_modified(UNIX_EPOCH + time)?;
        }
    }
    Ok(())
}

/// Dates the records of a topic a minute earlier, which is more than the clocks of brokers can differ.
fn backdate(topic: &Path) -> Result<()> {
    for partition in files(topic, None)? {
        for path in files(&partition.join("manifests"), Some("json"))? {
            let mut manifest = Manifest::decode("manifest", &fs::read(&path)?)?;
            let marks = manifest.entries.iter_mut().flat_map(|entry| &mut entry.marks);
            marks.for_each(|mark| mark.until_ms -= 60_000);
            fs::write(path, manifest.encode())?;
        }
    }
    Ok(())
}

/// Deletes the newest manifest of each partition of a topic. Returns whether there was one.
fn lose_newest_manifests(topic: &Path) -> Result<bool> {
    let mut has_lost = false;
    for partition in files(topic, None)? {
        if let Some(newest) = files(&partition.join("manifests"), Some("json"))?.pop() {
            fs::remove_file(newest)?;
            has_lost = true;
        }
    }
    Ok(has_lost)
}

#[test]
fn a_topic_whose_catalog_is_lost_is_reported_however_it_was_made_and_copied() -> Result<()> {
    for (command, has_own_objects) in
        [("topic create invoices", true), ("topic restore orders --as invoices", false)]
    {
        let (store, earlier) = (Store::new()?, tempfile::tempdir()?);
        let (source, topic) = cluster::with(store.copying_on_demand(), |cluster| {
            let (cli, source) = (cluster.cli(), cluster_id(&cluster.cli())?);
            done(&cli, "topic create orders");
            produce(&cli, "orders", 0..10);
            sync(&cli);
            cluster.pause(1)?;
            copy_with_time(&store.dir.path().join(&source), earlier.path(), PAST)?;
            cluster.resume(1)?;
            done(&cli, command);
            if has_own_objects {
                produce(&cli, "invoices", 0..10);
            }
            sync(&cli);
            Ok((source, store.topic(&cli, "invoices")?.id.to_string()))
        })?;
        let dir = store.dir.path().join(&source);
        store.with(1, |cluster| {
            let (cli, verify) = (cluster.cli(), format!("bucket verify {}/{source}", store.url));
            done(&cli, &verify);
            loop {
                for time in [PAST, FUTURE] {
                    for chain in ["catalog", "consistent-cuts"] {
                        fs::remove_dir_all(dir.join(chain))?;
                        copy_with_time(&earlier.path().join(chain), &dir.join(chain), time)?;
                    }
                    let report = run(&cli, &verify).exits(1).text().to_owned();
                    assert!(report.contains(&format!("{topic}, but no catalog names")), "{report}");
                    let restore = format!("cluster restore {source} --dry-run");
                    run(&cli, &format!("{restore} --latest")).exits(PARTIAL);
                    // That cut is whole, and was taken before the topic was made.
                    assert!(run(&cli, &restore).text().contains("no catalog names it"));
                }
                if !has_own_objects || !lose_newest_manifests(&dir.join("topics").join(&topic))? {
                    return Ok(());
                }
            }
        })?;
    }
    Ok(())
}

#[test]
fn a_deleted_topic_whose_catalogs_are_lost_is_still_named_and_readable() -> Result<()> {
    let (store, earlier) = (Store::new()?, tempfile::tempdir()?);
    store.with(1, |cluster| {
        let cli = cluster.cli();
        let dir = store.dir.path().join(cluster_id(&cli)?);
        done(&cli, "topic create orders");
        sync(&cli);
        cluster.pause(1)?;
        copy_with_time(&dir, earlier.path(), PAST)?;
        cluster.resume(1)?;
        done(&cli, "topic create invoices");
        produce(&cli, "invoices", 0..10);
        sync(&cli);
        let id = store.topic(&cli, "invoices")?.id;
        let consume = format!("consume {id} --from {}", store.url);
        done(&cli, "topic delete invoices --yes");
        sync(&cli);
        assert_eq!(done(&cli, &consume).text(), records(0..10));

        cluster.terminate(1)?;
        for chain in ["catalog", "consistent-cuts"] {
            fs::remove_dir_all(dir.join(chain))?;
            copy_with_time(&earlier.path().join(chain), &dir.join(chain), PAST)?;
        }
        run(&cli, &format!("consume invoices --from {}", store.url))
            .exits(1)
            .says(&["no catalog names"]);
        backdate(&dir.join("topics").join(id.to_string()))?;
        cluster.start_all()?;
        sync(&cli);
        let verified = done(&cli, &format!("bucket verify {} -o json", store.url)).json();
        assert_eq!(verified["uncataloged_topics"], 1);
        let listed = done(&cli, &format!("bucket list {} -o json", store.url)).json();
        assert_eq!(listed["uncataloged"][0]["name"], "invoices");
        assert_eq!(listed["uncataloged"][0]["id"], id.to_string());
        assert_eq!(run(&cli, &consume).exits(1).says(&["no catalog names"]).text(), records(0..10));
        run(&cli, &consume).says(&["warning: no catalog names"]);

        cluster.terminate(1)?;
        for object in files(&dir.join("topics").join(id.to_string()).join("0"), Some("log"))? {
            let mut content = fs::read(&object)?;
            let middle = content.len() / 2;
            content[middle] ^= 1;
            fs::write(&object, content)?;
        }
        let damaged = run(&cli, &consume);
        damaged.exits(1).says(&["is corrupt", "--partition"]);
        assert!(!damaged.describe().contains("checks the rest"), "{}", damaged.describe());
        while lose_newest_manifests(&dir.join("topics").join(id.to_string()))? {
            let listed = run(&cli, &format!("bucket list {} -o json", store.url)).json();
            assert_eq!(listed["uncataloged"][0]["id"], id.to_string());
            run(&cli, &consume).exits(1);
        }
        Ok(())
    })
}

#[test]
fn the_objects_of_a_topic_that_was_gone_before_the_cut_are_no_damage() -> Result<()> {
    let store = Store::new()?;
    let source = back_up_late(&store)?;
    let topics = store.dir.path().join(&source).join("topics");
    // Each gets a copy under an id that no catalog has. Its objects are newer than the catalog.
    for (topic, at) in files(&topics, None)?.iter().zip(1..) {
        let stray = topics.join(format!("00000000-0000-4000-8000-{at:012}"));
        copy_with_time(topic, &stray, FUTURE)?;
        backdate(&stray)?;
        // Some partitions were deleted during their first upload.
        for partition in files(&stray, None)?.iter().skip(1).step_by(2) {
            Chain::read(&partition.join("manifests"))?.keep(1)?;
        }
    }
    store.with(1, |cluster| {
        done(&cluster.cli(), &format!("bucket verify {}/{source}", store.url));
        done(&cluster.cli(), "cluster restore --latest --dry-run");
        Ok(())
    })
}

#[test]
fn a_backup_without_catalogs_is_cleaned_once_its_objects_are_unused() -> Result<()> {
    let store = Store::new()?;
    let (older, newer) = (back_up_late(&store)?, back_up_successor(&store)?);
    let dir = store.dir.path().join(&older);
    Chain::read(&dir.join("catalog"))?.keep(1)?;
    store.with(1, |cluster| {
        let cli = cluster.cli();
        let clean =
            |id| done(&cli, &format!("bucket clean {}/{id} --yes --force -o json", store.url));
        assert_ne!(clean(&older).json()["kept_objects"], 0);
        done(&cli, "cluster restore --dry-run");
        run(&cli, &format!("cluster restore {older} --dry-run")).says(&["has no backup"]);
        run(&cli, &format!("bucket verify {}/{older}", store.url)).exits(3);
        let listed = run(&cli, &format!("bucket list {}/{older} -o json", store.url)).json();
        assert_eq!(listed["uncataloged"].as_array().map(Vec::len), Some(0));
        clean(&newer);
        assert_eq!(clean(&older).json()["kept_objects"], 0);
        Ok(())
    })
}

#[test]
fn the_parent_of_a_bucket_named_topics_is_not_cleaned_as_a_cluster() -> Result<()> {
    let store = Store::new()?;
    let url = format!("{}/topics", store.url);
    fs::create_dir(store.dir.path().join("topics"))?;
    cluster::with(ClusterConfig::nodes(1).flag("bucket-url", &url), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        sync(&cli);
        let clean = format!("bucket clean {} --yes --force", store.url);
        run(&cli, &clean).exits(3);
        for sibling in ["consistent-cuts", "catalog"] {
            fs::create_dir(store.dir.path().join(sibling))?;
            run(&cli, &clean).exits(4).says(&["no part of a cluster's backup"]);
        }
        assert_eq!(done(&cli, &format!("consume orders --from {url}")).text(), records(0..10));
        Ok(())
    })
}

#[test]
fn no_cut_is_shown_before_the_first_one_is_complete() -> Result<()> {
    let store = Store::new()?;
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        done(&cli, "topic create orders");
        produce(&cli, "orders", 0..10);
        let topics = store.dir.path().join(cluster_id(&cli)?).join("topics");
        cluster.terminate(1)?;
        // A file in place of the directory makes every upload fail.
        fs::create_dir_all(topics.parent().context("no parent")?)?;
        fs::write(&topics, "")?;
        cluster.set_flag(1, "bucket-url", &store.url)?;
        cluster.start_all()?;
        let status = || run(&cli, "bucket status -o json").json();
        eventually("the first catalog", || Ok(topics.with_file_name("catalog").exists()))?;
        assert!(status()["cut_ms"].is_null(), "{}", status());
        fs::remove_file(&topics)?;
        sync(&cli);
        assert!(status()["cut_ms"].is_i64(), "{}", status());
        Ok(())
    })
}
