//! The Python suites that both the gate and `.ci/long` take scenarios from.

use std::{env, process::Command};

use anyhow::{Context, Result};

use crate::{
    process::{Mount, program},
    repository,
    tools::{check_script, python},
};

/// The current clients, and their compression libraries.
pub const PRESENT: &[&str] = &[
    "confluent-kafka==2.16.2",
    "kafka-python==3.0.13",
    "aiokafka==0.15.0",
    "lz4==4.4.5",
    "zstandard==0.26.0",
    "python-snappy==0.7.3",
];
const BUCKET_PACKAGES: &[&str] =
    &["confluent-kafka==2.16.2", "moto[s3]==5.2.7", "flask==3.1.3", "flask-cors==6.1.0"];

pub fn run_bucket_suite(store: &str, scenario: &str, options: &[&str]) -> Result<()> {
    let broker = program("tidemarkd");
    let mut suite = python("bucket/suite.py", BUCKET_PACKAGES)?;
    suite.arg(broker.parent().context("in a folder")?).args([store, scenario]).args(options);
    let output = suite.output()?;
    check_script(&output)?;
    print!("{}", String::from_utf8_lossy(&output.stdout));
    Ok(())
}

pub fn run_placement_suite(scenarios: &[&str]) -> Result<()> {
    let scripts = repository::root().join("tests/python");
    let script = python("placement/placement_suite.py", &["confluent-kafka==2.16.2"])?;
    let installed = script.get_envs().find_map(|(_, path)| path).context("the packages' path")?;
    let path =
        env::join_paths([installed.into(), scripts.join("bucket"), scripts.join("gateway")])?;
    // No move may fill a nearly full disk, so the nodes get a private file system with free space.
    let dir = tempfile::tempdir()?;
    let mount = Mount::Memory("size=4g".to_owned()).wrap(dir.path());
    let mut suite = Command::new(&mount[0]);
    suite.args(&mount[1..]).arg(script.get_program()).args(script.get_args());
    let broker = program("tidemarkd");
    suite.env("TMPDIR", dir.path());
    suite.env("PYTHONPATH", path).arg(broker.parent().context("in a folder")?).args(scenarios);
    check_script(&suite.output()?)
}
