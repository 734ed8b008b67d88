//! Where a node protects records less than its operator may think.
//!
//! Invariant: none of this fails health until all nodes are upgraded, because release 0.5.0 can have left
//! it, and a rolling upgrade waits for a healthy cluster.

use tidemark_node::monitor::task::world_readable::Exposed;
use tidemark_protocol::messages::{HealthFinding, Verdict};
use tidemark_runtime::config::value::SecurityTransition;

use crate::broker::Broker;

pub(super) fn findings(broker: &Broker) -> Vec<HealthFinding> {
    let exposed = broker.monitor.evidence().world_readable.clone();
    let mut findings: Vec<_> = access(broker).into_iter().chain(exposed.iter().map(file)).collect();
    if !findings.is_empty() && !broker.is_cluster_upgraded() {
        for finding in &mut findings {
            finding.verdict = Verdict::Good;
        }
    }
    findings
}

fn access(broker: &Broker) -> Option<HealthFinding> {
    let tls = broker.tls.as_ref()?;
    broker.require_current().ok()?;
    let (verdict, message) = if broker.image().access().enforced {
        tls.is_new().then_some((
            Verdict::Good,
            "until every node is up and has a `security_dir`, any client can pose as a node",
        ))?
    } else if broker.config.security_transition == SecurityTransition::Open {
        (
            Verdict::Good,
            "the transition is open, so any client can do anything; `tidemark cluster \
             enforce-access` ends it",
        )
    } else {
        (
            Verdict::Bad,
            "it has a `security_dir`, but ACLs are not enforced, so any client can do anything; run \
             `tidemark cluster enforce-access`, or accept that with `security_transition = \"open\"`",
        )
    };
    Some(HealthFinding::new(verdict, message.to_owned()))
}

fn file(exposed: &Exposed) -> HealthFinding {
    let (verdict, path, risk) = match exposed {
        Exposed::Records(path) => (Verdict::Bad, path, "with the records in it"),
        Exposed::Directory(path) => (Verdict::Good, path, "although the records in it are not"),
        Exposed::Password(path) => (Verdict::Bad, path, "with the password in it"),
    };
    let path = path.display();
    HealthFinding::new(verdict, format!("{path} is world-readable, {risk}; run `chmod o= {path}`"))
}
