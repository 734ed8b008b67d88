//! Brings a running cluster's backup up to date before a restore reads group offsets from it.

use std::time::{Duration, Instant};

use tidemark_client::Admin;

use super::report::Restored;
use crate::format::progress;

/// An open transaction or an offline partition of another topic must not delay the restore for long.
const WAIT_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the bucket has every offset that was committed before this call, or else adds a warning.
pub(super) async fn await_offsets(admin: &Admin, report: &mut Restored) {
    let (began, waiting) = (Instant::now(), progress::Status::new());
    waiting.show("copying the newest group offsets to the bucket".to_owned());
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
        report.warnings.push(
            "the backup has not caught up, so offsets and queue progress from after its recovery \
             point may be missing; see `tidemark bucket status`"
                .to_owned(),
        );
    }
}
