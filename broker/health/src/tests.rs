//! Each fault of one healthy cluster, with the verdict and the words that it must give.

use std::sync::Arc;

use tidemark_controller::Partition;
use tidemark_protocol::{
    BrokerId, DirectoryId, NodeId,
    ids::AUDIT_TOPIC,
    messages::{
        BackupProblem, BrokerMetadata, HealthFinding, LogDirDescription, MirrorStatus, NodeCheck,
        NodeFacts, QuorumMember, ReplicaProblem, Verdict, VoterId,
    },
};

use crate::{ElectionObstacle, Evidence, Members, Report, Rights, Topic, advise, judge, judge_own};

const ALL: Rights<'_> =
    Rights { may_describe: &|_| true, sees_all_topics: true, may_read_settings: true };
/// The dedicated controller that is active.
const CONTROLLER: NodeId = 7;
const URL: &str = "file:///backup";

/// Brokers 1 to 3, controllers 7 to 9, and one topic with one partition. Broker 1 judges.
struct Cluster {
    evidence: Evidence<'static>,
    topic: &'static str,
    min_insync_replicas: u16,
    partition: Partition,
}

impl Cluster {
    fn healthy() -> Self {
        let broker = |id| BrokerMetadata { id, ..BrokerMetadata::default() };
        let members =
            Members { brokers: [1, 2, 3].map(broker).into(), controller: Some(CONTROLLER) };
        let reports = [1, 2, 3, CONTROLLER].map(|id| (id, healthy_report(id))).into();
        let partition = Partition {
            replicas: vec![1, 2, 3],
            isr: vec![1, 2, 3],
            elr: Vec::new(),
            last_known_leader: None,
            leader: Some(1),
            leader_epoch: 0,
            partition_epoch: 0,
            adding: Vec::new(),
            removing: Vec::new(),
        };
        let evidence = Evidence { judge: 1, members, reports, ..Evidence::default() };
        Self { evidence, topic: "salaries", min_insync_replicas: 2, partition }
    }

    fn with(change: impl FnOnce(&mut Self)) -> Self {
        let mut cluster = Self::healthy();
        change(&mut cluster);
        cluster
    }

    fn broker(&mut self, id: BrokerId) -> &mut BrokerMetadata {
        &mut self.evidence.members.brokers[id as usize - 1]
    }

    fn report(&mut self, id: NodeId) -> &mut Report {
        self.evidence.reports.get_mut(&id).expect("it has reported")
    }

    fn facts(&mut self, id: NodeId) -> &mut NodeFacts {
        self.report(id).facts.as_mut().expect("it has sent facts")
    }

    fn check(&mut self, id: NodeId) -> &mut NodeCheck {
        self.facts(id).check.as_mut().expect("it has checked itself")
    }

    fn voters(&mut self) -> &mut Vec<QuorumMember> {
        self.check(CONTROLLER).voters.as_mut().expect("it is the active controller")
    }

    fn place(&mut self, topic: &'static str, replicas: &[BrokerId]) {
        self.topic = topic;
        self.partition.replicas = replicas.into();
        self.partition.isr = replicas.into();
    }

    fn lose_leader(&mut self) {
        self.partition.leader = None;
        self.partition.isr.clear();
    }

    fn examine<T>(&self, examine: impl FnOnce(&Evidence<'_>) -> T) -> T {
        let partitions = &[Arc::new(self.partition.clone())];
        let topic = Topic {
            name: self.topic,
            min_insync_replicas: self.min_insync_replicas,
            is_copied: true,
            partitions,
        };
        examine(&Evidence { topics: vec![topic], ..self.evidence.clone() })
    }

    fn judged(&self, rights: Rights<'_>) -> (Verdict, String) {
        let findings = self.examine(|evidence| judge(evidence, rights));
        (Verdict::of(&findings), text(&findings))
    }

    fn advice(&self, rights: Rights<'_>) -> String {
        self.examine(|evidence| advise(evidence, rights)).join("\n")
    }
}

fn text(findings: &[HealthFinding]) -> String {
    findings.iter().map(|finding| &*finding.message).collect::<Vec<_>>().join("\n")
}

fn healthy_report(id: NodeId) -> Report {
    let voter = |node| QuorumMember {
        id: VoterId { node, directory: DirectoryId([0; 16]) },
        is_voter: true,
        address: format!("h{node}:1"),
        log_end_index: 1,
        is_alive: true,
    };
    let voters = (id == CONTROLLER).then(|| [7, 8, 9].map(voter).into());
    let mut check = NodeCheck { voters, ..NodeCheck::default() };
    check.backup.url = Some(URL.to_owned());
    check.backup.target_lag_ms = 10_000;
    if id == 1 {
        check.backup.led_partitions = 1;
        check.backup.partitions = 1;
        check.backup.verified_age_ms = Some(150 * 60_000);
    }
    let facts = NodeFacts {
        not_ready: Vec::new(),
        disk: LogDirDescription {
            path: "/data".to_owned(),
            state: "ok".to_owned(),
            disk_total_bytes: 100 << 30,
            disk_free_bytes: 50 << 30,
            topics: Vec::new(),
        },
        controllers: [7, 8, 9].map(|node| (node, format!("h{node}:1"))).into(),
        copies: Vec::new(),
        check: Some(check),
    };
    Report { findings: Vec::new(), facts: Some(facts), has_bucket: true, is_late: false }
}

/// Words that must appear, and the change that gives rise to them.
type Case = (&'static str, fn(&mut Cluster));

const IN_METADATA: &[Case] = &[
    ("no active controller", |cluster| cluster.evidence.members.controller = None),
    ("no broker has registered", |cluster| cluster.evidence.members.brokers.clear()),
    ("broker 3 is fenced", |cluster| cluster.broker(3).fenced = true),
    ("1 partition under-replicated: salaries/0", |cluster| cluster.partition.isr = vec![1, 2]),
    ("rejecting writes with acks=all: salaries/0", |cluster| cluster.partition.isr = vec![1]),
    ("disk has failed: salaries/0", |cluster| cluster.broker(1).read_only = true),
    ("cannot be read or written: salaries/0", Cluster::lose_leader),
    ("cannot be read or written: salaries/0", |cluster| cluster.broker(1).shutting_down = true),
    ("lost the only replica with its data directory: salaries/0", |cluster| {
        cluster.place("salaries", &[2]);
        cluster.lose_leader();
    }),
    ("elected for salaries/0: it is empty; start broker 3 (", |cluster| {
        cluster.lose_leader();
        cluster.broker(3).fenced = true;
        let reason = "it is empty".to_owned();
        let obstacle = ElectionObstacle { topic: "salaries".into(), partition: 0, reason };
        cluster.evidence.obstacles.push(obstacle);
    }),
    ("partition move __groups --replication-factor 3", |cluster| cluster.place("__groups", &[1])),
    ("audit events cannot be stored", |cluster| {
        cluster.topic = AUDIT_TOPIC;
        cluster.partition.isr = vec![1];
    }),
];

/// One node knows each of these by itself.
const OF_ONE_NODE: &[Case] = &[
    ("broker 2 is not ready: disk_failed: cannot write salaries-0", |cluster| {
        let reason = ("disk_failed".to_owned(), "cannot write salaries-0".to_owned());
        cluster.facts(2).not_ready.push(reason);
    }),
    ("broker 2: only 1.00 GiB free", |cluster| cluster.facts(2).disk.disk_free_bytes = 1 << 30),
    ("controller 7: data directory /data is full", |cluster| {
        cluster.facts(CONTROLLER).disk.state = "full".to_owned();
    }),
    ("salaries/0: bad\nbroker 2: 2 more problems with damaged replicas", |cluster| {
        let damage = &mut cluster.check(2).damage;
        damage.count = 3;
        damage.problems.push(ReplicaProblem::new("salaries", 0, "corrupt", "bad".to_owned()));
    }),
    ("backup: broker 2: salaries/0: refused", |cluster| {
        let topic = Some("salaries".to_owned());
        let problem = BackupProblem { topic, message: "salaries/0: refused".to_owned() };
        cluster.check(2).backup_problems.push(problem);
    }),
    ("51 s behind, and bucket_lag is 10 s", |cluster| cluster.check(2).backup.lag_ms = 50_001),
    ("2 objects missing or corrupt", |cluster| cluster.check(2).backup.damaged_objects = 2),
    ("broker 2: 1 problem with mirrors", |cluster| cluster.check(2).mirror_problems = 1),
    ("controller 9 (h9:1) is not responding", |cluster| cluster.voters()[2].is_alive = false),
    ("controller 3 (h9:1) does not vote", |cluster| {
        cluster.voters()[2].id.node = 3;
        cluster.voters()[2].is_alive = false;
    }),
    ("no majority of controllers: 1 of 3 alive", |cluster| {
        cluster.voters()[1].is_alive = false;
        cluster.voters()[2].is_alive = false;
    }),
    ("`tidemark cluster add-controller 9 h9:1`", |cluster| cluster.voters().truncate(2)),
];

const BETWEEN_NODES: &[Case] = &[
    ("has 3 of 4 voters", |cluster| cluster.facts(2).controllers.push((10, "h:1".to_owned()))),
    ("broker 2 has file:///other", |cluster| {
        cluster.check(2).backup.url = Some("file:///other".to_owned());
    }),
    ("controller 7 has none", |cluster| *cluster.report(CONTROLLER) = Report::default()),
    ("mirror east: it has stopped", |cluster| {
        let mut mirror = MirrorStatus::default();
        mirror.name = "east".to_owned();
        mirror.problems.push("it has stopped".to_owned());
        cluster.evidence.mirrors.push(mirror);
    }),
];

#[test]
fn a_healthy_cluster_has_no_findings() {
    assert_eq!(Cluster::healthy().judged(ALL), (Verdict::Good, String::new()));
}

#[test]
fn each_problem_is_named_and_counts_for_a_caller_who_may_not_see_its_topic() {
    for (says, fault) in [IN_METADATA, OF_ONE_NODE, BETWEEN_NODES].concat() {
        let cluster = Cluster::with(fault);
        let (verdict, text) = cluster.judged(ALL);
        assert!(verdict == Verdict::Bad && text.contains(says), "{says} is not in:\n{text}");
        let (verdict, text) = cluster.judged(Rights::NONE);
        assert_eq!(verdict, Verdict::Bad, "{says}");
        assert!(!(text + &cluster.advice(Rights::NONE)).contains("salaries"), "{says}");
    }
}

#[test]
fn a_judge_without_the_facts_reaches_the_same_verdict_and_learns_no_name() {
    for (says, fault) in OF_ONE_NODE {
        let mut cluster = Cluster::with(fault);
        for (id, report) in &mut cluster.evidence.reports {
            let facts = report.facts.as_ref().expect("it has sent facts");
            report.findings = judge_own(&cluster.evidence.members, *id, facts);
        }
        assert_eq!(cluster.judged(ALL), Cluster::with(fault).judged(ALL), "nothing is said twice");
        for report in cluster.evidence.reports.values_mut() {
            report.facts = None;
        }
        let (verdict, text) = cluster.judged(ALL);
        assert!(verdict == Verdict::Bad && !text.contains("salaries"), "{says}: {text}");
        assert!(cluster.advice(ALL).contains("node 2 runs release 0.5.0"));
    }
}

#[test]
fn a_problem_that_the_facts_do_not_explain_still_counts() {
    let finding = HealthFinding::derivable("something new".to_owned());
    let cluster = Cluster::with(|cluster| cluster.report(2).findings.push(finding));
    assert_eq!(cluster.judged(ALL), (Verdict::Bad, "something new".to_owned()));
}

#[test]
fn missing_evidence_is_neither_health_nor_a_problem() {
    for id in [1, 2, 3, CONTROLLER] {
        let unknown =
            (Verdict::Unknown, format!("node {id} has not reported its status to node 1"));
        let silent = Cluster::with(|cluster| drop(cluster.evidence.reports.remove(&id)));
        assert_eq!(silent.judged(ALL), unknown);
        assert_eq!(Cluster::with(|cluster| cluster.report(id).is_late = true).judged(ALL), unknown);
    }
    let stuck = Cluster::with(|cluster| cluster.check(CONTROLLER).voters = None);
    assert_eq!(stuck.judged(ALL).0, Verdict::Unknown);
}

#[test]
fn a_fenced_broker_adds_only_what_the_metadata_does_not_show() {
    let cluster = Cluster::with(|cluster| {
        cluster.broker(3).fenced = true;
        cluster.report(3).findings = vec![
            HealthFinding::derivable("not ready".to_owned()),
            HealthFinding::new(Verdict::Unknown, "not checked".to_owned()),
            HealthFinding::new(Verdict::Bad, "stalled".to_owned()),
        ];
    });
    assert_eq!(cluster.judged(ALL).1, "broker 3 is fenced and serves no requests\nstalled");
}

const ADVICE: &[Case] = &[
    ("1 partition moving", |cluster| {
        cluster.partition.isr = vec![1, 2];
        cluster.partition.adding = vec![3];
    }),
    ("broker 1 is draining, 1 replica left", |cluster| cluster.broker(1).draining = true),
    ("broker 2 is stopping", |cluster| cluster.broker(2).shutting_down = true),
    ("1 partition not led by the preferred leader", |cluster| cluster.partition.leader = Some(2)),
    ("fewer than 3 replicas: salaries/0", |cluster| cluster.place("salaries", &[1, 2])),
    ("in fewer racks than possible: salaries/0", |cluster| {
        cluster.place("salaries", &[1, 2]);
        cluster.broker(3).rack = Some("b".to_owned());
    }),
    ("__groups has 1 replica and could have 2", |cluster| {
        cluster.place("__groups", &[1]);
        cluster.broker(3).draining = true;
    }),
    ("alter salaries --set min_insync_replicas=2", |cluster| cluster.min_insync_replicas = 1),
    ("point is 0 s ago, except for 1 partition", |cluster| cluster.report(1).facts = None),
    ("backup: set it", |cluster| cluster.check(2).backup.warnings.push("set it".to_owned())),
    ("a copy of node 3", |cluster| cluster.facts(2).copies.push("a copy of node 3".to_owned())),
];

#[test]
fn advice_leaves_the_cluster_healthy_and_names_no_hidden_topic() {
    let usual = Cluster::healthy().advice(ALL);
    for (says, change) in ADVICE {
        let cluster = Cluster::with(change);
        let advice = cluster.advice(ALL);
        assert!(advice.contains(says) && !usual.contains(says), "{says} is not new in:\n{advice}");
        assert_eq!(cluster.judged(ALL).0, Verdict::Good, "{says}");
        assert!(!cluster.advice(Rights::NONE).contains("salaries"), "{says}");
    }
}

#[test]
fn the_backup_is_called_undamaged_only_if_every_leader_has_verified_it() {
    let advice = Cluster::healthy().advice(ALL);
    assert!(advice.contains("no damage found") && advice.ends_with("the last 3 h"), "{advice}");
    let doubts: [fn(&mut Cluster); 3] = [
        |cluster| cluster.check(1).backup.damaged_objects = 1,
        |cluster| cluster.check(1).backup.verified_age_ms = None,
        |cluster| cluster.check(1).backup.led_partitions = 0,
    ];
    for doubt in doubts {
        assert!(!Cluster::with(doubt).advice(ALL).contains("no damage"));
    }
}

#[test]
fn all_damage_that_a_broker_has_listed_is_named() {
    let cluster = Cluster::with(|cluster| {
        let problem = |index| ReplicaProblem::new("salaries", index, "corrupt", "bad".to_owned());
        let damage = &mut cluster.check(2).damage;
        damage.count = 101;
        damage.problems.extend((0..100).map(problem));
    });
    let text = cluster.judged(ALL).1;
    assert!(text.contains("salaries/99: bad\nbroker 2: 1 more problem"), "{text}");
    assert!(text.contains("`tidemark cluster health --deep`"), "{text}");
}
