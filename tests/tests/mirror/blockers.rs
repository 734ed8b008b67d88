//! Every kind of blocker has a way forward. Each test sees exit code 4, follows the printed advice, sees 0,
//! and compares records, offsets and rights.

mod adoption;
mod promotion;
mod schemas;
mod start;

use anyhow::Result;
use serde_json::Value;
use tidemark_mirror_core::verdict::{Command, Kind, Weight};
use tidemark_tests::{
    cli::Cli,
    cluster::Cluster,
    rigs::bucket::{done, produce, records, run},
};

use super::{all, may_write, next_of, with_pair};

/// The test of each kind. That of `RepeatedJobs` needs a source that speaks only Kafka's protocol.
const TESTS: &[(Kind, &str)] = &[
    (Kind::Unavailable, "a_source_that_is_down"),
    (Kind::Uncopyable, "a_topic_that_exists_here"),
    (Kind::OpenCluster, "an_open_cluster"),
    (Kind::DroppedOptions, "a_start_that_drops_options"),
    (Kind::TopicDenied, "a_topic_whose_settings_are_denied"),
    (Kind::Behind, "a_copy_that_is_behind"),
    (Kind::Stopped, "a_topic_that_the_source_has_replaced"),
    (Kind::GroupUncopyable, "a_group_whose_offsets_are_denied"),
    (Kind::RightMissing, "a_share_group_whose_settings_are_denied"),
    (Kind::SchemaConflict, "a_version_that_both_sides_have_added"),
    (Kind::TakenSchemaId, "a_schema_id_that_is_taken"),
    (Kind::AmbiguousSchemaId, "a_hidden_schema_whose_id_is_taken"),
    (Kind::ClaimedSchemaId, "a_forced_promotion_keeps_the_ids_of_schemas_that_have_not_arrived"),
    (Kind::ThreatenedSchemaId, "an_id_that_the_source_assigns_next"),
    (Kind::Unverified, "an_unverified_partition"),
    (Kind::RestrictedWrites, "writes_that_were_restricted"),
    (Kind::DeniedWrites, "the_fence_of_the_first_promotion"),
    (Kind::RepeatedJobs, "jobs_that_may_be_repeated_block_a_promotion_until_their_start_is_chosen"),
    (Kind::OlderRecords, "older_records_that_only_this_cluster_has"),
    (Kind::WrongDirection, "a_source_that_was_not_promoted"),
    (Kind::Diverged, "a_diverged_topic"),
    (Kind::LocalOffsets, "groups_that_stayed"),
    (Kind::LocalAccess, "access_that_the_source_has_revoked"),
];

#[test]
fn every_kind_of_blocker_has_a_test() {
    let sources = [
        include_str!("blockers/adoption.rs"),
        include_str!("blockers/promotion.rs"),
        include_str!("blockers/schemas.rs"),
        include_str!("blockers/start.rs"),
        include_str!("../../interop/mirror.rs"),
    ]
    .concat();
    for kind in Kind::ALL {
        let commands = [Command::Start, Command::FailBack, Command::Promote];
        let blocks = commands.iter().any(|it| kind.weight(*it, &[]) >= Weight::Wait);
        let test = TESTS.iter().find(|(tested, _)| tested == kind);
        let exists =
            test.is_some_and(|(_, name)| sources.contains(&format!("#[test]\nfn {name}(")));
        assert_eq!(exists, blocks, "{kind:?}");
    }
}

/// The primary `east` has ten records in `orders`, of which the group `billing` has read four.
fn with_orders(test: impl FnOnce(&mut Cluster, &mut Cluster) -> Result<()>) -> Result<()> {
    with_pair(1, |east, west| {
        let old = east.cli();
        done(&old, "topic create orders prices -p 1");
        // Exports have whole batches.
        for batch in [0..3, 3..4, 4..10] {
            produce(&old, "orders", batch);
        }
        done(&old, "group seek billing orders --to 4 --yes");
        test(east, west)
    })
}

/// The command exits with 4, and one blocker has all these words.
#[track_caller]
fn assert_blocked(cli: &Cli, line: &str, words: &[&str]) {
    let ran = run(cli, &format!("{line} -o json"));
    let report = ran.exits(4).json();
    let lists = [&report["blockers"], &report["promotion"]["blockers"]];
    let mut blockers =
        lists.into_iter().filter_map(Value::as_array).flatten().filter_map(Value::as_str);
    assert!(blockers.any(|it| words.iter().all(|word| it.contains(word))), "{}", ran.describe());
}

/// Each form of a planned promotion is blocked. The test would time out if one of them waited.
#[track_caller]
fn assert_promotion_blocked(cli: &Cli, mirror: &str, words: &[&str]) {
    for flags in
        ["--dry-run", "--topics orders --dry-run", "--topics orders --timeout 1h", "--timeout 1h"]
    {
        assert_blocked(cli, &format!("mirror promote {mirror} {flags}"), words);
    }
}

/// The cluster serves these records and takes new ones, `billing` continues, and only `writers` may write.
#[track_caller]
fn assert_serves(cli: &Cli, expected: &str, writers: &[&str]) {
    assert_eq!(all(cli, "orders"), expected);
    assert_eq!(next_of(cli, "billing"), records(4..5));
    for user in ["shop", "eve"] {
        assert_eq!(may_write(cli, user), writers.contains(&user), "{user}");
    }
    done(cli, "produce orders --value new");
}
