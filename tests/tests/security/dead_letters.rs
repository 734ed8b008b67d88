//! Dead letters do not expose the records of a topic to a user who may not read it, and lose none.

use anyhow::{Result, ensure};
use tidemark_tests::{cli::Cli, process::BrokerConfig, wait::eventually};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn letters_wait_while_their_setter_may_not_read_the_topic() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let [secure, saved] = ["secure", "tuner"].map(|it| dir.path().join(it).display().to_string());
    let broker =
        BrokerConfig::new(&dir.path().join("data"))?.flag("security-dir", &secure).start()?;
    let admin = Cli::new(&broker).variable("TIDEMARK_SECURITY_DIR", &secure);
    let login = format!("{saved}/tidemark.toml");
    let tuner = |line| Cli::new(&broker).run(&[&["--login", &login], &words(line)[..]].concat());
    admin.done(&words("topic create salaries -p 1"));
    admin.done(&["user", "create", "tuner", "--save", &saved]);
    for right in ["alter-configs group payroll", "all topic tuner.*"] {
        admin.done(&["user", "grant", "tuner", "--allow", right]);
    }

    // The group has no topics yet.
    let redirect = "group alter payroll --dead-letters tuner.dead --attempts 1";
    tuner(redirect).exits(0);
    admin.pipe(&words("produce salaries"), b"secret\n").exits(0);
    admin.done(&words("consume salaries --queue payroll -e --exec false"));
    eventually("the stall", || {
        Ok(admin.done(&words("group describe payroll")).text().contains("may not read"))
    })?;
    assert_eq!(tuner("consume tuner.dead -e").exits(0).text(), "");
    let refused = tuner(redirect);
    ensure!(!refused.is_done());
    refused.says(&["requires `read`"]);

    admin.done(&words("group alter payroll --dead-letters dead"));
    assert_eq!(admin.done(&words("consume dead -n 1")).text(), "secret\n");
    let log = broker.log();
    let is_audit =
        |line: &str| line.contains("group settings changed") && line.contains("\"tuner\"");
    ensure!(log.lines().any(is_audit), "{log}");
    Ok(())
}
