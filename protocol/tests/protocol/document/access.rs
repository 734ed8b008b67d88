//! Sample messages for users and ACLs.

use tidemark_protocol::messages::*;

use super::samples::{Sample, api, failure, part, required_fields};

pub(crate) fn all(all: &mut Vec<Sample>) {
    let rule = Rule {
        resource: ResourceKind::Topic,
        pattern: Pattern::Prefixed,
        name: "orders".to_owned(),
        user: "shop".to_owned(),
        host: "*".to_owned(),
        operation: Operation::Write,
        permission: Permission::Allow,
    };
    part(all, &rule);
    let verifier = Verifier {
        mechanism: Mechanism::ScramSha256,
        iterations: 4096,
        salt: vec![1; 16],
        stored_key: vec![2; 32],
        server_key: vec![3; 32],
    };
    // Its `Debug` leaves the keys out.
    let fields = ["mechanism", "iterations", "salt", "stored_key", "server_key"];
    let fields = fields.map(str::to_owned).to_vec();
    let required = required_fields(&verifier);
    all.push(Sample { structure: "Verifier".to_owned(), fields, required, header: None });
    let entity =
        QuotaEntity { user: Some("shop".to_owned()), client_id: Some(String::new()), ip: None };
    part(all, &entity);
    let quota = Quota {
        producer_byte_rate: Some(1_000_000),
        consumer_byte_rate: None,
        connection_creation_rate: None,
    };
    part(all, &quota);
    let change = ChangeAccessRequest {
        remove_rules: vec![rule.clone()],
        remove_users: vec!["old".to_owned()],
        remove_verifiers: vec![("shop".to_owned(), Mechanism::ScramSha512)],
        set_verifiers: vec![("shop".to_owned(), verifier)],
        add_rules: vec![rule.clone()],
        enforced: Some(true),
        timeout_ms: 30_000,
        set_quotas: vec![(entity.clone(), quota)],
    };
    api(all, &change, ChangeAccessResponse { changes: vec![Ok(()), Err(failure())] });

    let user = UserDescription {
        salts: vec!["c2FsdA==".to_owned()],
        old_password_until_ms: Some(1_700_000_000_000),
        name: "shop".to_owned(),
        verifiers: vec![(Mechanism::ScramSha256, 4096)],
    };
    part(all, &user);
    let refusal = AccessRefusal {
        user: "shop".to_owned(),
        host: "10.0.0.1".to_owned(),
        operation: Operation::Read,
        resource: ResourceKind::Topic,
        name: "orders".to_owned(),
        count: 7,
        last_ms: 1_700_000_000_000,
    };
    part(all, &refusal);
    let answer = DescribeAccessResponse {
        enforced: true,
        users: vec![user],
        rules: vec![rule],
        quotas: vec![(entity, quota)],
        refusals: vec![refusal],
        may: vec![true],
    };
    let may = vec![(Operation::Write, ResourceKind::Topic, "orders".to_owned())];
    api(all, &DescribeAccessRequest { user: Some("shop".to_owned()), may }, answer);
    identity(all);
    definitions(all);
}

fn definitions(all: &mut Vec<Sample>) {
    let own = [("retention_ms".to_owned(), "1000".to_owned())];
    let listed =
        ListSettingsResponse { settings: vec![("orders".to_owned(), own.into())], has_more: false };
    api(all, &ListSettingsRequest { resource: ResourceKind::Topic, after: String::new() }, listed);
    let user = Definition::User("shop".to_owned());
    let checked = CheckDefinitionsResponse { definitions: vec![Ok(user.clone())] };
    api(all, &CheckDefinitionsRequest { definitions: vec![user] }, checked);
    let clients = vec![("billing".to_owned(), "10.0.0.7".to_owned())];
    let throttling = DescribeThrottlingRequest { group: "billing".to_owned(), clients };
    api(all, &throttling, DescribeThrottlingResponse { rates: vec![Some(1 << 20)] });
    let (user, verifiers) = ("shop".to_owned(), Vec::new());
    let rotation =
        RotatePasswordRequest { user, verifiers, keep_old_ms: 3_600_000, timeout_ms: 5_000 };
    api(all, &rotation, RotatePasswordResponse {});
}

fn identity(all: &mut Vec<Sample>) {
    let right = CheckRightRequest::new(Operation::Describe, ResourceKind::Group, "billing");
    api(all, &right, CheckRightResponse::default());
    let message = b"n,,n=shop,r=rOprNGfwEbeRWgbNEkqO".to_vec();
    let login = AuthenticateRequest { mechanism: Mechanism::ScramSha256, message };
    api(all, &login, AuthenticateResponse { message: b"r=,s=,i=4096".to_vec() });
    let token = AuthenticateTokenRequest { token: "eyJhbGciOiJFUzI1NiJ9.e30.c2ln".to_owned() };
    api(all, &token, AuthenticateTokenResponse { lifetime_ms: 360_000 });
    let user = ActForRequest::user("shop", [10, 0, 0, 1].into());
    api(all, &user, ActForResponse::default());
}
