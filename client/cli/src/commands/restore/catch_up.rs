//! Brings a running cluster's backup up to date where a restore depends on that.

use std::time::{Duration, Instant};

use tidemark_client::{Admin, AdminError, Backup};
use tidemark_protocol::{TimestampMs, ids::GROUPS_TOPIC};

use super::report::Restored;
use crate::{format::progress, session};

/// An open transaction or an offline partition of another topic must not delay the restore for long.
const WAIT_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the bucket has to have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    /// Only group offsets and queue progress, so that an open transaction in some topic delays nothing.
    Offsets,
    /// Everything that was committed, with group offsets and trims.
    Records,
    /// A consistent cut of that too.
    ConsistentCut,
}

/// Waits until the bucket has the state of `at_ms`, or of now. The error says why it does not.
pub(super) async fn await_state(
    admin: &Admin,
    wanted: Wanted,
    at_ms: Option<TimestampMs>,
) -> Result<(), String> {
    let age_ms = at_ms.map_or(0, |at_ms| session::now_ms().abs_diff(at_ms));
    await_backup(admin, "the newest records and offsets", wanted, Duration::from_millis(age_ms))
        .await
}

/// Waits until the bucket has the schema ids that the restore has reserved, or else adds a warning. A
/// later restore of this cluster must know them, to reserve other ones.
pub(super) async fn await_schema_ids(admin: &Admin, report: &mut Restored) {
    if let Err(why) =
        await_backup(admin, "the reserved schema ids", Wanted::Records, Duration::ZERO).await
    {
        let consequence = "register no schema yet, because the backup may lack the reserved ids";
        report.warnings.push(format!("{consequence}: {why}"));
    }
}

/// `age`: how long before this call the wanted state was.
async fn await_backup(
    admin: &Admin,
    what: &str,
    wanted: Wanted,
    age: Duration,
) -> Result<(), String> {
    let (began, waiting, mut last_error) = (Instant::now(), progress::Status::new(), None);
    waiting.show(format!("copying {what} to the bucket"));
    let copying = async {
        loop {
            let lag_max = began.elapsed() + age;
            let described = match wanted {
                Wanted::Offsets => describe_groups_backup(admin).await,
                Wanted::Records => admin.describe_backup(true).await,
                Wanted::ConsistentCut => admin.sync_backup(began).await,
            };
            let has_state = |backup: &Backup| {
                let has_cut = wanted != Wanted::ConsistentCut
                    || backup.consistent_lag.is_some_and(|lag| lag <= lag_max);
                backup.url.is_none() || backup.unprotected == 0 && backup.lag <= lag_max && has_cut
            };
            match described {
                Ok(backup) if has_state(&backup) => return,
                // The restore reports that itself.
                Err(error) if error.code().is_some_and(|code| !code.is_retriable()) => return,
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

/// Starts all uploads, and describes that of the groups, if the user may see their topic.
async fn describe_groups_backup(admin: &Admin) -> Result<Backup, AdminError> {
    let mut backup = admin.describe_backup(true).await?;
    let topics = admin.metadata(Some(vec![GROUPS_TOPIC.to_owned()])).await?.topics;
    if let Some(groups) = topics.first() {
        let own = admin.describe_topic_backup(groups).await;
        (backup.lag, backup.unprotected) = (own.lag, own.unprotected);
    }
    Ok(backup)
}
