//! Brings a running cluster's backup up to date where a restore depends on that.

use std::time::{Duration, Instant};

use tidemark_client::Admin;

use super::report::Restored;
use crate::format::progress;

/// An open transaction or an offline partition of another topic must not delay the restore for long.
const WAIT_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the bucket has every offset that was committed before this call, or else adds a warning.
pub(super) async fn await_offsets(admin: &Admin, report: &mut Restored) {
    let consequence = "offsets and queue progress from after its recovery point may be missing";
    await_backup(admin, report, "the newest group offsets", consequence).await;
}

/// Waits until the bucket has the schema ids that the restore has reserved, or else adds a warning. A
/// later restore of this cluster must know them, to reserve other ones.
pub(super) async fn await_schema_ids(admin: &Admin, report: &mut Restored) {
    let consequence = "it may lack the reserved schema ids, and no schema should be registered yet";
    await_backup(admin, report, "the reserved schema ids", consequence).await;
}

async fn await_backup(admin: &Admin, report: &mut Restored, what: &str, consequence: &str) {
    let (began, waiting) = (Instant::now(), progress::Status::new());
    waiting.show(format!("copying {what} to the bucket"));
    let copying = async {
        loop {
            let waited = began.elapsed();
            // An error can pass, such as that of a broker that has just stopped.
            let backup = admin.describe_backup(true).await;
            if backup.is_ok_and(|it| it.unprotected == 0 && it.lag <= waited) {
                return;
            }
            // Polls, because no event tells when the bucket has caught up.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(WAIT_MAX, copying).await.is_err() {
        let warning =
            format!("the backup has not caught up, so {consequence}; see `tidemark bucket status`");
        report.warnings.push(warning);
    }
}
