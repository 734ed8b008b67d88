//! Evaluates `deploy/prometheus/alerts.yml` with `promtool test rules`.
//!
//! Every case changes a few series of a healthy installation, and lists all the alerts that fire.
//! The installation is two clusters, `a` and `b`, and another program, all in the job
//! `kubernetes-pods`. Samples are a minute apart, in promtool's notation.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tidemark_tests::{repository::root, rigs::monitoring::rules, tools::debian_program};

/// The series of every healthy node. A single number is a constant.
const NODE: &[(&str, &str)] = &[
    ("up", "1"),
    ("tidemark_build_info", "1"),
    ("tidemark_uptime_seconds", "9000+60x40"),
    ("tidemark_ready", "1"),
    ("tidemark_health_reason{reason='security_files'}", "0"),
    ("tidemark_cluster_brokers{state='fenced'}", "0"),
    ("tidemark_offline_partitions", "0"),
    ("tidemark_under_min_isr_partitions", "0"),
    ("tidemark_under_replicated_partitions", "0"),
    ("tidemark_preferred_leader_imbalance", "0"),
    ("tidemark_partitions{role='leader'}", "10"),
    ("tidemark_leader_changes_total", "10"),
    ("tidemark_unclean_elections_total", "0"),
    ("tidemark_quorum_elections_total", "1"),
    (SHRINKS, "3"),
    ("tidemark_replica_lag_max_seconds", "0.1"),
    ("tidemark_metadata_lag_seconds", "0"),
    ("tidemark_disk_state", "0"),
    ("tidemark_disk_wait_seconds", "0.5"),
    ("tidemark_clock_offset_seconds", "-2"),
    ("tidemark_retention_paused_partitions", "0"),
    (HEALTHY, "1"),
    ("tidemark_cluster_health{verdict='unknown'}", "0"),
    ("tidemark_disk_free_bytes", "800"),
    ("tidemark_disk_total_bytes", "1000"),
    ("tidemark_checksum_failures_total", "0"),
    ("tidemark_damaged_replicas{kind='corrupt'}", "0"),
    ("tidemark_fsync_seconds_bucket{le='0.01'}", "0+99x40"),
    ("tidemark_fsync_seconds_bucket{le='1'}", "0+99x40"),
    ("tidemark_fsync_seconds_bucket{le='+Inf'}", "0+99x40"),
    (FAST_PRODUCES, "0+99x40"),
    ("tidemark_request_seconds_bucket{api='produce',stage='total',le='1'}", "0+99x40"),
    ("tidemark_request_seconds_bucket{api='produce',stage='total',le='+Inf'}", "0+99x40"),
    ("tidemark_records_rejected_total{reason='DiskFull'}", "0"),
    ("tidemark_connections_rejected_total{reason='limit'}", "0"),
    ("tidemark_certificates_valid_seconds", "600000"),
    ("tidemark_access_enforced", "1"),
    ("tidemark_coordinators{kind='groups',state='broken'}", "0"),
    ("tidemark_transaction_oldest_open_seconds", "2"),
    ("tidemark_transaction_oldest_ending_seconds", "1"),
    ("tidemark_stable_offset_held_seconds", "5"),
    ("tidemark_memory_waiting_requests", "0"),
    ("tidemark_memory_waiting_requests{purpose='bucket_writes'}", "3"),
    ("tidemark_bucket_lag_seconds", "630"),
    ("tidemark_bucket_target_lag_seconds", "300"),
    ("tidemark_bucket_partitions{state='copied'}", "10"),
    ("tidemark_bucket_partitions{state='failing'}", "0"),
    ("tidemark_bucket_node_problems", "0"),
    ("tidemark_bucket_cut_lag_seconds", "630"),
    ("tidemark_bucket_damaged_objects", "0"),
    ("tidemark_bucket_verified_age_seconds", "1209600"),
    ("tidemark_mmap_regions", "900"),
    ("process_open_fds", "100"),
    ("process_max_fds", "1000"),
    ("process_start_time_seconds", "1"),
];
const FAST_PRODUCES: &str =
    "tidemark_request_seconds_bucket{api='produce',stage='total',le='0.01'}";
const HEALTHY: &str = "tidemark_cluster_health{verdict='healthy'}";
const SHRINKS: &str = "tidemark_isr_shrinks_total";
const DISCARDED: &str = "tidemark_queue_discarded_total{reason='retention'}";
const IS_LEADER: &str = "tidemark_controller_is_leader";
const SILENT: &str = "tidemark_quorum_voter_silent{voter='2'}";
const MISSING: &str = "tidemark_quorum_voter_missing{voter='2'}";
const GROUP_LAG: &str = "tidemark_group_lag_seconds{group='g',topic='t'}";
const DELETED_IN: &str = "tidemark_group_unread_deleted_in_seconds{group='g',topic='t'}";
const LOST: &str = "tidemark_group_lost_records{group='g',topic='t'}";
/// The further series of each cluster's first node.
const FIRST_NODE: &[(&str, &str)] = &[
    (IS_LEADER, "1"),
    (SILENT, "0"),
    (MISSING, "0"),
    (GROUP_LAG, "5"),
    (DELETED_IN, "600"),
    (LOST, "0"),
];
/// A program that would raise alerts if it were taken for a node.
const OTHER_PROGRAM: &[(&str, &str)] = &[
    ("up", "0"),
    ("process_open_fds", "999"),
    ("process_max_fds", "1000"),
    ("process_start_time_seconds", "0+60x40"),
];

/// An alert, the series of node `a1` that raises it, its samples, and the minute at which to
/// evaluate it.
type Fault = (&'static str, &'static str, &'static str, u32);

/// These alerts name the cluster.
const CLUSTER_FAULTS: &[Fault] = &[
    ("PartitionsOffline", "tidemark_offline_partitions", "1", 1),
    ("PartitionsBelowMinIsr", "tidemark_under_min_isr_partitions", "1", 1),
    ("NoActiveController", IS_LEADER, "0", 1),
    ("ClusterNotHealthy", HEALTHY, "0", 5),
    ("VoterSilent", SILENT, "1", 5),
    ("VoterMissing", MISSING, "1", 10),
    ("BrokersFenced", "tidemark_cluster_brokers{state='fenced'}", "1", 5),
    ("UnderReplicated", "tidemark_under_replicated_partitions", "1", 5),
    ("LeadersKeepChanging", "tidemark_leader_changes_total", "0+90x40", 6),
    ("ControllersKeepChanging", "tidemark_quorum_elections_total", "0+9x40", 6),
    ("LeadersUnbalanced", "tidemark_preferred_leader_imbalance", "1", 30),
    ("UnreadRecordsDeletedSoon", GROUP_LAG, "700", 6),
    ("GroupLostRecords", LOST, "7", 1),
];
/// These alerts name the node.
const NODE_FAULTS: &[Fault] = &[
    ("UncleanElection", "tidemark_unclean_elections_total", "0 1", 1),
    ("BrokerNotReady", "tidemark_ready", "0", 1),
    ("ReplicaLag", "tidemark_replica_lag_max_seconds", "31", 5),
    ("IsrKeepsShrinking", SHRINKS, "0+30x40", 16),
    ("MetadataBehind", "tidemark_metadata_lag_seconds", "11", 1),
    ("DiskFailed", "tidemark_disk_state", "3", 1),
    ("DiskStalled", "tidemark_disk_wait_seconds", "5+60x9", 1),
    ("ClockOffset", "tidemark_clock_offset_seconds", "-31", 2),
    ("RetentionPaused", "tidemark_retention_paused_partitions", "1", 10),
    ("DiskFull", "tidemark_disk_state", "2", 1),
    ("DiskFullSoon", "tidemark_disk_free_bytes", "290-2x40", 16),
    ("DiskNearlyFull", "tidemark_disk_free_bytes", "99", 15),
    ("DataDamaged", "tidemark_checksum_failures_total", "0 1", 1),
    ("DamageNotRepaired", "tidemark_damaged_replicas{kind='corrupt'}", "1", 10),
    ("SlowFlush", "tidemark_fsync_seconds_bucket{le='0.01'}", "0", 16),
    ("BackupBehind", "tidemark_bucket_lag_seconds", "631", 5),
    ("BackupFailing", "tidemark_bucket_partitions{state='failing'}", "1", 15),
    ("BackupNodeProblem", "tidemark_bucket_node_problems", "1", 15),
    ("BackupCutBehind", "tidemark_bucket_cut_lag_seconds", "631", 15),
    ("BackupDamaged", "tidemark_bucket_damaged_objects", "1", 15),
    ("BackupUnverified", "tidemark_bucket_verified_age_seconds", "1209601", 30),
    ("AuditBehind", "tidemark_audit_pending_events", "1", 15),
    ("AuditEventsDropped", "tidemark_audit_dropped_events_total", "0 1", 1),
    ("MirrorStopped", "tidemark_mirror_problems", "1", 5),
    ("MirrorBehind", "tidemark_mirror_lag_seconds", "301", 15),
    ("MirrorSchemasUnread", "tidemark_mirror_schemas_unread_seconds", "601", 5),
    ("QueueStalled", "tidemark_queue_stalled", "1", 10),
    ("QueueKeepsFailedRecords", "tidemark_queue_kept_records", "1", 5),
    ("QueueDiscardsRecords", DISCARDED, "0+0x15 1", 16),
    ("QueueDiscardsRecords", DISCARDED, "_ _ 3 3", 3),
    ("ProduceRefused", "tidemark_records_rejected_total{reason='DiskFull'}", "0+900x40", 11),
    ("SlowProduce", FAST_PRODUCES, "0", 16),
    ("ConnectionsRejected", "tidemark_connections_rejected_total{reason='limit'}", "0+1x40", 6),
    ("SecurityFileUnusable", "tidemark_health_reason{reason='security_files'}", "1", 5),
    ("AclsNotEnforced", "tidemark_access_enforced", "0", 60),
    ("CertificateExpires", "tidemark_certificates_valid_seconds", "9000+0x60", 60),
    ("CoordinatorBroken", "tidemark_coordinators{kind='groups',state='broken'}", "1", 1),
    ("TransactionHangs", "tidemark_transaction_oldest_open_seconds", "1801", 5),
    ("TransactionHangs", "tidemark_stable_offset_held_seconds", "1801", 5),
    ("MarkersStuck", "tidemark_transaction_oldest_ending_seconds", "301", 10),
    ("FewFileDescriptorsLeft", "process_open_fds", "801", 6),
    ("MemoryBudgetExhausted", "tidemark_memory_waiting_requests", "1", 5),
    ("StateMemoryLow", "tidemark_state_refusals_total{kind='groups'}", "0 1", 3),
    ("ManyMappings", "tidemark_mmap_regions", "50001", 5),
    ("RestartsOften", "process_start_time_seconds", "0+60x40", 3),
];
/// Samples for the first two minutes, after which the series ends.
const ENDS: &str = "1 1 stale";

struct Case {
    /// Samples by instance and series.
    series: BTreeMap<(String, String), String>,
    minute: u32,
    /// Each alert, with the label that says where it fires.
    firing: Vec<(&'static str, &'static str)>,
}

impl Case {
    fn healthy(minute: u32) -> Self {
        let mut case = Self { series: BTreeMap::new(), minute, firing: Vec::new() };
        for node in ["a1", "a2", "b1", "b2"] {
            let info = format!("tidemark_node_info{{cluster_id='{}'}}", &node[..1]);
            let role = if node.ends_with('1') { FIRST_NODE } else { &[(IS_LEADER, "0")] };
            case = case.set(node, NODE).set(node, role).set(node, &[(&info, "1")]);
        }
        case.set("other", OTHER_PROGRAM)
    }

    fn set(mut self, instance: &str, series: &[(&str, &str)]) -> Self {
        for (name, samples) in series {
            self.series.insert((instance.to_owned(), (*name).to_owned()), (*samples).to_owned());
        }
        self
    }

    /// The targets whose names have this prefix stop responding after two minutes.
    fn stop(mut self, prefix: &str, up: &str) -> Self {
        let stopped = self.series.iter_mut().filter(|((it, _), _)| it.starts_with(prefix));
        for ((_, name), samples) in stopped {
            let first = samples.split(['+', ' ']).next().unwrap_or_default();
            *samples = if name == "up" { up.to_owned() } else { format!("{first} {first} stale") };
        }
        self
    }

    /// Removes the series of an instance whose names have this prefix.
    fn without(mut self, instance: &str, prefix: &str) -> Self {
        self.series.retain(|(it, name), _| !(it.starts_with(instance) && name.starts_with(prefix)));
        self
    }

    fn fires(mut self, alert: &'static str, place: &'static str) -> Self {
        self.firing.push((alert, place));
        self
    }

    fn to_test(&self, name: &str) -> Value {
        let input = self.series.iter().map(|((instance, series), samples)| {
            let (metric, labels) = series.split_once('{').unwrap_or((series, "}"));
            let job = if instance == "never" { "tidemark" } else { "kubernetes-pods" };
            let series = format!("{metric}{{job='{job}',instance='{instance}',{labels}");
            let is_constant = samples.parse::<f64>().is_ok();
            let repeat = if is_constant { format!("+0x{}", self.minute) } else { String::new() };
            json!({"series": series, "values": format!("{samples}{repeat}")})
        });
        let firing = self.firing.iter().map(|(alert, place)| {
            json!({"labels": format!("{{alertname='Tidemark{alert}',{place}}}"), "value": 1})
        });
        json!({
            "name": name,
            "interval": "1m",
            "input_series": input.collect::<Vec<_>>(),
            "promql_expr_test": [{
                "expr": "count by (alertname, cluster_id, instance) (ALERTS{alertstate='firing'})",
                "eval_time": format!("{}m", self.minute),
                "exp_samples": firing.collect::<Vec<_>>(),
            }],
        })
    }
}

fn cases() -> Vec<(&'static str, Case)> {
    let (cluster, node) = ("cluster_id='a'", "instance='a1'");
    let case = Case::healthy;
    let old_release = |instance| case(2).without(instance, "tidemark_node_info");
    let starting = case(4).stop("a", "1").set("a1", &[("tidemark_build_info", "1")]);
    let found_early = [("tidemark_checksum_failures_total", "1"), ("tidemark_uptime_seconds", "9")];
    let down = case(20).stop("a2", "1 1 0+0x20");
    let restart = |instance| {
        let uptime = [("tidemark_uptime_seconds", "9000+60x9 0+60x20")];
        case(20).set("a1", &[(SHRINKS, "0+30x40")]).set(instance, &uptime)
    };
    let mut cases = vec![
        ("a rolling restart", restart("a2")),
        (
            "a rolling restart degrades the cluster",
            case(9).set("a1", &[(HEALTHY, "0"), ("tidemark_uptime_seconds", "9000+60x3 0+60x9")]),
        ),
        ("a restart in another cluster", restart("b2").fires("IsrKeepsShrinking", node)),
        ("one node stops", case(11).set("a1", &[(SHRINKS, "0 90 180+0x20")])),
        ("records were discarded long ago", case(15).set("a1", &[(DISCARDED, "3")])),
        ("two healthy clusters", case(35)),
        (
            "two leaders",
            case(1).set("a2", &[(IS_LEADER, "1")]).fires("SeveralActiveControllers", cluster),
        ),
        ("a node stays down", down.fires("BrokerDown", "instance='a2'")),
        (
            "a target never responded",
            case(1).set("never", &[("up", "0")]).fires("BrokerDown", "instance='never'"),
        ),
        ("a node leaves discovery", case(5).stop("a2", ENDS)),
        ("a cluster leaves discovery", case(9).stop("a", ENDS).fires("ClusterAbsent", cluster)),
        (
            "all clusters leave discovery",
            case(4)
                .stop("", ENDS)
                .fires("ClusterAbsent", cluster)
                .fires("ClusterAbsent", "cluster_id='b'"),
        ),
        ("no cluster was ever seen", case(2).without("", "tidemark").fires("ClusterAbsent", "")),
        ("a cluster recovers its logs", starting),
        ("the leader runs an older release", old_release("a1")),
        ("a follower runs an older release", old_release("a2")),
        (
            "a cluster of an older release has no leader",
            old_release("a")
                .without("b", "")
                .set("a1", &[(IS_LEADER, "0")])
                .fires("NoActiveController", ""),
        ),
        ("a cluster has no backup", case(31).without("a", "tidemark_bucket")),
        (
            "a node has no bucket",
            case(31)
                .without("a1", "tidemark_bucket")
                .fires("BackupNotConfigured", "cluster_id='a',instance='a1'"),
        ),
        ("a voter restarts", case(6).set("a1", &[(SILENT, "0 1 1 1 0 0 0")])),
        ("recovery found corruption", case(1).set("a1", &found_early).fires("DataDamaged", node)),
    ];
    for (faults, place) in [(CLUSTER_FAULTS, cluster), (NODE_FAULTS, node)] {
        for &(alert, series, samples, minute) in faults {
            let faulty = case(minute).set("a1", &[(series, samples)]);
            cases.push((alert, faulty.fires(alert, place)));
        }
    }
    cases
}

#[test]
fn every_alert_has_a_case_that_fires_it() {
    let firing = cases().into_iter().flat_map(|(_, case)| case.firing);
    let tested: BTreeSet<_> = firing.map(|(alert, _)| format!("Tidemark{alert}")).collect();
    let alerts = rules().into_iter().filter_map(|rule| Some(rule["alert"].as_str()?.to_owned()));
    assert_eq!(tested, alerts.collect());
}

#[test]
fn each_fault_fires_its_alerts_and_no_others() -> Result<()> {
    let promtool = debian_program(&["prometheus"], "promtool")?;
    let tests: Vec<_> = cases().iter().map(|(name, case)| case.to_test(name)).collect();
    let rules = root().join("deploy/prometheus/alerts.yml");
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("tests.yml");
    // JSON is YAML, too.
    let all = json!({
        "rule_files": [rules],
        "evaluation_interval": "1m",
        "tests": tests,
    });
    fs::write(&file, all.to_string())?;
    let output = promtool.command().args(["test", "rules"]).arg(file).output()?;
    let said = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&said));
    Ok(())
}
