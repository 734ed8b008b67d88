//! `user can` and the console answer as the broker then acts, for random ACLs.

use anyhow::{Result, ensure};
use serde_json::Value;
use tidemark_client::{AccessChanges, Admin, AdminError, ErrorCode, NewTopic, TopicChanges};
use tidemark_protocol::{
    messages::{Operation, Pattern, Permission, ResourceKind, Rule},
    random::Random,
};
use tidemark_tests::rigs::users::{PASSWORD, change, log_in, password, with_users};

use super::console_acls::{self, Browser};

const ROUNDS: u64 = 40;
const NAME: &str = "payroll";
const OPERATIONS: [Operation; 8] = {
    use Operation::{All, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read};
    [All, Read, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
};

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.index(choices.len())]
}

fn random_rule(random: &mut Random) -> Rule {
    use {
        Pattern::{Literal, Prefixed},
        Permission::{Allow, Deny},
        ResourceKind::{Cluster, Group, Topic},
    };
    let resource = pick(random, &[Topic, Topic, Group, Cluster]);
    let names = [(Literal, NAME), (Literal, "*"), (Prefixed, "pay"), (Prefixed, "other")];
    let (pattern, name) =
        if resource == Cluster { (Literal, "kafka-cluster") } else { pick(random, &names) };
    Rule {
        resource,
        pattern,
        name: name.to_owned(),
        user: pick(random, &["shop", "shop", "*", "other"]).to_owned(),
        host: pick(random, &["*", "*", "127.0.0.0/8", "10.0.0.0/8"]).to_owned(),
        operation: pick(random, &OPERATIONS),
        permission: pick(random, &[Allow, Allow, Allow, Deny]),
    }
}

/// Sends a request that needs only this right. `None`: there is no such request.
async fn attempt(
    admin: &Admin,
    operation: Operation,
    resource: ResourceKind,
) -> Option<Result<(), AdminError>> {
    use ResourceKind::{Group, Topic};
    Some(match (resource, operation) {
        (Topic, Operation::Create) => {
            admin.create_topic(NewTopic::new(NAME).partitions(1)).await.map(drop)
        }
        (Topic, Operation::Delete) => admin.delete_topic(NAME, None).await.map(drop),
        (Topic, Operation::Alter) => admin.add_partitions(NAME, 2, true).await.map(drop),
        (Topic, Operation::Describe) => admin.describe_topic(NAME).await.map(drop),
        (Topic, Operation::AlterConfigs) => {
            let set = [("retention_ms".to_owned(), "1d".to_owned())].into();
            admin.alter_topic(NAME, TopicChanges { set, ..TopicChanges::default() }).await.map(drop)
        }
        (Group, Operation::Describe) => admin.describe_group(NAME).await.map(drop),
        (Group, Operation::Delete) => admin.delete_group(NAME).await,
        (Group, Operation::DescribeConfigs) => admin.queue_settings(NAME).await.map(drop),
        _ => return None,
    })
}

fn is_denial(error: &AdminError) -> bool {
    use ErrorCode::{GroupNotAuthorized, NotAuthorized, TopicNotAuthorized};
    matches!(error.code(), Some(NotAuthorized | TopicNotAuthorized | GroupNotAuthorized))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_answers_agree_with_real_requests() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (broker, root) = with_users(&dir, &["shop"]).await?;
    let set_verifiers = password("auditor", console_acls::PASSWORD, "salt");
    change(&root, AccessChanges { set_verifiers, ..AccessChanges::default() }).await?;
    tidemark_tests::rigs::secured::administrator(&broker, &dir)
        .done(&["user", "grant", "auditor", "--admin"]);
    let browser =
        Browser::new(broker.http_address()).https(&dir.path().join("secure")).user("auditor");
    let (admin, shop) = (root.admin(), log_in(&broker, "shop", PASSWORD).await?.admin());
    let (mut remove_rules, mut outcomes) = (Vec::new(), [0; 2]);
    for seed in 0..ROUNDS {
        let random = &mut Random::new(seed);
        let rules: Vec<_> = (0..8).map(|_| random_rule(random)).collect();
        change(
            &root,
            AccessChanges { remove_rules, add_rules: rules.clone(), ..AccessChanges::default() },
        )
        .await?;
        // A denial for all users can lock the auditor out too.
        let page = browser.send("GET", &format!("/console/api/access/topic?topic={NAME}"), "")?;
        let page: Value = serde_json::from_str(&page.body).unwrap_or_default();
        let shown = page["rows"].as_array().into_iter().flatten().find(|it| it["name"] == "shop");
        for (resource, operation) in [ResourceKind::Topic, ResourceKind::Group]
            .into_iter()
            .flat_map(|it| OPERATIONS.map(|operation| (it, operation)))
        {
            let Some(outcome) = attempt(&shop, operation, resource).await else { continue };
            let is_allowed = !outcome.as_ref().is_err_and(is_denial);
            let may = admin.may("shop", vec![(operation, resource, NAME.to_owned())]).await?;
            let case =
                format!("seed {seed}: {operation:?} {resource:?} gave {outcome:?} with {rules:#?}");
            ensure!(may == [is_allowed], "`user can` differs: {case}");
            let verdict = shown
                .filter(|_| resource == ResourceKind::Topic)
                .map(|it| &it["operations"][operation.name()]);
            if let Some(verdict) = verdict.filter(|it| *it != "by_host") {
                ensure!((verdict == "allowed") == is_allowed, "the console says {verdict}: {case}");
                outcomes[usize::from(is_allowed)] += 1;
            }
        }
        remove_rules = rules;
    }
    ensure!(outcomes.iter().all(|count| *count >= 10), "too few comparisons: {outcomes:?}");
    Ok(())
}
