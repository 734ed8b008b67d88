//! Brings a running cluster's backup up to date where a restore depends on that.

use std::time::{Duration, Instant};

use tidemark_client::Admin;

use super::report::Restored;
use crate::format::progress;

/// An open transaction or an offline partition of another topic must not delay the restore for long.
const WAIT_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the bucket has every offset that was committed before this call, or else adds a shortfall.
pub(super) async fn await_offsets(admin: &Admin, report: &mut Restored) {
    if let Err(why) = await_backup(admin, "the newest group offsets").await {
        report
            .shortfalls
            .push(format!("group offsets and queue progress may be older ones: {why}"));
    }
}

/// Waits until the bucket has the schema ids that the restore has reserved, or else adds a warning. A
/// later restore of this cluster must know them, to reserve other ones.
pub(super) async fn await_schema_ids(admin: &Admin, report: &mut Restored) {
    if let Err(why) = await_backup(admin, "the reserved schema ids").await {
        let consequence = "register no schema yet, because the backup may lack the reserved ids";
        report.warnings.push(format!("{consequence}: {why}"));
    }
}

async fn await_backup(admin: &Admin, what: &str) -> Result<(), String> {
    let (began, waiting, mut last_error) = (Instant::now(), progress::Status::new(), None);
    waiting.show(format!("copying {what} to the bucket"));
    let copying = async {
        loop {
            let waited = began.elapsed();
            match admin.describe_backup(true).await {
                Ok(backup) if backup.unprotected == 0 && backup.lag <= waited => return,
                Ok(backup) => last_error = backup.problems.into_iter().next(),
                // An error can pass, such as that of a broker that has just stopped.
                Err(error) => last_error = Some(error.to_string()),
            }
            // Polls, because no event tells when the bucket has caught up.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let outcome = tokio::time::timeout(WAIT_MAX, copying).await;
    outcome.map_err(|_elapsed| {
        let cause = last_error.map_or_else(String::new, |error| format!(" ({error})"));
        format!("the backup has not caught up{cause}; see `tidemark bucket status`")
    })
}
