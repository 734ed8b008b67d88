//! Users and ACLs over the native protocol.

use std::{fs, os::unix::fs::PermissionsExt};

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode,
    messages::{
        ChangeAccessRequest, DescribeAccessRequest, Mechanism, Operation, Pattern, Permission,
        ResourceKind, Rule, UserDescription, Verifier,
    },
};

use super::harness::TestBroker;

fn rule(user: &str) -> Rule {
    Rule {
        resource: ResourceKind::Topic,
        pattern: Pattern::Literal,
        name: "orders".to_owned(),
        user: user.to_owned(),
        host: "*".to_owned(),
        operation: Operation::Write,
        permission: Permission::Allow,
    }
}

fn verifier() -> Verifier {
    let (salt, stored_key, server_key) = (vec![0xa1; 16], vec![0xb2; 32], vec![0xc3; 32]);
    Verifier { mechanism: Mechanism::ScramSha256, iterations: 4096, salt, stored_key, server_key }
}

/// The metadata contains the password verifiers.
#[tokio::test(flavor = "multi_thread")]
async fn the_metadata_directory_is_private() {
    let dir = tempfile::tempdir().unwrap();
    TestBroker::start(dir.path()).await.stop().await;
    let metadata = fs::metadata(dir.path().join("metadata")).unwrap();
    assert_eq!(metadata.permissions().mode() & 0o777, 0o700);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_right_on_the_cluster_covers_creating_and_deleting_a_denied_topic() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = broker.connect().await;
    let denied = Rule { operation: Operation::All, permission: Permission::Deny, ..rule("shop") };
    let (resource, name) = (ResourceKind::Cluster, "kafka-cluster".to_owned());
    let change = ChangeAccessRequest {
        set_verifiers: vec![("shop".to_owned(), verifier())],
        add_rules: vec![denied, Rule { resource, name, operation: Operation::All, ..rule("shop") }],
        timeout_ms: 10_000,
        ..ChangeAccessRequest::default()
    };
    client.call(&change, Bytes::new()).await.0.unwrap();
    let may = [Operation::Create, Operation::Delete, Operation::Alter]
        .map(|operation| (operation, ResourceKind::Topic, "orders".to_owned()));
    let question = DescribeAccessRequest { user: Some("shop".to_owned()), may: may.into() };
    assert_eq!(client.call(&question, Bytes::new()).await.0.unwrap().may, [true, true, false]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_change_of_users_and_acls_has_its_own_outcome() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut client = broker.connect().await;
    let change = ChangeAccessRequest {
        set_verifiers: ["shop", "a user", "audit"].map(|user| (user.to_owned(), verifier())).into(),
        add_rules: vec![rule("shop"), rule("audit")],
        timeout_ms: 10_000,
        ..ChangeAccessRequest::default()
    };
    let (changed, _) = client.call(&change, Bytes::new()).await;
    let outcomes = changed.unwrap().changes;
    let codes: Vec<_> =
        outcomes.iter().map(|one| one.as_ref().err().map(|error| error.code)).collect();
    assert_eq!(codes, [None, Some(ErrorCode::InvalidRequest), None, None, None]);

    let of_shop = DescribeAccessRequest {
        user: Some("shop".to_owned()),
        may: [Operation::Write, Operation::Describe, Operation::Read]
            .map(|operation| (operation, ResourceKind::Topic, "orders".to_owned()))
            .into(),
    };
    let (described, _) = client.call(&of_shop, Bytes::new()).await;
    let described = described.unwrap();
    let user = |name: &str| UserDescription {
        name: name.to_owned(),
        verifiers: vec![(Mechanism::ScramSha256, 4096)],
        salts: vec![tidemark_protocol::scram::to_text(&verifier().salt)],
        old_password_until_ms: None,
    };
    assert_eq!((described.users, described.rules), (vec![user("shop")], vec![rule("shop")]));
    assert_eq!((described.enforced, described.may), (false, vec![true, true, false]));

    // Enforcing ACLs would lock this client out.
    let enforce = ChangeAccessRequest { enforced: Some(true), ..ChangeAccessRequest::default() };
    let (refused, _) = client.call(&enforce, Bytes::new()).await;
    assert!(refused.unwrap_err().message.contains("lock you out"));

    // A new user of that name does not get the rights of the one before.
    let replace = ChangeAccessRequest {
        remove_users: vec!["shop".to_owned()],
        set_verifiers: vec![("shop".to_owned(), verifier())],
        timeout_ms: 10_000,
        ..ChangeAccessRequest::default()
    };
    let (replaced, _) = client.call(&replace, Bytes::new()).await;
    assert_eq!(replaced.unwrap().changes, [Ok(()), Ok(())]);
    let (described, _) = client.call(&DescribeAccessRequest::default(), Bytes::new()).await;
    let described = described.unwrap();
    assert_eq!(described.users, [user("audit"), user("shop")]);
    assert_eq!(described.rules, [rule("audit")]);
    broker.stop().await;
}
