//! ACLs and quotas match a client certificate under each of its names.

use anyhow::Result;
use tidemark_client::{
    AccessChanges, Client, ClientConfig, Security,
    protocol::messages::{Operation, Permission, ResourceKind, Rule},
};
use tidemark_tests::rigs::secured::allow;
use tokio::task::block_in_place;

use super::Company;

#[test]
fn openssl_and_kafka_spellings_and_long_subjects_match() -> Result<()> {
    let company = Company::new()?;
    let (broker, admin) = company.start(&[])?;
    let long = format!("/O={0}/OU={0}/CN={0}", "x".repeat(60));
    for (subject, of_kafka) in [
        ("/CN=a/emailAddress=a@b", None),
        ("/CN=b/emailAddress=a@b", Some("1.2.840.113549.1.9.1=#1603614062,CN=b")),
        ("/serialNumber=42/CN=c", Some("CN=c,2.5.4.5=#13023432")),
        ("/L=Zürich/organizationIdentifier=1/title=t/unstructuredName=u/CN=d+OU=e", None),
        (&long, None),
    ] {
        company.issue("client", subject, "")?;
        let printed = company.openssl("x509 -in client.crt -noout -subject -nameopt RFC2253")?;
        let name = of_kafka.unwrap_or(printed.trim().trim_start_matches("subject="));
        admin.done(&["user", "grant", name, "--produce", "orders"]);
        assert!(company.produces(&broker)?, "{name}");
        // The revocation uses another spelling of the name, and also removes the transactional ids
        // that came with the grant.
        let file = company.path("client.crt");
        admin.done(&["user", "can", "--certificate", &file, "write", "orders"]);
        let left = admin.done(&["user", "revoke", "--certificate", &file, "--produce", "orders"]);
        assert!(left.text().contains("has no ACLs"), "{}", left.text());
    }
    assert!(!company.produces(&broker)?);
    Ok(())
}

#[test]
fn a_certificate_without_a_subject_is_known_by_its_uri_or_dns_name() -> Result<()> {
    let company = Company::new()?;
    let (broker, admin) = company.start(&[])?;
    for (names, principal) in [
        ("DNS:a,URI:spiffe://example.org/shop", "spiffe://example.org/shop"),
        ("DNS:shop", "DNS:shop"),
    ] {
        company.issue("client", "/", &format!("subjectAltName = critical,{names}"))?;
        admin.done(&["user", "grant", "--token", principal, "--produce", "orders"]);
        assert!(company.produces(&broker)?, "{principal}");
        let file = company.path("client.crt");
        let granted =
            admin.done(&["user", "grant", "--certificate", &file, "--admin", "-o", "json"]);
        assert_eq!(granted.json()["user"], principal);
    }
    let key = company.path("client.key");
    admin
        .run(&["user", "grant", "--certificate", &key, "--admin"])
        .exits(2)
        .says(&["no certificate"]);
    Ok(())
}

#[test]
fn a_subject_has_one_quota_under_all_spellings() -> Result<()> {
    let company = Company::new()?;
    let (_broker, admin) = company.start(&[])?;
    admin.done(&["quota", "set", "--user", "serialNumber=42", "--produce", "1000"]);
    admin.done(&["quota", "set", "--user", "2.5.4.5=#13023432", "--consume", "2000"]);
    let quotas = || admin.done(&["quota", "list", "-o", "json"]).json()["quotas"].clone();
    let quota = &quotas()[0];
    assert!(quota["producer_byte_rate"] == 1000 && quota["consumer_byte_rate"] == 2000, "{quota}");
    admin.done(&["quota", "delete", "--user", "SERIALNUMBER=42"]);
    assert_eq!(quotas(), serde_json::json!([]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acl_can_name_a_cidr_block() -> Result<()> {
    let company = Company::new()?;
    company.issue("client", "/CN=shop", "")?;
    let (broker, _) = block_in_place(|| company.start(&[]))?;
    let security = Security::administrator(company.path("secure").as_ref())?;
    let admin = Client::connect_with(ClientConfig::new(broker.address()), security).await?.admin();
    for (permission, host, is_allowed) in [
        (Permission::Allow, "192.0.2.0/24", false),
        (Permission::Allow, "127.0.0.0/8", true),
        (Permission::Deny, "127.0.0.2/30", false),
    ] {
        let rule = allow("CN=shop", Operation::Write, (ResourceKind::Topic, "orders"));
        let add_rules = vec![Rule { permission, host: host.to_owned(), ..rule }];
        for outcome in
            admin.change_access(AccessChanges { add_rules, ..AccessChanges::default() }).await?
        {
            outcome?;
        }
        assert_eq!(block_in_place(|| company.produces(&broker))?, is_allowed, "{host}");
    }
    Ok(())
}
