//! The groups and transactional IDs that come with `--consume` and `--produce` belong to one user.

use anyhow::Result;
use tidemark_client::{
    AccessChanges, Client, ClientConfig, Security,
    protocol::messages::{Operation, ResourceKind},
};
use tidemark_tests::rigs::secured;

#[tokio::test]
async fn a_new_overlap_is_refused_and_a_stored_one_stays() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = secured::config(&dir)?.start()?;
    let cli = secured::administrator(&broker, &dir);
    let run = |line: &str| cli.run(&line.split(' ').collect::<Vec<_>>());
    run("user create shop --produce orders --consume orders").exits(0);
    run("user create shop-eu --consume orders").exits(4).says(&["`shop-*` of user `shop`"]);
    run("user create shop-eu --produce orders").exits(4).says(&["transactional-id"]);
    assert_eq!(run("user list -o name").text(), "shop\n");
    run("user create shop-eu").exits(0);
    run("user grant shop-eu --consume orders").exits(4);
    // The Helm chart names each ACL.
    let as_the_chart = ["user", "grant", "shop-eu", "--allow=read group shop-eu-*"];
    cli.run(&as_the_chart).exits(4);
    run("user create billing --consume orders --group shop").exits(0);

    // Kafka's tools and earlier releases store such ACLs.
    let security = Security::administrator(&dir.path().join("secure"))?;
    let client = Client::connect_with(ClientConfig::new(broker.address()), security).await?;
    let stored = secured::allow("shop-eu", Operation::Read, (ResourceKind::Group, "shop-eu"));
    let changes = AccessChanges { add_rules: vec![stored], ..AccessChanges::default() };
    assert!(client.admin().change_access(changes).await?.iter().all(Result::is_ok));
    cli.done(&as_the_chart);
    run("user grant shop-eu --consume prices").exits(0);
    run("user grant shop --consume prices").exits(0);
    run("user can shop read --group shop-eu").exits(0);
    Ok(())
}
