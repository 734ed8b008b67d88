//! Other users of a machine can read neither records nor the passwords of mirrors.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use tempfile::TempDir;
use tidemark_tests::{cli::Cli, process::BrokerConfig, wait::eventually};

fn mode(path: &Path) -> Result<u32> {
    Ok(fs::metadata(path)?.permissions().mode() & 0o777)
}

fn set_mode(path: &Path, mode: u32) -> Result<()> {
    Ok(fs::set_permissions(path, Permissions::from_mode(mode))?)
}

/// A directory that others can reach, which one under `TMPDIR` need not be.
fn open_directory() -> Result<TempDir> {
    let dir = tempfile::tempdir_in("/tmp")?;
    set_mode(dir.path(), 0o755)?;
    Ok(dir)
}

/// `path` and everything below it.
fn tree(path: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = vec![path.to_owned()];
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            paths.extend(tree(&entry?.path())?);
        }
    }
    Ok(paths)
}

/// Waits until health has this verdict, and says these words.
fn await_health(cli: &Cli, is_healthy: bool, words: &str) -> Result<()> {
    eventually(words, || {
        let ran = cli.run(&["cluster", "health", "-o", "json"]);
        Ok(ran.is_done() == is_healthy && ran.text().contains(words))
    })
}

#[test]
fn data_buckets_and_exports_are_closed_to_others() -> Result<()> {
    let dir = open_directory()?;
    let [data, bucket, export] = ["data", "bucket", "export"].map(|name| dir.path().join(name));
    let url = format!("file://{}", bucket.display());
    let config = BrokerConfig::new(&data)?.flag("bucket-url", &url).flag("bucket-lag", "1s");
    let broker = config.start()?;
    let cli = Cli::new(&broker);
    cli.done(&["topic", "create", "salaries", "-p", "1"]);
    cli.done(&["produce", "salaries", "--value", "100"]);
    cli.done(&["topic", "export", "salaries", &export.display().to_string()]);
    let backed_up = ["consume", "salaries", "--from", &url];
    eventually("the upload", || Ok(cli.run(&backed_up).text() == "100\n"))?;
    broker.stop()?;
    let created = [tree(&data)?, tree(&bucket)?, tree(&export)?].concat();
    for path in &created {
        assert_eq!(mode(path)? & 0o007, 0, "{}", path.display());
    }

    // Release 0.5.0 left these modes.
    for path in &created {
        set_mode(path, if path.is_dir() { 0o755 } else { 0o644 })?;
    }
    let broker = config.start()?;
    await_health(&cli, false, &format!("records in it; run `chmod o= {}`", bucket.display()))?;
    assert_eq!((mode(&data)?, mode(&bucket)?), (0o755, 0o755));
    assert_eq!(mode(&data.join("topics"))?, 0o750);
    set_mode(&bucket, 0o750)?;
    await_health(&cli, true, &format!("are not; run `chmod o= {}`", data.display()))?;
    broker.stop()
}

#[test]
fn a_bucket_in_the_data_directory_keeps_its_mode() -> Result<()> {
    let dir = open_directory()?;
    let data = dir.path().join("data");
    let bucket = data.join("bucket");
    let url = format!("file://{}", bucket.display());
    let config = BrokerConfig::new(&data)?.flag("bucket-url", &url);
    config.start()?.stop()?;
    fs::create_dir_all(&bucket)?;
    set_mode(&data, 0o755)?;
    set_mode(&bucket, 0o755)?;
    let broker = config.start()?;
    // Health names it only after the node has closed the other entries.
    let cli = Cli::new(&broker);
    let cure = format!("chmod o= {}`", bucket.display());
    eventually(&cure, || Ok(cli.run(&["cluster", "health"]).text().contains(&cure)))?;
    assert_eq!(mode(&bucket)?, 0o755);
    broker.stop()
}

#[test]
fn health_judges_records_by_their_real_location() -> Result<()> {
    let dir = open_directory()?;
    let [home, volume] = ["home", "volume"].map(|name| dir.path().join(name));
    let (data, bucket) = (home.join("data"), home.join("bucket"));
    fs::create_dir(&home)?;
    let config = BrokerConfig::new(&data)?;
    let config = config.flag("bucket-url", &format!("file://{}", bucket.display()));
    let broker = config.start()?;
    let cli = Cli::new(&broker);
    cli.done(&["topic", "create", "salaries", "-p", "1"]);
    cli.done(&["produce", "salaries", "--value", "100"]);
    cli.done(&["bucket", "status", "--sync"]);
    broker.stop()?;
    fs::rename(data.join("topics"), &volume)?;
    symlink(&volume, data.join("topics"))?;
    for path in [tree(&volume)?, tree(&bucket)?].concat() {
        set_mode(&path, if path.is_dir() { 0o755 } else { 0o644 })?;
    }
    set_mode(&home, 0o700)?;

    let broker = config.start()?;
    let cure = format!("records in it; run `chmod o= {}`", fs::canonicalize(&volume)?.display());
    await_health(&cli, false, &cure)?;
    set_mode(&volume, 0o750)?;
    // The bucket is open, but its parent is not.
    eventually("a report without world-readable directories", || {
        let ran = cli.run(&["cluster", "health"]);
        Ok(ran.is_done() && !ran.text().contains("world-readable"))
    })?;
    broker.stop()
}

#[test]
fn health_follows_links_to_a_topic_and_to_a_partition() -> Result<()> {
    for linked in ["topics/salaries", "topics/salaries/0"] {
        let dir = open_directory()?;
        let [data, volume] = ["data", "volume"].map(|name| dir.path().join(name));
        let config = BrokerConfig::new(&data)?;
        let broker = config.start()?;
        let cli = Cli::new(&broker);
        cli.done(&["topic", "create", "salaries", "-p", "1"]);
        cli.done(&["produce", "salaries", "--value", "100"]);
        broker.stop()?;
        fs::rename(data.join(linked), &volume)?;
        symlink(&volume, data.join(linked))?;
        for path in tree(&volume)? {
            set_mode(&path, if path.is_dir() { 0o755 } else { 0o644 })?;
        }
        let broker = config.start()?;
        let cure =
            format!("records in it; run `chmod o= {}`", fs::canonicalize(&volume)?.display());
        await_health(&cli, false, &cure)?;
        broker.stop()?;
    }
    Ok(())
}

#[test]
fn a_readable_password_stops_only_new_mirrors() -> Result<()> {
    let dir = open_directory()?;
    let east = BrokerConfig::new(&dir.path().join("east"))?.start()?;
    let at_east = Cli::new(&east);
    at_east.done(&["topic", "create", "orders", "-p", "1"]);
    at_east.pipe(&["user", "create", "mirror", "--password"], b"secret of the mirror").exits(0);
    let file = dir.path().join("east.toml");
    let login =
        "sasl_mechanism = 'SCRAM-SHA-256'\nuser = 'mirror'\npassword = 'secret of the mirror'";
    fs::write(&file, format!("bootstrap = ['{}']\n{login}", east.address()))?;
    let sources = dir.path().display().to_string();
    let config = BrokerConfig::new(&dir.path().join("west"))?.flag("sources-dir", &sources);
    let west = config.start()?;
    let cli = Cli::new(&west);
    let start = ["mirror", "start", "east", "--allow-open"];

    set_mode(&file, 0o644)?;
    let refused = cli.run(&start);
    ensure!(
        !refused.is_done() && refused.describe().contains("chmod 600"),
        "{}",
        refused.describe()
    );
    set_mode(&file, 0o640)?;
    cli.done(&start);

    west.stop()?;
    set_mode(&file, 0o644)?;
    let _west = config.start()?;
    at_east.done(&["produce", "orders", "--value", "7"]);
    eventually("the copy", || Ok(cli.run(&["consume", "orders", "-e"]).text() == "7\n"))?;
    await_health(&cli, false, &format!("password in it; run `chmod o= {}`", file.display()))
}
