//! A command reaches the cluster that was chosen, with that cluster's login, or it fails.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use anyhow::Result;
use tidemark_tests::{
    cli::{Cli, CommandResult},
    port::Port,
    process::{BrokerConfig, program},
    rigs::secured,
};

/// A shell with its own profiles and plugins.
struct Shell<'a>(&'a Path);

impl Shell<'_> {
    /// Runs `NAME=VALUE ... ARGUMENT ...`, where each `NAME` stands for `TIDEMARK_NAME`.
    fn run(&self, line: &str) -> CommandResult {
        let home = self.0.display().to_string();
        let path = format!("{home}:{}", std::env::var("PATH").unwrap_or_default());
        let mut cli = Cli::at("").variable("XDG_CONFIG_HOME", &home).variable("PATH", &path);
        let mut arguments = Vec::new();
        for word in line.split_whitespace() {
            match word.split_once('=') {
                Some((name, value)) => cli = cli.variable(&format!("TIDEMARK_{name}"), value),
                None => arguments.push(word),
            }
        }
        cli.run(&arguments)
    }

    /// Each cluster has one topic, with the cluster's name.
    #[track_caller]
    fn reaches(&self, choice: &str, cluster: &str) {
        let listed = self.run(&format!("{choice} topic list -o name"));
        assert_eq!(listed.exits(0).text().trim_end(), cluster, "{choice}");
    }
}

/// Creates the topic `name` and the user `ops`, whose password is the same in every cluster. Returns
/// the path of the login file.
fn prepare(admin: &Cli, dir: &Path, name: &str) -> String {
    let saved = dir.join(name).display().to_string();
    admin.done(&["topic", "create", name]);
    let create = ["user", "create", "ops", "--admin", "--password", "--save", &saved];
    admin.pipe(&create, b"one password for all\n").exits(0);
    format!("{saved}/tidemark.toml")
}

#[test]
fn the_environment_and_the_profile_must_name_one_cluster() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let production = secured::config(&dir)?.start()?;
    let staging = BrokerConfig::new(&dir.path().join("staging-data"))?.start()?;
    let test = BrokerConfig::new(&dir.path().join("test-data"))?.start()?;
    let login = prepare(&secured::administrator(&production, &dir), dir.path(), "production");
    let plain_login = prepare(&Cli::new(&staging), dir.path(), "staging");
    Cli::new(&test).done(&["topic", "create", "test"]);
    let at_production = production.address();
    let at_staging = staging.address();
    let at_test = test.address();
    let shell = Shell(dir.path());
    shell.run(&format!("profile set production --login {login} --mark red")).exits(0);
    shell.run(&format!("profile set staging --at {at_staging}")).exits(0);
    let refuses = |choice: &str, code: i32, words: &[&str]| {
        shell.run(&format!("{choice} topic delete * --yes")).exits(code).says(words);
    };

    let different = "different clusters";
    refuses(
        &format!("LOGIN={login} PROFILE=staging"),
        1,
        &[different, "TIDEMARK_LOGIN", "`staging`"],
    );
    refuses(&format!("LOGIN={login} --profile staging"), 1, &[different]);
    refuses(&format!("LOGIN={login} BROKERS={at_staging}"), 1, &[different, "TIDEMARK_BROKERS"]);
    refuses(&format!("BROKERS={at_staging} PROFILE=production"), 1, &[different]);
    // Without TLS the ids decide. `test` has no user `ops`, so an attempt to log in would exit with 1.
    refuses(&format!("LOGIN={plain_login} BROKERS={at_test}"), 2, &[different]);
    refuses(&format!("LOGIN={plain_login} --brokers {at_test}"), 2, &[different]);
    shell.run("profile use staging").exits(0);
    refuses(&format!("LOGIN={login}"), 1, &[different]);
    refuses(&format!("BROKERS={at_test}"), 2, &[different, "unset TIDEMARK_BROKERS"]);
    let gone = Port::reserve()?;
    shell.run(&format!("profile set gone --at {}", gone.address)).exits(0);
    refuses(&format!("BROKERS={at_test} PROFILE=gone"), 2, &["cannot tell"]);

    // Other addresses of one cluster agree, and flags override the rest.
    let alias = at_staging.replace("127.0.0.1", "localhost");
    shell.reaches(&format!("BROKERS={alias}"), "staging");
    shell.reaches(&format!("BROKERS={alias} LOGIN={plain_login}"), "staging");
    shell.reaches(&format!("BROKERS={at_test} PROFILE=none"), "test");
    shell.reaches(&format!("--brokers {at_test}"), "test");
    shell.reaches(&format!("BROKERS={at_test} --login {login}"), "production");
    shell.reaches(
        &format!("LOGIN={plain_login} BROKERS={at_test} --profile production"),
        "production",
    );
    // As behind a tunnel, the login's own addresses do not answer, and its CA decides.
    let far = dir.path().join("far.toml");
    fs::write(
        &far,
        fs::read_to_string(&login)?.replace(&at_production, &gone.address.to_string()),
    )?;
    shell.reaches(
        &format!("LOGIN={} BROKERS={at_production} PROFILE=none", far.display()),
        "production",
    );

    let listed = shell.run("PROFILE=production profile list -o json").json();
    assert_eq!(listed["profiles"][1]["current"], true, "{listed}");
    assert_eq!(listed["profiles"][1]["login"], *login);
    shell.run("PROFILE=production profile use staging").exits(4).says(&["TIDEMARK_PROFILE"]);

    // A plugin that calls back reaches the same cluster as the same user.
    let plugin = dir.path().join("tidemark-again");
    fs::write(&plugin, format!("#!/bin/sh\nexec '{}' \"$@\"\n", program("tidemark").display()))?;
    fs::set_permissions(&plugin, fs::Permissions::from_mode(0o755))?;
    shell.reaches(&format!("LOGIN={plain_login} --profile production again"), "production");
    shell.reaches(&format!("--brokers {at_test} again"), "test");
    refuses(&format!("BROKERS={at_test} again"), 2, &[different]);

    let completed = shell.run("COMPLETE=fish -- tidemark --profile production consume pro");
    assert_eq!(completed.exits(0).text().trim_end(), "production");
    Ok(())
}

#[test]
fn clusters_that_share_a_ca_are_told_apart_and_a_copy_logs_in_to_both() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let east = secured::config(&dir)?.start()?;
    let secure = dir.path().join("secure").display().to_string();
    let west = BrokerConfig::new(&dir.path().join("west-data"))?;
    let west = west.flag("security-dir", &secure).start()?;
    let east_login = prepare(&secured::administrator(&east, &dir), dir.path(), "east");
    let west_login = prepare(&secured::administrator(&west, &dir), dir.path(), "west");
    let at_west = west.address();
    let shell = Shell(dir.path());
    shell.run(&format!("profile set west --login {west_login}")).exits(0);
    let mixed = shell.run(&format!("LOGIN={east_login} PROFILE=west topic list"));
    mixed.exits(2).says(&["name different clusters"]);

    secured::administrator(&east, &dir).pipe(&["produce", "east"], b"order\n").exits(0);
    let copy = |to: &str| shell.run(&format!("LOGIN={east_login} topic copy east {to}"));
    // The source's login would be accepted there, but is not sent.
    let anonymous = copy(&format!("none --to-brokers {at_west} --to-ca {secure}/cluster.pem"));
    anonymous.exits(1).says(&["destination", "authentication required", "--to-login"]);
    copy(&format!("first --to-login {west_login}")).exits(0);
    copy("second --to-profile west").exits(0);
    for topic in ["first", "second"] {
        assert_eq!(shell.run(&format!("PROFILE=west consume {topic} -e")).text(), "order\n");
    }
    Ok(())
}

#[test]
fn a_login_and_a_security_dir_must_belong_to_one_cluster() -> Result<()> {
    let (dir, other_dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let production = secured::config(&dir)?.start()?;
    let _staging = secured::config(&other_dir)?.start()?;
    let test = BrokerConfig::new(&dir.path().join("test-data"))?.start()?;
    let login = prepare(&secured::administrator(&production, &dir), dir.path(), "production");
    let plain_login = prepare(&Cli::new(&test), dir.path(), "test");
    let [own, other] = [&dir, &other_dir].map(|it| it.path().join("secure").display().to_string());
    let shell = Shell(dir.path());
    for login in [&login, &plain_login] {
        let mixed = shell.run(&format!("LOGIN={login} SECURITY_DIR={other} topic delete * --yes"));
        mixed.exits(2).says(&["name different clusters", "unset TIDEMARK_SECURITY_DIR"]);
    }
    shell.reaches(&format!("LOGIN={login} SECURITY_DIR={own}"), "production");
    shell.reaches(&format!("LOGIN={login} SECURITY_DIR={own}/missing"), "production");
    shell.reaches(&format!("SECURITY_DIR={other} --login {login}"), "production");

    // The directory also applies to the destination of a copy, and the hint names the way around it.
    let copy = format!("topic copy production copied --to-brokers {}", test.address());
    let failed = shell.run(&format!("BROKERS={} SECURITY_DIR={own} {copy}", production.address()));
    failed.exits(1).says(&["run without TIDEMARK_SECURITY_DIR and choose the source with --login"]);
    shell.run(&format!("--login {login} {copy}")).exits(0);
    Ok(())
}
