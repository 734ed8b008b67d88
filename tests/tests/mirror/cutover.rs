//! What surrounds a promotion: options, ACLs, groups, deleted topics and dry runs.

use anyhow::Result;
use tidemark_tests::{
    cli::Cli,
    rigs::bucket::{produce, records},
    wait::eventually,
};

use super::{await_last, status, with_pair};

fn await_warning(cli: &Cli, words: &str) -> Result<()> {
    eventually(words, || Ok(status(cli)["warnings"].to_string().contains(words)))
}

fn await_groups(cli: &Cli, names: &str) -> Result<()> {
    eventually("the groups", || Ok(cli.run(&["group", "list", "-o", "name"]).text() == names))
}

fn may_write(cli: &Cli, user: &str, topic: &str) -> bool {
    cli.run(&["user", "can", user, "write", topic]).text().starts_with("yes")
}

#[track_caller]
fn assert_prints(cli: &Cli, command: &[&str], words: &[&str]) {
    let ran = cli.done(command);
    assert!(words.iter().all(|it| ran.text().contains(it)), "{}", ran.text());
}

#[test]
fn fencing_the_source_does_not_lock_out_applications_that_move() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "early", "late", "other"]);
        for name in ["early", "late", "other"] {
            old.done(&["user", "create", name, "--produce", name]);
            new.done(&["user", "create", name]);
        }
        assert_prints(
            &new,
            &["mirror", "start", "east", "--access", "--allow-open"],
            &["does not enforce"],
        );
        eventually("the ACLs", || Ok(may_write(&new, "early", "early")))?;
        old.done(&["user", "revoke", "early", "--produce", "early"]);
        eventually("the revocation", || Ok(!may_write(&new, "early", "early")))?;
        let promote =
            ["mirror", "promote", "east", "--topics", "early,late", "--restore-writes", "early"];
        assert_prints(&new, &[&promote[..], &["--dry-run"]].concat(), &["reverts", "would"]);
        assert!(!may_write(&new, "early", "early"));
        new.done(&promote);
        old.done(&["user", "revoke", "late", "--produce", "late"]);
        await_warning(&new, "write topic \\\"late")?;
        assert!(may_write(&new, "early", "early") && may_write(&new, "late", "late"));

        assert_prints(&new, &["mirror", "delete", "east", "--dry-run"], &["stay in effect"]);
        new.done(&["mirror", "delete", "east", "--access", "--yes"]);
        assert!(may_write(&new, "late", "late") && !may_write(&new, "other", "other"));
        Ok(())
    })
}

#[test]
fn a_mirror_copies_the_chosen_groups_and_their_deletion() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders", "other"]);
        produce(&old, "orders", 0..10);
        for group in ["shop-1", "shop-2", "shop-3", "test"] {
            old.done(&["consume", "orders", "--group", group, "-n", "5"]);
        }
        new.done(&["mirror", "start", "east", "--topics", "orders", "--groups", "shop*"]);
        await_groups(&new, "shop-1\nshop-2\nshop-3\n")?;
        new.done(&["mirror", "alter", "east", "--exclude-groups", "*-3", "--throttle", "9MB"]);
        assert_eq!(status(&new)["patterns"][0], "orders");
        await_groups(&new, "shop-1\nshop-2\n")?;
        let replace = ["mirror", "check", "east", "--throttle", "1MB"];
        assert_prints(&new, &replace, &["drop --topics 'orders' --groups 'shop*'"]);

        old.done(&["group", "delete", "shop-1", "--yes"]);
        new.done(&["mirror", "promote", "east"]);
        for (group, next) in [("shop-1", 0), ("shop-2", 5)] {
            let consumed = new.done(&["consume", "orders", "--group", group, "-n", "1"]);
            assert_eq!(consumed.text(), records(next..next + 1));
        }
        Ok(())
    })
}

#[test]
fn topics_that_either_side_deletes_neither_return_nor_block() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "moved", "dropped", "__amazon_msk_canary"]);
        produce(&old, "dropped", 0..10);
        assert_prints(&new, &["mirror", "start", "east"], &["__amazon_msk_canary: the source's"]);
        new.done(&["mirror", "promote", "east", "--topics", "moved"]);
        new.done(&["topic", "delete", "moved", "--yes"]);
        await_last(&new, "dropped", 9)?;
        old.done(&["topic", "delete", "dropped", "--yes"]);
        await_warning(&new, "the source has deleted dropped")?;
        new.done(&["mirror", "status"]);
        assert_prints(&new, &["mirror", "promote", "east"], &["has deleted dropped"]);
        assert_eq!(new.done(&["topic", "list", "-o", "name"]).text(), "dropped\n");
        Ok(())
    })
}

#[test]
fn a_fail_back_waits_for_the_promotion_and_lists_what_differs() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders", "gone", "--set", "value_schema=id"]);
        old.done(&["user", "create", "shop", "--produce", "orders"]);
        new.done(&["user", "create", "shop"]);
        old.done(&["quota", "set", "--user", "shop", "--produce", "2MB"]);
        new.done(&["mirror", "start", "east", "--access", "--allow-open"]);
        assert_prints(&new, &["topic", "describe", "orders"], &["value_schema"]);
        let fail_back = ["mirror", "start", "west", "--adopt", "--access", "--allow-open"];
        let refused = old.run(&fail_back);
        assert!(
            refused.exits(4).text().contains("still mirrors it from this"),
            "{}",
            refused.text()
        );

        new.done(&["mirror", "promote", "east"]);
        new.done(&["user", "revoke", "shop", "--produce", "orders"]);
        new.done(&["quota", "set", "--user", "shop", "--produce", "1MB"]);
        new.done(&["topic", "delete", "gone", "--yes"]);
        let differences = ["write topic \"orders\"", "quotas of this cluster"];
        assert_prints(&old, &fail_back, &[&differences[..], &["gone: exists only here"]].concat());
        assert_prints(
            &old,
            &["mirror", "promote", "west", "--dry-run", "--keep-local-access"],
            &differences,
        );

        west.kill(1)?;
        old.run(&["mirror", "promote", "west", "--dry-run"]).exits(4);
        old.done(&["mirror", "promote", "west", "--force", "--dry-run"]);
        old.done(&["mirror", "promote", "west", "--topics", "orders", "--force", "--yes"]);
        old.run(&["mirror", "verify", "west"]).exits(3).says(&["nothing was compared"]);
        Ok(())
    })
}

#[test]
fn the_confirmation_of_a_deletion_names_what_uses_the_topic() -> Result<()> {
    with_pair(1, |east, west| {
        let (old, new) = (east.cli(), west.cli());
        old.done(&["topic", "create", "orders", "unused"]);
        produce(&old, "orders", 0..10);
        old.done(&["consume", "orders", "--group", "billing", "-n", "5"]);
        old.done(&["group", "alter", "mailer", "--dead-letters", "dead"]);
        old.done(&["consume", "orders", "--queue", "mailer", "-n", "5"]);
        let uses =
            ["orders is read by 2 groups: `billing`, `mailer`", "dead takes the dead letters"];
        old.run(&["topic", "delete", "orders", "dead"]).exits(4).says(&uses);
        old.done(&["topic", "delete", "orders", "dead", "--dry-run"]).says(&uses);
        old.done(&["topic", "delete", "unused", "--dry-run"]).says_nothing();

        new.done(&["mirror", "start", "east", "--topics", "orders"]);
        eventually("the copy", || Ok(status(&new)["topics"][0]["name"] == "orders"))?;
        new.run(&["topic", "delete", "orders"]).exits(4).says(&["a copy that mirror `east`"]);
        Ok(())
    })
}
