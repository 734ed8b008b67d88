//! Clusters with an S3 server, moto, whose nodes are killed or wiped under load.

use std::iter;

use anyhow::Result;
use tidemark_tests::{rigs::scripts::run_bucket_suite, tools::java};

#[test]
fn a_cluster_that_is_wiped_under_load_is_restored_to_its_recovery_point() -> Result<()> {
    run_bucket_suite("moto", "disaster", &[])
}

#[test]
fn consumers_cross_from_a_slow_bucket_to_the_disk_while_leaders_are_killed() -> Result<()> {
    let java = java("tiered")?;
    let words = iter::once(java.get_program()).chain(java.get_args());
    let mut words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
    // The suite names the scenario itself.
    words.pop();
    run_bucket_suite("moto", "boundary", &["--java", &serde_json::to_string(&words)?])
}
