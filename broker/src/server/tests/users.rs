//! Test helpers: authenticated clients, their ACLs, and resources for them to access.

use std::path::Path;

use bytes::Bytes;
use tidemark_controller::AccessChange;
use tidemark_protocol::{
    Failure, TopicPartition,
    api::Request,
    kafka::messages::{
        ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
        SaslHandshakeResponse,
    },
    messages::{
        AuthenticateRequest, CommitOffsetsRequest, CoordinatorKind, FindCoordinatorRequest,
        InitProducerIdRequest, Mechanism, OffsetToCommit, Operation, Pattern, Permission,
        ResourceKind, Rule, TransactionalProducer, Verifier,
    },
};
use tidemark_service::transactions::join::is_worth_another_try;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Duration, Instant, sleep},
};

use super::{
    harness::{Client, TestBroker, WAIT_MAX},
    kafka::{Kafka, text},
    kafka_logins::proof,
    rights::{change, until_enforced},
};

const PASSWORD: &str = "secret";
/// A user whose ACLs allow everything.
pub(super) const ROOT: &str = "root";
/// A user with only the ACLs that a test adds.
pub(super) const SHOP: &str = "shop";

pub(super) fn verifier() -> Verifier {
    Verifier::of_password(Mechanism::ScramSha256, PASSWORD, vec![1; 16], 4096)
}

/// An ACL that allows the operation to [`SHOP`]. A trailing `*` in the name matches anything.
pub(super) fn allow(operation: Operation, resource: ResourceKind, name: &str) -> Rule {
    let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
    Rule {
        resource,
        pattern: if prefix.is_some() { Pattern::Prefixed } else { Pattern::Literal },
        name: prefix.unwrap_or(name).to_owned(),
        user: SHOP.to_owned(),
        host: "*".to_owned(),
        operation,
        permission: Permission::Allow,
    }
}

/// The ACLs that allow [`ROOT`] everything.
pub(super) fn all() -> impl Iterator<Item = Rule> {
    ResourceKind::ALL.into_iter().map(|kind| {
        let name = if kind == ResourceKind::Cluster { "kafka-cluster" } else { "*" };
        Rule { user: ROOT.to_owned(), ..allow(Operation::All, kind, name) }
    })
}

/// A broker that enforces its rules and has both users, and a connection of a node.
pub(super) async fn with_users(dir: &Path, rules: Vec<Rule>) -> (TestBroker, Client) {
    let broker = TestBroker::start(dir).await;
    let mut node = broker.connect().await.introduced().await;
    let users = [ROOT, SHOP]
        .map(|user| (user.to_owned(), verifier()))
        .into_iter()
        .map(|(user, verifier)| AccessChange::SetVerifier { user, verifier });
    let rules = all().chain(rules).map(AccessChange::AddRule);
    let changes = users.chain(rules).chain([AccessChange::Enforce(true)]);
    change(&mut node, changes.collect()).await;
    until_enforced(&broker).await;
    (broker, node)
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    pub(super) async fn logged_in(mut self, user: &str) -> Self {
        let first = format!("n={user},r=client");
        let challenge = self.say(format!("n,,{first}")).await;
        let (proof, signature) = proof(&first, &challenge, PASSWORD);
        assert_eq!(self.say(proof).await, signature);
        self
    }

    async fn say(&mut self, message: String) -> String {
        let mechanism = Mechanism::ScramSha256;
        let request = AuthenticateRequest { mechanism, message: message.into_bytes() };
        let (answer, _) = self.call(&request, Bytes::new()).await;
        String::from_utf8(answer.unwrap().message).unwrap()
    }

    /// Sends a request, and retries while its coordinator is loading.
    pub(super) async fn ask<R: Request>(&mut self, request: &R) -> Result<R::Response, Failure> {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            match self.call(request, Bytes::new()).await.0 {
                Err(failure) if is_worth_another_try(failure.code) => {
                    assert!(Instant::now() < deadline, "{failure}");
                    sleep(Duration::from_millis(10)).await;
                }
                answer => return answer,
            }
        }
    }

    /// Creates the state of a group and of a transactional producer.
    pub(super) async fn leave_behind(
        &mut self,
        (group, transactional_id): (&str, &str),
        partitions: &[TopicPartition],
    ) {
        let kinds =
            [(CoordinatorKind::Group, group), (CoordinatorKind::Transaction, transactional_id)];
        for (kind, key) in kinds {
            let find = FindCoordinatorRequest { kind, key: key.to_owned(), timeout_ms: 10_000 };
            self.ask(&find).await.unwrap();
        }
        let to_commit = |partition: &TopicPartition| OffsetToCommit {
            partition: *partition,
            offset: 7,
            leader_epoch: None,
            metadata: String::new(),
        };
        let commit = CommitOffsetsRequest {
            group: group.to_owned(),
            member: None,
            offsets: partitions.iter().map(to_commit).collect(),
            timeout_ms: 10_000,
        };
        // The coordinator learns of new topics a moment later.
        let deadline = Instant::now() + WAIT_MAX;
        while self.ask(&commit).await.unwrap().partitions.iter().any(Result::is_err) {
            assert!(Instant::now() < deadline, "the topics stay unknown");
        }
        let producer = TransactionalProducer {
            transactional_id: transactional_id.to_owned(),
            transaction_timeout_ms: 60_000,
            expected: None,
        };
        let begin = InitProducerIdRequest { timeout_ms: 10_000, transaction: Some(producer) };
        self.ask(&begin).await.unwrap();
    }
}

impl Kafka {
    pub(super) async fn logged_in(mut self, user: &str) -> Self {
        let plain = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
        let _: SaslHandshakeResponse = self.call(ApiKey::SaslHandshake, 1, &plain).await;
        let message = Bytes::from(format!("\0{user}\0{PASSWORD}"));
        let message = SaslAuthenticateRequest::default().with_auth_bytes(message);
        let answer: SaslAuthenticateResponse =
            self.call(ApiKey::SaslAuthenticate, 2, &message).await;
        assert_eq!(answer.error_code, 0, "{:?}", answer.error_message);
        self
    }
}
