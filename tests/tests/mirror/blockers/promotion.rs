//! What blocks a planned promotion.

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    rigs::bucket::{done, produce, records},
    wait::eventually,
};

use super::{assert_blocked, assert_promotion_blocked, assert_serves, with_orders};
use crate::mirror::{all, await_last, await_problem, committed, may_write, status, with_pair};

/// Makes a source enforce ACLs. Both its operator and the mirror connect without a login.
pub(super) fn enforce(cli: &Cli) {
    let on_topics =
        ["read", "write", "alter-configs", "describe-configs"].map(|it| format!("{it} topic *"));
    let on_groups = ["read", "alter-configs", "describe-configs"].map(|it| format!("{it} group *"));
    for acl in on_topics.iter().chain(&on_groups).map(String::as_str).chain(["all cluster"]) {
        change_acl(cli, "grant", acl);
    }
    done(cli, "cluster enforce-access --anyway --yes");
}

pub(super) fn change_acl(cli: &Cli, verb: &str, acl: &str) {
    cli.done(&["user", verb, "ANONYMOUS", "--allow", acl]);
}

#[test]
fn a_topic_whose_settings_are_denied() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        enforce(&old);
        done(&new, "mirror start east --allow-open");
        done(&old, "topic alter orders --set retention_ms=400d");
        change_acl(&old, "grant", "describe-configs topic prices");
        change_acl(&old, "revoke", "describe-configs topic *");
        change_acl(&old, "revoke", "alter-configs topic *");
        assert_promotion_blocked(&new, "east", &["orders: ", "grant the ACL `DescribeConfigs`"]);
        done(&new, "mirror promote east --topics prices");

        change_acl(&old, "grant", "describe-configs topic orders");
        done(&new, "mirror promote east");
        assert!(done(&new, "topic describe orders -o json").text().contains("34560000000"));
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}

#[test]
fn a_group_whose_offsets_are_denied() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        enforce(&old);
        change_acl(&old, "revoke", "read group *");
        done(&new, "mirror start east --allow-open");
        assert_promotion_blocked(&new, "east", &["\"billing\"", "grant the ACL `Describe`"]);
        change_acl(&old, "grant", "describe group billing");
        done(&new, "mirror promote east");
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}

#[test]
fn a_share_group_whose_settings_are_denied() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        for group in ["mailer", "foreign"] {
            done(&old, &format!("group alter {group} --set share.delivery.count.limit=17"));
            done(&old, &format!("consume orders --queue {group} -n 1"));
        }
        enforce(&old);
        change_acl(&old, "revoke", "describe-configs group *");
        change_acl(&old, "revoke", "alter-configs group *");
        done(&new, "mirror start east --allow-open");
        assert_promotion_blocked(
            &new,
            "east",
            &["\"mailer\"", "`DescribeConfigs`", "--exclude-groups"],
        );
        change_acl(&old, "grant", "describe-configs group mailer");
        assert_blocked(&new, "mirror promote east", &["\"foreign\""]);
        done(&new, "mirror alter east --exclude-groups foreign");
        done(&new, "mirror promote east");
        assert!(done(&new, "group describe mailer").text().contains("17"));
        assert_eq!(done(&new, "consume orders --queue mailer -n 1").text(), records(1..2));
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}

#[test]
fn a_copy_that_is_behind() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        for first in (10..6010).step_by(500) {
            produce(&old, "orders", first..first + 500);
        }
        done(&new, "mirror start east --throttle 20KB");
        for flags in ["--dry-run", "--topics orders --dry-run"] {
            assert_blocked(
                &new,
                &format!("mirror promote east {flags}"),
                &["orders/0", "not caught up"],
            );
        }
        done(&new, "mirror alter east --unset throttle");
        await_last(&new, "orders", 6009)?;
        done(&new, "mirror promote east");
        assert_serves(&new, &records(0..6010), &[]);
        Ok(())
    })
}

#[test]
fn a_topic_that_the_source_has_replaced() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        done(&new, "mirror start east");
        await_last(&new, "orders", 9)?;
        eventually("the offset", || Ok(committed(&new, "billing") == Some(4)))?;
        done(&old, "topic delete orders --yes");
        done(&old, "topic create orders -p 1");
        await_problem(&new, "orders")?;
        assert_promotion_blocked(
            &new,
            "east",
            &["orders: the source has replaced it", "--force --topics"],
        );
        done(&new, "mirror promote east --force --topics orders --yes");
        done(&new, "mirror promote east");
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}

#[test]
fn an_unverified_partition() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        done(&old, "topic create orders -p 1 --set cleanup_policy=compact --set segment_ms=1s");
        done(&old, "produce orders --key k --value copied");
        done(&new, "mirror start east");
        eventually("the copy", || Ok(all(&new, "orders") == "copied\n"))?;
        west.kill(1)?;
        // Only closed segments are compacted, and only a write closes one.
        eventually("the compaction of the last copied record", || {
            done(&old, "produce orders --key k --value later");
            Ok(!all(&old, "orders").contains("copied"))
        })?;
        done(&old, "produce orders --key k --value last");
        done(&old, "group seek billing orders --to end --yes");
        west.start_all()?;
        eventually("the finding", || {
            Ok(status(&new)["warnings"].to_string().contains("unverified"))
        })?;
        assert_promotion_blocked(
            &new,
            "east",
            &["orders/0: unverified", "mirror verify", "mirror accept"],
        );
        done(&new, "mirror verify east");
        done(&new, "mirror accept east");
        done(&new, "mirror promote east");
        assert!(all(&new, "orders").ends_with("last\n"));
        assert_eq!(committed(&new, "billing"), Some(committed(&old, "billing").unwrap()));
        Ok(())
    })
}

#[test]
fn writes_that_were_restricted() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        for user in ["shop", "eve"] {
            done(&old, &format!("user grant {user} --token --produce orders --produce prices"));
        }
        done(&new, "mirror start east --access --allow-open");
        eventually("the ACLs", || Ok(may_write(&new, "eve")))?;
        for user in ["shop", "eve"] {
            done(&old, &format!("user revoke {user} --token --produce orders --produce prices"));
        }
        let advice = ["\"eve\"", "\"shop\"", "--restore-writes", "--restore-no-writes"];
        assert_promotion_blocked(&new, "east", &advice);
        assert_blocked(&new, "mirror promote east --yes", &advice);
        done(&new, "mirror promote east --topics prices --restore-no-writes");
        done(&new, "mirror promote east --restore-writes shop --dry-run");
        assert!(!may_write(&new, "shop"));
        done(&new, "mirror promote east --restore-writes shop");
        assert_serves(&new, &records(0..10), &["shop"]);
        assert!(
            new.run(&["user", "can", "shop", "write", "prices", "--token"])
                .text()
                .starts_with("no")
        );
        Ok(())
    })
}
