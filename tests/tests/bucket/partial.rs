//! Backups whose chains of catalogs and cuts end early, because the cluster or the newest objects were lost.
//! Wherever they end, no reader takes them for whole, or for absent.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};
use tidemark_tests::{
    cluster::{self, ClusterConfig},
    rigs::bucket::{Store, cluster_id, done, files, produce, run, sync},
    wait::eventually,
};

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
    let (catalogs, cuts) = (Chain::read(&dir.join("catalog"))?, Chain::read(&dir.join("cuts"))?);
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
    let (catalogs, cuts) = (Chain::read(&dir.join("catalog"))?, Chain::read(&dir.join("cuts"))?);
    let readers = [format!("cluster restore {newer} --dry-run"), format!("bucket verify {url}")];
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

#[test]
fn the_objects_of_a_topic_that_was_gone_before_the_cut_are_no_damage() -> Result<()> {
    let store = Store::new()?;
    let topics = store.dir.path().join(back_up_late(&store)?).join("topics");
    // Each gets a copy under an id that no catalog has. Its objects are newer than the catalog.
    for (topic, at) in files(&topics, None)?.iter().zip(1..) {
        let stray = topics.join(format!("00000000-0000-4000-8000-{at:012}"));
        assert!(Command::new("cp").arg("-r").args([topic, &stray]).status()?.success());
    }
    store.with(1, |cluster| {
        done(&cluster.cli(), &format!("bucket verify {}", store.url));
        done(&cluster.cli(), "cluster restore --dry-run");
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
        clean(&newer);
        assert_eq!(clean(&older).json()["kept_objects"], 0);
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
