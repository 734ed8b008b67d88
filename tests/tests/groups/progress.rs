//! A group's progress passes only records that were delivered, and its lag shows all the others.

use std::{
    fs,
    io::Read as _,
    net::{TcpListener, TcpStream},
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    process::Child,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use tidemark_client::{GroupConfig, ProducerRecord, StartAt, TransactionalConfig};
use tidemark_protocol::messages::CoordinatorKind;
use tidemark_tests::{
    cli::Cli,
    cluster::{self, Cluster, ClusterConfig},
    isolation::isolated,
    process::program,
    wait::eventually,
};

use super::rig::{block_on, client, config};

fn numbers(first: u32, end: u32) -> String {
    (first..end).map(|number| number.to_string() + "\n").collect()
}

fn fill(cli: &Cli, topic: &str, values: &str) {
    cli.done(&["topic", "create", topic, "-p", "1"]);
    cli.pipe(&["produce", topic], values.as_bytes()).exits(0);
}

/// Runs `tidemark consume REST` in a shell, in which `take N` reads N lines. Returns the exit code of
/// `tidemark`, and the standard error.
fn consume_in_shell(cluster: &Cluster, dir: &Path, rest: &str) -> Result<(Option<i32>, String)> {
    let functions = r#"
        consume() { "$0" consume "$@"; echo $? > exit-code; }
        take() { left=$1; while [ "$left" -gt 0 ] && read -r line; do left=$((left - 1)); done; }
    "#;
    let line = format!("{functions} consume {rest}; exit $(cat exit-code)");
    let mut shell = isolated("sh");
    shell.args(["-c", &line]).arg(program("tidemark")).current_dir(dir);
    let output = shell.env("TIDEMARK_BROKERS", cluster.bootstrap().join(",")).output()?;
    Ok((output.status.code(), String::from_utf8(output.stderr)?))
}

#[test]
fn only_records_that_have_left_standard_output_are_committed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        fill(&cli, "jobs", &numbers(0, 500));
        assert_eq!(cli.done(&["consume", "jobs", "-g", "head", "-n", "0"]).text(), "");
        let closed = "pipe on standard output was closed";
        // The slow reader outlasts a delivery, so the member polls while records are pending.
        let slow = "| { read -r a; sleep 3; read -r b; }";
        let failures = [
            ("head", "-e | take 3", 3, closed),
            ("following", "| take 500", 500, closed),
            ("slow", slow, 2, closed),
            ("full", "-e > /dev/full", 0, "cannot write"),
        ];
        for (group, rest, taken, why) in failures {
            let rest = format!("jobs -g {group} {rest}");
            let (code, said) = consume_in_shell(cluster, dir.path(), &rest)?;
            ensure!(code == Some(1) && said.contains(why), "{group}: {code:?}: {said}");
            let left = cli.done(&["consume", "jobs", "-g", group, "-e"]);
            assert_eq!(left.text(), numbers(taken, 500), "{group}");
        }
        let whole = "jobs -g whole -e | { read -r a; sleep 3; cat > rest; }";
        let (code, said) = consume_in_shell(cluster, dir.path(), whole)?;
        ensure!(code == Some(0), "{code:?}: {said}");
        assert_eq!(fs::read_to_string(dir.path().join("rest"))?, numbers(1, 500));
        assert_eq!(cli.done(&["consume", "jobs", "-g", "whole", "-e"]).text(), "");
        Ok(())
    })
}

/// Starts `tidemark consume ARGUMENTS` as Node.js would, with a socket as its standard output.
fn consume_into_socket(cli: &Cli, arguments: &[&str]) -> Result<(Child, UnixStream)> {
    let (reader, writer) = UnixStream::pair()?;
    let mut command = cli.command(&[&["consume"], arguments].concat());
    Ok((command.stdout(OwnedFd::from(writer)).spawn()?, reader))
}

#[cfg(target_os = "linux")]
#[test]
fn records_in_the_buffer_of_a_socket_are_delivered_again() -> Result<()> {
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        fill(&cli, "jobs", &numbers(0, 500));
        for (mode, group) in [("--group", "members"), ("--queue", "workers")] {
            let arguments = ["jobs", mode, group, "-e"];
            let (child, mut reader) = consume_into_socket(&cli, &arguments)?;
            let mut taken = [0; 7];
            reader.read_exact(&mut taken)?;
            assert_eq!(&taken, b"0\n1\n2\n3");
            drop(reader);
            let failed = child.wait_with_output()?;
            let said = String::from_utf8(failed.stderr)?;
            ensure!(failed.status.code() == Some(1) && said.contains("closed"), "{mode}: {said}");
            ensure!(said.contains("close it only after the end of the output"), "{mode}: {said}");

            let (child, mut reader) = consume_into_socket(&cli, &arguments)?;
            let mut rest = String::new();
            reader.read_to_string(&mut rest)?;
            ensure!(child.wait_with_output()?.status.success(), "{mode}");
            assert_eq!(rest, numbers(3, 500), "{mode}");
            assert_eq!(cli.done(&["consume", "jobs", mode, group, "-e"]).text(), "");
        }
        Ok(())
    })
}

#[test]
fn a_socket_that_hides_what_its_reader_has_taken_is_refused() -> Result<()> {
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        fill(&cli, "jobs", "0\n");
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let socket =
            || Ok::<_, std::io::Error>(OwnedFd::from(TcpStream::connect(listener.local_addr()?)?));
        for (mode, group) in [("--group", "members"), ("--queue", "workers")] {
            let arguments = ["consume", "jobs", mode, group, "-e"];
            let refused = cli.command(&arguments).stdout(socket()?).output()?;
            let said = String::from_utf8(refused.stderr)?;
            ensure!(refused.status.code() == Some(1), "{mode}: {said}");
            ensure!(said.contains("a file or a pipe"), "{mode}: {said}");
            assert_eq!(cli.done(&arguments).text(), "0\n");
        }
        for rest in [&[][..], &["--queue", "commands", "--exec", "cat"]] {
            let mut command = cli.command(&[&["consume", "jobs", "-e"], rest].concat());
            ensure!(command.stdout(socket()?).output()?.status.success(), "{rest:?}");
        }
        Ok(())
    })
}

#[cfg(target_os = "linux")]
#[test]
fn a_reader_that_shuts_down_its_socket_ends_the_command() -> Result<()> {
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        fill(&cli, "jobs", "0\n");
        for (mode, group) in [("--group", "members"), ("--queue", "workers")] {
            // The command waits for its reader first, and then for more records.
            for (length, left) in [(1, "0\n"), (2, "")] {
                let group = format!("{group}{length}");
                let (child, mut reader) = consume_into_socket(&cli, &["jobs", mode, &group])?;
                reader.read_exact(&mut [0; 2][..length])?;
                reader.shutdown(std::net::Shutdown::Read)?;
                assert_eq!(child.wait_with_output()?.status.code(), Some(1), "{group}");
                assert_eq!(cli.done(&["consume", "jobs", mode, &group, "-e"]).text(), left);
            }
        }
        Ok(())
    })
}

#[cfg(target_os = "linux")]
#[test]
fn an_unwritable_standard_output_consumes_nothing() -> Result<()> {
    let dir = tempfile::tempdir()?;
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        fill(&cli, "jobs", "0\n");
        for reader in ["--group members", "--queue workers"] {
            for redirection in [">&-", "1< /dev/null"] {
                let rest = format!("jobs {reader} -e {redirection}");
                let (code, said) = consume_in_shell(cluster, dir.path(), &rest)?;
                ensure!(code == Some(1) && said.contains("not open for writing"), "{rest}: {said}");
            }
            let rest = format!("jobs {reader} -e 1<> read");
            assert_eq!(consume_in_shell(cluster, dir.path(), &rest)?.0, Some(0));
            assert_eq!(fs::read_to_string(dir.path().join("read"))?, "0\n");
            fs::remove_file(dir.path().join("read"))?;
        }
        let (code, said) =
            consume_in_shell(cluster, dir.path(), "jobs --queue others -e --exec cat >&-")?;
        ensure!(code == Some(1) && said.contains("not open for writing"), "{said}");
        assert_eq!(cli.done(&["consume", "jobs", "--queue", "others", "-e"]).text(), "0\n");
        Ok(())
    })
}

#[test]
fn following_an_idle_topic_ends_when_its_socket_is_closed() -> Result<()> {
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        fill(&cli, "jobs", "0\n");
        let (child, mut reader) = consume_into_socket(&cli, &["jobs"])?;
        reader.read_exact(&mut [0; 2])?;
        drop(reader);
        assert_eq!(child.wait_with_output()?.status.code(), Some(0));
        Ok(())
    })
}

#[test]
fn a_read_to_the_end_gives_up_on_a_partition_without_a_leader() -> Result<()> {
    cluster::with(config(3), |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "jobs", "-p", "3", "-r", "1"]);
        let readers =
            [["--group", "old"], ["--queue", "known"], ["--group", "new"], ["--queue", "fresh"]];
        for reader in &readers[..2] {
            cli.done(&[&["consume", "jobs", "-e"], &reader[..]].concat());
        }
        for partition in ["0", "1", "2"] {
            cli.done(&["produce", "jobs", "--partition", partition, "--value", partition]);
        }
        cluster.await_in_sync("__groups")?;
        let metadata = cluster.metadata()?;
        let topic = metadata.topics.iter().find(|it| it.name == "jobs").context("the topic")?;
        let leader = topic.partitions[0].replicas[0];
        cluster.terminate(leader)?;
        for reader in readers {
            cluster.await_coordinator(CoordinatorKind::Group, reader[1])?;
            let read =
                cli.run(&[&["consume", "jobs", "-e", "--timeout", "3s"], &reader[..]].concat());
            read.exits(7).says(&["1 partition could not be read", "jobs/0"]);
            let mut values: Vec<_> = read.text().lines().collect();
            values.sort_unstable();
            assert_eq!(values, ["1", "2"], "{reader:?}");
        }
        cluster.start_node(leader)?;
        for reader in readers {
            let read = cli.done(&[&["consume", "jobs", "-e"], &reader[..]].concat());
            assert_eq!(read.text(), "0\n", "{reader:?}");
        }
        Ok(())
    })
}

#[test]
fn a_read_to_the_end_gives_up_on_a_group_without_a_coordinator() -> Result<()> {
    let config = ClusterConfig::apart(1, 1);
    cluster::with(config, |cluster| {
        let cli = cluster.cli();
        fill(&cli, "jobs", "0\n");
        cli.done(&["consume", "jobs", "-g", "g", "-e"]);
        let coordinator = cluster.await_coordinator(CoordinatorKind::Group, "g")?.broker;
        cluster.terminate(coordinator)?;
        let other = cluster.add_node()?;
        let cli = Cli::new(cluster.broker(other)?);
        cli.done(&["topic", "create", "readable", "-r", "1"]);
        let read = cli.run(&["consume", "readable", "-g", "g", "-e", "--timeout", "2s"]);
        read.exits_among(&[1, 5]).says(&["cannot reach the group's coordinator"]);
        Ok(())
    })
}

#[test]
fn a_gap_is_named_once_and_the_remaining_records_are_read() -> Result<()> {
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        fill(&cli, "orders", &numbers(0, 100));
        for group in ["start", "end"] {
            cli.done(&["consume", "orders", "-g", group, "-n", "10"]);
        }
        cli.done(&["topic", "trim", "orders", "--before", "60", "--yes"]);
        for group in ["start", "end"] {
            let consume = ["consume", "orders", "-g", group, "--offset", group, "-e"];
            let read = cli.run(&consume);
            read.exits(7).says(&["orders/0: offsets 10 to 59 were deleted", "missed 50 offsets"]);
            assert_eq!(read.text(), numbers(60, 100));
            assert_eq!(cli.done(&consume).text(), "");
        }
        assert_eq!(cli.done(&["consume", "orders", "-g", "new", "-e"]).text(), numbers(60, 100));
        Ok(())
    })
}

#[test]
fn a_deleted_commit_marker_is_no_gap() -> Result<()> {
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        cli.done(&["topic", "create", "pay", "-p", "1"]);
        block_on(async {
            let client = client(cluster).await?;
            let mut till = client.transactional_producer(TransactionalConfig::new("till")).await?;
            till.begin()?;
            till.send(ProducerRecord::to("pay").value("paid")).await?.await?;
            till.commit().await?;
            Ok(())
        })?;
        assert_eq!(cli.done(&["consume", "pay", "-g", "counted", "-n", "1"]).text(), "paid\n");
        let lag = cli.done(&["group", "lag", "counted", "-o", "json"]).json();
        ensure!(lag["partitions"][0]["committed"] == 2, "{lag}");
        // Kafka's clients commit the offset after their last record.
        cli.done(&["group", "seek", "behind", "pay", "--to", "1", "--yes"]);
        cli.done(&["group", "lag", "behind"]);
        cli.done(&["topic", "trim", "pay", "--before", "2", "--yes"]);
        for group in ["counted", "behind"] {
            assert_eq!(cli.done(&["consume", "pay", "-g", group, "-e"]).text(), "");
        }
        Ok(())
    })
}

#[test]
fn the_successor_of_a_member_that_started_at_the_end_skips_nothing() -> Result<()> {
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        fill(&cli, "orders", "old\n");
        block_on(async {
            let mut config = GroupConfig::new("late").topic("orders");
            config.start_at = StartAt::Latest;
            config.auto_commit = None;
            let client = client(cluster).await?;
            let mut member = client.group_consumer(config);
            while member.assignment().is_empty() {
                member.poll(Duration::from_millis(100)).await?;
            }
            Ok(member.close().await?)
        })?;
        cli.done(&["produce", "orders", "--value", "new"]);
        let read = cli.done(&["consume", "orders", "-g", "late", "--offset", "end", "-e"]);
        assert_eq!(read.text(), "new\n");
        Ok(())
    })
}

#[test]
fn lag_counts_partitions_without_a_committed_offset() -> Result<()> {
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        fill(&cli, "orders", &numbers(0, 10));
        cli.done(&["consume", "orders", "-g", "billing", "-n", "7"]);
        cli.done(&["topic", "add-partitions", "orders", "--total", "3", "--yes"]);
        cli.pipe(&["produce", "orders", "--partition", "2"], numbers(0, 500).as_bytes()).exits(0);
        let lag = cli.done(&["group", "lag", "billing", "-o", "json"]).json();
        ensure!(lag["records"] == 503 && lag["partitions"][2]["records"] == 500, "{lag}");
        let described = cli.done(&["group", "describe", "billing", "-o", "json"]).json();
        ensure!(described["lag"]["records"] == 503, "{described}");
        let listed = cli.done(&["group", "list", "-o", "json"]).json();
        ensure!(listed["groups"][0]["lag_records"] == 503, "{listed}");
        let series = r#"tidemark_group_lag_records{group="billing",topic="orders"}"#;
        eventually("the metric", || Ok(cluster.broker(1)?.metric(series)? == Some(503.0)))
    })
}

#[test]
fn every_mode_of_consume_prints_committed_records_and_names_an_open_transaction() -> Result<()> {
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        fill(&cli, "pay", "plain\n");
        block_on(async {
            let client = client(cluster).await?;
            let mut till = client.transactional_producer(TransactionalConfig::new("till")).await?;
            for value in ["aborted", "paid", "open"] {
                till.begin()?;
                till.send(ProducerRecord::to("pay").value(value)).await?.await?;
                match value {
                    "aborted" => till.abort().await?,
                    "paid" => till.commit().await?,
                    _ => {}
                }
            }
            cli.done(&["produce", "pay", "--value", "hidden"]);
            let warning = "an open transaction hides the records of pay/0 from offset 5 on";
            for mode in [&["-e"][..], &["--last", "9"], &["-e", "-g", "g"], &["-e", "--grep", "a"]]
            {
                let read = cli.done(&[&["consume", "pay"], mode].concat());
                assert_eq!(read.says(&[warning]).text(), "plain\npaid\n", "{mode:?}");
            }
            cli.done(&["consume", "pay", "--offset", "0:1"]).says_nothing();
            let all = cli.done(&["consume", "pay", "-e", "--read-uncommitted"]);
            assert_eq!(all.says_nothing().text(), "plain\naborted\npaid\nopen\nhidden\n");
            till.abort().await?;
            Ok(())
        })
    })
}

#[test]
fn csv_has_a_column_for_an_optional_field_and_keeps_negative_amounts() -> Result<()> {
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        fill(&cli, "orders", "{\"total\":\"12.50\"}\n");
        cli.done(&["produce", "orders", "--value", r#"{"coupon":"=a","total":"-2.50"}"#]);
        for mode in [&["-e"][..], &["-n", "2"], &["--last", "2"], &["-e", "-g", "g"]] {
            let read = cli.done(&[&["consume", "orders", "-o", "csv"], mode].concat());
            assert_eq!(read.text(), "total,coupon\n12.50,\n-2.50,'=a\n", "{mode:?}");
        }
        // This rate takes one record at a time, so the header lacks the second field.
        let stream = ["consume", "orders", "-o", "csv", "-e", "-g", "paced", "--rate", "4"];
        let first = cli.run(&stream);
        assert_eq!(first.exits(1).says(&["field `coupon`"]).text(), "total\n12.50\n");
        assert_eq!(cli.done(&stream).text(), "coupon,total\n'=a,-2.50\n");
        Ok(())
    })
}
