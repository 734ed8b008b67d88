//! Connects to the cluster, and turns the client library's errors into messages with hints.

use std::time::Duration;

use tidemark_client::{
    Admin, AdminError, Client, ClientConfig, ConnectError, ConsumeError, GroupError, ProduceError,
    RequestError, TransactionError,
    target::{Target, TargetError},
};
use tidemark_protocol::ids::{AUDIT_TOPIC, AUDIT_TOPIC_ALIAS};
use tidemark_protocol::{
    ErrorCode, TimestampMs,
    messages::{MetadataResponse, TopicMetadata},
};

use crate::{
    exit::{CliError, Exit},
    format::output::Output,
};

/// Time limit for the cluster's answers when `--timeout` is not given.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The values of the global flags.
#[derive(Debug)]
pub struct Session {
    pub target: Target,
    /// The profile that was chosen, or that lists one of the target's addresses.
    pub profile: Option<String>,
    /// `None`: the default of the verb.
    pub timeout: Option<Duration>,
    pub output: Output,
}

impl Session {
    /// The session of a command that needs no cluster.
    pub fn local(timeout: Option<Duration>, output: Output) -> Self {
        Self { target: Target::default(), profile: None, timeout, output }
    }

    /// Connects to the first broker that answers.
    pub async fn client(&self) -> Result<Client, CliError> {
        let config = ClientConfig {
            client_id: "tidemark-cli".to_owned(),
            connect_timeout: self.timeout.unwrap_or(TIMEOUT),
            request_timeout: self.timeout.unwrap_or(TIMEOUT),
            ..ClientConfig::default()
        };
        Ok(Box::pin(self.target.connect(config)).await?)
    }

    /// Names the cluster for people: by its id, its profile and its addresses.
    pub fn cluster_name(&self, cluster_id: &str) -> String {
        let profile = self.profile.as_ref().map(|name| format!("profile {name}, "));
        let brokers = self.target.brokers().join(",");
        format!("cluster {cluster_id} ({}at {brokers})", profile.unwrap_or_default())
    }

    pub async fn admin(&self) -> Result<Admin, CliError> {
        Ok(self.client().await?.admin())
    }
}

/// The current time, in milliseconds since the Unix epoch.
pub fn now_ms() -> TimestampMs {
    jiff::Timestamp::now().as_millisecond()
}

/// Fetches a topic's partitions and leaders. If it does not exist, the error suggests similar
/// names.
pub async fn topic(admin: &Admin, name: &str) -> Result<TopicMetadata, CliError> {
    let mut found = admin.metadata(Some(vec![name.to_owned()])).await?.topics;
    match found.pop() {
        Some(topic) => Ok(topic),
        // The metadata also omits a topic that the user has no ACL for.
        None => match admin.describe_topic(name).await {
            Err(error) if error.code() == Some(ErrorCode::TopicNotAuthorized) => Err(error.into()),
            _ => Err(unknown_topic(name, &admin.metadata(None).await?)),
        },
    }
}

/// The error for a topic that does not exist, with similar names.
pub fn unknown_topic(name: &str, known: &MetadataResponse) -> CliError {
    let error = CliError::new(Exit::NotFound, format!("no topic `{name}`"));
    if name.contains([':', '@']) {
        return error.with_hint(format!("to give a position, write `--offset {name}`"));
    }
    let is_name = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if !name.chars().all(is_name) {
        return error
            .with_hint("this is not a valid topic name; `tidemark topic list` shows all topics");
    }
    if name == AUDIT_TOPIC_ALIAS {
        return error.with_hint(format!("this name is for Kafka's clients; use `{AUDIT_TOPIC}`"));
    }
    let near = near_names(name, known.topics.iter().map(|topic| topic.name.as_str()));
    if near.is_empty() {
        error.with_hint(format!(
            "create it with `tidemark topic create {name}`; `tidemark topic list` shows all topics"
        ))
    } else {
        error.with_hint(format!("did you mean {}?", near.join(" or ")))
    }
}

/// Up to three names that differ from `name` by a typo, the most similar first.
fn near_names<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut near: Vec<(usize, &str)> = known
        .map(|candidate| (strsim::damerau_levenshtein(name, candidate), candidate))
        .filter(|(distance, candidate)| {
            *distance <= 1 + name.len().max(candidate.len()) / 4
                || (name.len() >= 3 && candidate.contains(name))
        })
        .collect();
    near.sort_unstable();
    near.into_iter().take(3).map(|(_, candidate)| format!("`{candidate}`")).collect()
}

impl From<TargetError> for CliError {
    fn from(TargetError { message, hint, connection }: TargetError) -> Self {
        let error = connection.map_or_else(|| Self::usage(message), Self::from);
        Self { hint: hint.or(error.hint), ..error }
    }
}

impl From<ConnectError> for CliError {
    fn from(error: ConnectError) -> Self {
        let exit = match error {
            ConnectError::TimedOut { .. } => Exit::Timeout,
            ConnectError::NoBootstrap | ConnectError::BadAddress { .. } => Exit::Usage,
            _ => Exit::Error,
        };
        let hint = match error {
            ConnectError::NotTidemark { .. } => {
                "check the port in --brokers: clients usually connect to 9092; 9644 is for HTTP only"
            }
            ConnectError::NoBootstrap | ConnectError::BadAddress { .. } => {
                "use host:port, such as --brokers 127.0.0.1:9092; separate several with commas"
            }
            ConnectError::Unadvertised { .. } => {
                "set the broker's `advertised_address` to an address that is reachable from \
                 here; in a container, that is the published port, such as 127.0.0.1:19592"
            }
            ConnectError::Insecure { .. } => {
                "pass the CA certificate with --ca, or set TIDEMARK_SECURITY_DIR to connect as \
                 the administrator; see `docs/operations/security.md`"
            }
            ConnectError::NoCredentials { .. } => "check the file of --login or --token-file",
            ConnectError::LoginRefused { .. } | ConnectError::CredentialsOutdated { .. } => {
                "the broker's log says whether the user or the password is wrong; `tidemark user list` shows all users"
            }
            ConnectError::Metadata { .. } => {
                "if the broker requires authentication, pass a credentials file with --login, or \
                 set TIDEMARK_SECURITY_DIR to connect as the administrator"
            }
            ConnectError::NotReady { .. } => {
                "start the missing nodes; `/health/ready` on a node's HTTP port says what it waits for"
            }
            ConnectError::OldBroker { .. } => {
                "the `tidemark` of release 0.5.0 works with older brokers; see \
                 `docs/operations/upgrading.md`"
            }
            ConnectError::Refused { ref source, .. }
                if source.kind() != std::io::ErrorKind::ConnectionRefused =>
            {
                "check --brokers or TIDEMARK_BROKERS, and the broker's log"
            }
            ConnectError::UnknownBroker { .. } => "`tidemark broker list` shows all brokers",
            _ => {
                "start a broker with `tidemarkd`, or specify one with --brokers or \
                 TIDEMARK_BROKERS"
            }
        };
        Self::new(exit, error.to_string()).with_hint(hint)
    }
}

impl From<RequestError> for CliError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Connect(error) => error.into(),
            RequestError::Refused(failure) => Self::from_failure(&failure),
            RequestError::TimedOut { .. } => unanswered(
                Exit::Timeout,
                &error,
                "the broker accepts connections but may be busy; raise --timeout, or see `tidemark cluster health`",
            ),
            RequestError::ConnectionLost { .. } => unanswered(
                Exit::Error,
                &error,
                "the broker has stopped or restarted; `tidemark cluster health --wait 30s` waits for it",
            ),
            _ => Self::error(error.to_string()),
        }
    }
}

fn unanswered(exit: Exit, error: &RequestError, hint: &str) -> CliError {
    let doubt =
        "; if the request was a change, it may have taken effect, so check before you retry";
    let doubt = if error.is_indeterminate() { doubt } else { "" };
    CliError::new(exit, error.to_string()).with_hint(format!("{hint}{doubt}"))
}

impl From<AdminError> for CliError {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Request(error) => error.into(),
            AdminError::UnknownTopic { .. } | AdminError::UnknownPartition { .. } => {
                Self::new(Exit::NotFound, error.to_string())
                    .with_hint("`tidemark topic list` shows all topics")
            }
            AdminError::NoLeader { .. } => Self::error(error.to_string())
                .with_hint("`tidemark cluster health` lists the missing brokers"),
            _ => Self::error(error.to_string()),
        }
    }
}

impl From<ProduceError> for CliError {
    fn from(error: ProduceError) -> Self {
        let message = error.to_string();
        match error {
            ProduceError::Request { source, .. } | ProduceError::Lookup { source, .. } => {
                Self { message, ..Self::from(source) }
            }
            ProduceError::UnknownTopic { .. } | ProduceError::UnknownPartition { .. } => {
                Self::new(Exit::NotFound, message)
            }
            ProduceError::DeliveryTimedOut { last: Some(last), .. } => {
                let hint = Self::from((*last).clone()).hint;
                Self { exit: Exit::Timeout, message, hint }
            }
            ProduceError::DeliveryTimedOut { last: None, .. } => Self::new(Exit::Timeout, message)
                .with_hint(
                    "see `tidemark cluster health`; records that were sent may still be written",
                ),
            ProduceError::RecordTooLarge { .. } => Self::new(Exit::Usage, message),
            _ => Self::error(message),
        }
    }
}

impl From<TransactionError> for CliError {
    fn from(error: TransactionError) -> Self {
        let message = error.to_string();
        match error {
            TransactionError::Produce(error) => error.into(),
            TransactionError::Request { source, .. } => Self { message, ..source.into() },
            _ => Self::error(message),
        }
    }
}

impl From<ConsumeError> for CliError {
    fn from(error: ConsumeError) -> Self {
        let message = error.to_string();
        match error {
            ConsumeError::Request(error) => error.into(),
            ConsumeError::Refused { failure, .. } => {
                Self { message, ..Self::from_failure(&failure) }
            }
            ConsumeError::UnknownTopic { .. } | ConsumeError::UnknownPartition { .. } => {
                Self::new(Exit::NotFound, message)
            }
            ConsumeError::OffsetOutOfRange { .. } => Self::new(Exit::Conflict, message)
                .with_hint("the records have been deleted; start again with --offset start"),
            _ => Self::error(message),
        }
    }
}

impl From<GroupError> for CliError {
    fn from(error: GroupError) -> Self {
        match error {
            GroupError::Request(error) => error.into(),
            GroupError::Consume(error) => error.into(),
            GroupError::CommitRefused { failure } => Self::from_failure(&failure),
            GroupError::NothingCommitted { .. } => Self::new(Exit::NotFound, error.to_string()),
            _ => Self::error(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_was_sent_may_have_taken_effect() {
        for sent in [false, true] {
            let (address, after) = ("a:1".into(), Duration::ZERO);
            let error = RequestError::TimedOut { address, api: "seek_group", after, sent };
            assert_eq!(CliError::from(error).hint.unwrap().contains("may have taken effect"), sent);
        }
    }

    #[test]
    fn a_misspelt_topic_finds_similar_names() {
        let known = ["orders", "orders-archive", "payments", "audit"];
        let near = |name| near_names(name, known.into_iter());
        assert_eq!(near("ordres"), ["`orders`"]);
        assert_eq!(near("order"), ["`orders`", "`orders-archive`"]);
        assert_eq!(near("paymetns"), ["`payments`"]);
        assert!(near("telemetry").is_empty());
    }
}
