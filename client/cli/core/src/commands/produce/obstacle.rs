//! Reports the cause of a delay while records are held up. The producer retries silently, which
//! suits an application, but an interactive user needs to know why there is no progress.

use std::{convert::Infallible, time::Duration};

use tidemark_client::{ProduceError, Producer};
use tidemark_protocol::ErrorCode;

use crate::{
    exit::CliError,
    format::{output, quantity},
};

/// Shorter delays, such as a failover, are not reported.
const REPORT_AFTER: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Never returns; drop it when all records are sent.
pub(super) async fn report(producer: &Producer) -> Infallible {
    let mut reporter = Reporter::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Some(line) = reporter.line(producer.obstacle()) {
            output::note(line);
        }
    }
}

/// Remembers the last report, so that nothing is reported twice.
#[derive(Debug, Default)]
struct Reporter {
    /// The kind of the last obstacle; `None` when there is none.
    reported: Option<&'static str>,
}

impl Reporter {
    fn line(&mut self, obstacle: Option<(Duration, ProduceError)>) -> Option<String> {
        let obstacle = obstacle.filter(|(waited, _)| *waited >= REPORT_AFTER);
        let Some((waited, error)) = obstacle else {
            return self.reported.take().map(|_| "delivery has resumed".to_owned());
        };
        let kind = error.code().map_or("no answer", ErrorCode::name);
        if self.reported.replace(kind) == Some(kind) {
            return None;
        }
        let error = CliError::from(error);
        let hint = error.hint.map_or_default(|hint| format!("\n  hint: {hint}"));
        let waited = quantity::duration(waited);
        Some(format!("retrying for {waited}: {}{hint}", error.message))
    }
}

#[cfg(test)]
mod tests {
    use tidemark_client::RequestError;
    use tidemark_protocol::Failure;

    use super::*;

    fn obstacle(seconds: u64, code: ErrorCode) -> (Duration, ProduceError) {
        let source = RequestError::Refused(Failure::new(code, "2 of 3 replicas are missing"));
        let (topic, partition, maybe_written) = ("orders".into(), 3, false);
        let error = ProduceError::Request { topic, partition, source, maybe_written };
        (Duration::from_secs(seconds), error)
    }

    #[test]
    fn an_obstacle_is_reported_once_and_so_is_its_end() {
        let mut reporter = Reporter::default();
        let few = ErrorCode::NotEnoughReplicas;
        assert_eq!(reporter.line(None), None);
        assert_eq!(reporter.line(Some(obstacle(1, few))), None);
        let reported = reporter.line(Some(obstacle(3, few))).unwrap();
        for says in ["retrying for 3.00s", "orders/3", "replicas are missing", "cluster health"] {
            assert!(reported.contains(says), "{says:?} is missing in {reported}");
        }
        assert_eq!(reporter.line(Some(obstacle(4, few))), None);
        assert!(reporter.line(Some(obstacle(5, ErrorCode::DiskFull))).is_some());
        assert_eq!(reporter.line(None).as_deref(), Some("delivery has resumed"));
        assert_eq!(reporter.line(None), None);
    }
}
