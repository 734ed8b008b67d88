//! Kafka's producers write through the rotation of a password.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result};
use tidemark_tests::{
    rigs::{
        scripts::PRESENT,
        shop::{PASSWORD, administrator, with_user},
    },
    tools::{java, python},
    wait::eventually,
};

/// For each line `NAME PASSWORD`, the client writes a record with each mechanism, and prints a line with the outcome. It
/// keeps the producers of a name, so a new name logs in again.
async fn writes_through_a_rotation(mut client: Command) -> Result<()> {
    const NEW: &str = "the second password";
    let dir = tempfile::tempdir()?;
    let broker = with_user(&dir).await?;
    let admin = administrator(&broker, &dir);
    let mut client =
        client.arg(broker.address()).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut input = client.stdin.take().context("piped")?;
    let mut output = BufReader::new(client.stdout.take().context("piped")?).lines();
    let mut write = |name: &str, password: &str| {
        writeln!(input, "{name} {password}")?;
        anyhow::Ok(output.next().context("the client has ended")??)
    };
    let rotate = |password: &str, overlap| {
        admin
            .pipe(
                &["user", "password", "shop", "--password", "--keep-old", overlap],
                password.as_bytes(),
            )
            .exits(0);
    };
    assert_eq!(write("running", PASSWORD)?, "delivered");
    rotate(NEW, "1h");
    for (name, password) in [("running", PASSWORD), ("restarted", PASSWORD), ("moved", NEW)] {
        assert_eq!(write(name, password)?, "delivered", "{name}");
    }
    rotate("the third password", "1s");
    eventually("only one old password is kept", || Ok(write("running", PASSWORD)? == "refused"))?;
    eventually("the old password's connections are closed", || {
        Ok(write("moved", NEW)? == "refused")
    })?;
    assert_eq!(write("latest", "the third password")?, "delivered");
    client.kill()?;
    client.wait()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn librdkafka_writes_through_a_rotation() -> Result<()> {
    writes_through_a_rotation(python("kafka/rotation.py", PRESENT)?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn java_writes_through_a_rotation() -> Result<()> {
    writes_through_a_rotation(java("rotation")?).await
}
