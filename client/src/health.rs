//! Fetches a cluster's health from the brokers, which judge it.
//!
//! Invariant: the client adds only missing evidence, such as a broker that it cannot reach. So the
//! verdict is never better than that of the brokers, and is `degraded` only if they say so.

use futures_util::future::join_all;
use tidemark_protocol::{
    BrokerId, ErrorCode,
    messages::{DescribeHealthResponse, HealthFinding, MetadataResponse, Verdict},
};
use tokio::time::Instant;

use crate::{admin::Admin, cluster::ATTEMPT_MIN, error::AdminError};

/// What the verdict of a broker that gives no advice leaves out.
const LIMITS_OF_0_5_0: &str = "a broker of release 0.5.0 has judged the cluster: it counts problems \
    without naming them, gives no advice, and does not compare bucket_url or check the replication \
    factors of internal topics; the tidemark command of that release does";

/// A cluster's health. See [`Admin::health`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    pub verdict: Verdict,
    /// What is wrong or unknown, each in a sentence. It is empty exactly if the verdict is good.
    pub problems: Vec<String>,
    /// Moves, drains and advice: no problems.
    pub notes: Vec<String>,
    pub brokers: usize,
    pub topics: usize,
    pub partitions: usize,
}

impl Admin {
    /// Reports whether the cluster serves its clients. It needs no active controller.
    ///
    /// # Errors
    /// When no broker responds, or the user may not describe the cluster. A single broker that does not
    /// respond makes the verdict unknown.
    pub async fn health(&self) -> Result<Health, AdminError> {
        let call = &self.begin_call();
        let (metadata, lacks_topics) = metadata(call).await?;
        let unfenced = metadata.brokers.iter().filter(|broker| !broker.fenced);
        let probes = join_all(unfenced.map(|broker| probe(call, broker.id)));
        let (probes, judged) = tokio::join!(probes, call.describe_health(&metadata));
        let DescribeHealthResponse { mut findings, advice, .. } = match judged {
            Ok(response) => response,
            Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => return Err(error),
            Err(error) => {
                let missing = unknown(format!("no broker has given its verdict: {error}"));
                DescribeHealthResponse::new(vec![missing], Vec::new())
            }
        };
        findings.extend(probes.into_iter().flatten().chain(lacks_topics));
        let mut health = Health {
            verdict: Verdict::of(&findings),
            problems: Vec::new(),
            notes: advice.unwrap_or_else(|| vec![LIMITS_OF_0_5_0.to_owned()]),
            brokers: metadata.brokers.len(),
            topics: metadata.topics.len(),
            partitions: metadata.topics.iter().map(|topic| topic.partitions.len()).sum(),
        };
        for finding in findings {
            let is_note = finding.verdict == Verdict::Good;
            let list = if is_note { &mut health.notes } else { &mut health.problems };
            list.push(finding.message);
        }
        Ok(health)
    }
}

/// The metadata, and the reason if it lacks the topics.
async fn metadata(call: &Admin) -> Result<(MetadataResponse, Option<HealthFinding>), AdminError> {
    Ok(match call.whole_cluster_once().await {
        Ok(metadata) => (metadata, None),
        // A node without metadata describes no topics, and that is the time to ask for health.
        Err(error) if error.code() == Some(ErrorCode::NotReady) => {
            (call.metadata(Some(Vec::new())).await?, Some(unknown(error.to_string())))
        }
        Err(error) if Instant::now() + ATTEMPT_MIN > call.deadline() => return Err(error),
        Err(_) => (call.whole_cluster().await?, None),
    })
}

/// Brokers may reach each other although this client does not reach them.
async fn probe(call: &Admin, id: BrokerId) -> Option<HealthFinding> {
    let error = call.describe_broker(Some(id), false).await.err()?;
    Some(unknown(format!("broker {id} is not responding: {error}")))
}

const fn unknown(message: String) -> HealthFinding {
    HealthFinding::new(Verdict::Unknown, message)
}
