//! Waits for the restored partitions that their leaders download. Only that download reads the contents
//! of their objects, so a restore has not succeeded before it ends.

use std::time::{Duration, Instant};

use tidemark_client::{Admin, OffsetSpec};
use tidemark_protocol::{ErrorCode, PartitionIndex};

use super::report::Restored;
use crate::format::{progress, quantity};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A leader that has died must not hold up the next check for long.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Reports the partitions that cannot be downloaded. Gives up once none has advanced for `stall_timeout`.
pub(super) async fn await_all(
    admin: &Admin,
    partitions: Vec<(String, PartitionIndex)>,
    stall_timeout: Duration,
    report: &mut Restored,
) {
    let question = |(topic, partition)| (topic, partition, OffsetSpec::Latest);
    let mut pending: Vec<_> = partitions.into_iter().map(question).collect();
    // The error of a partition that is being downloaded names the offset that it has reached.
    let (mut reasons, mut advanced_at) = (Vec::new(), Instant::now());
    let (admin, waiting) = (admin.clone().with_timeout(CHECK_TIMEOUT), progress::Status::new());
    while !pending.is_empty() {
        let count = quantity::counted(pending.len() as u64, "partition");
        if advanced_at.elapsed() >= stall_timeout {
            let reason = reasons.first().map_or("no broker responds", String::as_str);
            return report.shortfalls.push(format!(
                "the download of {count} does not advance: {reason}; see `tidemark bucket status`"
            ));
        }
        waiting.show(format!("everything else is restored; downloading {count}"));
        if let Ok(outcomes) = admin.list_offsets_once(&pending).await {
            let (before, asked) = (std::mem::take(&mut reasons), std::mem::take(&mut pending));
            for (question, outcome) in asked.into_iter().zip(outcomes) {
                let Err(error) = outcome else { continue };
                let name = format!("{}/{}", question.0, question.1);
                match error.code() {
                    Some(ErrorCode::CorruptData) => report.shortfalls.push(error.to_string()),
                    Some(code) if !error.is_retriable() && !may_be_early(code) => report
                        .shortfalls
                        .push(format!("the download of {name} cannot be confirmed: {error}")),
                    _ => {
                        reasons.push(error.to_string());
                        pending.push(question);
                    }
                }
            }
            if reasons != before {
                advanced_at = Instant::now();
            }
        }
        if !pending.is_empty() {
            // Polls, because no event tells when a download has ended.
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Whether the error may come from a broker that has not learned of the new topic yet.
fn may_be_early(code: ErrorCode) -> bool {
    code == ErrorCode::UnknownTopicOrPartition
}
