//! How commands judge findings.

use tidemark_mirror_core::verdict::{Command, Finding, Invocation, Kind, Verdict};
use tidemark_protocol::messages::MirrorWaiver;

fn judge(command: Command, findings: &[Finding]) -> Verdict {
    Invocation { command, topics: &[], waivers: &[] }.judge(findings)
}

#[test]
fn a_forced_promotion_lists_every_finding_and_is_blocked_by_none() {
    let findings: Vec<_> = Kind::ALL.iter().map(|kind| kind.of_mirror("found")).collect();
    let verdict = judge(Command::ForcedPromote, &findings);
    assert!(!verdict.is_blocked() && !verdict.needs_operator);
    assert_eq!(verdict.warnings.len() + verdict.notes.len(), findings.len());
}

#[test]
fn a_promotion_of_some_topics_ignores_only_findings_about_others() {
    let topics = ["ord*".to_owned()];
    let some = Invocation { command: Command::Promote, topics: &topics, waivers: &[] };
    for kind in Kind::ALL {
        let about = |topic| {
            [kind.of_topic(topic, "a"), kind.of_partition(topic, 1, "b"), kind.naming(topic, "c")]
        };
        let own = [&about("orders")[..], &[kind.of_mirror("d")]].concat();
        let all = [&own[..], &about("prices")].concat();
        assert_eq!(some.judge(&all), judge(Command::Promote, &own), "{kind:?}");
    }
}

#[test]
fn the_dry_run_of_a_fail_back_foresees_all_that_needs_an_operator_in_either_step() {
    for kind in Kind::ALL {
        let needs_operator = |command| judge(command, &[kind.of_mirror("found")]).needs_operator;
        let in_a_step = needs_operator(Command::Start) || needs_operator(Command::Promote);
        assert_eq!(needs_operator(Command::FailBack), in_a_step, "{kind:?}");
    }
}

#[test]
fn a_waiver_answers_one_kind_and_leaves_a_warning() {
    let findings =
        [Kind::OlderRecords.of_topic("orders", "older"), Kind::OpenCluster.of_mirror("open")];
    let waivers = &[MirrorWaiver::OlderRecords];
    let verdict = Invocation { command: Command::Start, topics: &[], waivers }.judge(&findings);
    assert_eq!(verdict.warnings, ["orders: older"]);
    assert!(matches!(&verdict.blockers[..], [it] if it.ends_with("--allow-open")), "{verdict:?}");
}

#[test]
fn alike_findings_share_a_line_and_those_for_the_operator_come_first() {
    let behind = |partition| Kind::Behind.of_partition("orders", partition, "behind");
    let mut findings = vec![behind(10), behind(2), behind(10)];
    assert!(!judge(Command::Promote, &findings).needs_operator);
    findings.push(Kind::Stopped.naming("prices", "stopped"));
    let verdict = judge(Command::Promote, &findings);
    assert_eq!(verdict.blockers, ["stopped", "orders/2, orders/10: behind"]);
    assert!(verdict.needs_operator);
}
