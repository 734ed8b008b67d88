//! Has a running cluster upload what a restore depends on.

use std::time::{Duration, Instant};

use tidemark_client::{Admin, AdminError};

use crate::format::progress;

/// An open transaction or an offline partition must not delay the restore for long.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// Only the whole backup's lag includes the catalog, which has to name a new topic. So that is awaited first.
const CATALOG_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) enum Wanted<'a> {
    /// A new consistent cut.
    Cut,
    /// The records that these topics had so long ago. Other topics delay nothing.
    Records(&'a [&'a str], Duration),
}

/// The error says why the bucket does not have it.
pub(super) async fn await_upload(admin: &Admin, wanted: Wanted<'_>) -> Result<(), String> {
    let began = Instant::now();
    let waiting = progress::Status::new();
    let mut last_problem = None;
    waiting.show("copying the newest records to the bucket".to_owned());
    let copying = async {
        loop {
            match is_uploaded(admin, wanted, began, &mut last_problem).await {
                Ok(true) => return,
                // The restore reports that itself.
                Err(error) if error.code().is_some_and(|code| !code.is_retriable()) => return,
                Ok(false) => {}
                // An error can pass, such as that of a broker that has just stopped.
                Err(error) => last_problem = Some(error.to_string()),
            }
            // Polls, because no event tells when the bucket has caught up.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let outcome = tokio::time::timeout(WAIT_MAX, copying).await;
    outcome.map_err(|_elapsed| {
        let cause = last_problem.map_or_else(String::new, |problem| format!(" ({problem})"));
        format!("the backup has not caught up{cause}; see `tidemark bucket status`")
    })
}

async fn is_uploaded(
    admin: &Admin,
    wanted: Wanted<'_>,
    began: Instant,
    problem: &mut Option<String>,
) -> Result<bool, AdminError> {
    let waited = began.elapsed();
    let whole = match wanted {
        Wanted::Cut => admin.sync_backup(began).await?,
        Wanted::Records(..) => admin.describe_backup(true).await?,
    };
    *problem = whole.problems.first().cloned();
    let age = if let Wanted::Records(_, age) = wanted { age } else { Duration::ZERO };
    let has_all = whole.url.is_none() || whole.unprotected == 0 && whole.lag <= waited + age;
    let names = match wanted {
        Wanted::Records(names, _) if !has_all && waited >= CATALOG_WAIT => names,
        _ => return Ok(has_all),
    };
    let topics =
        admin.metadata(Some(names.iter().map(|&name| name.to_owned()).collect())).await?.topics;
    for topic in &topics {
        let own = admin.describe_topic_backup(topic).await?;
        if own.unprotected > 0 || own.lag > waited + age {
            return Ok(false);
        }
    }
    Ok(true)
}
