//! `produce --check`: finds out whether the topic would accept the input, and sends nothing.

use tidemark_client::Admin;
use tidemark_formats::schemas::Validator;
use tidemark_protocol::messages::{Operation, ResourceKind};

use super::{
    ProduceArgs,
    source::{Checks, Pass, Source},
};
use crate::{
    exit::{CliError, Exit},
    format::{
        output::{self, Format},
        quantity,
    },
    session::Session,
};

/// Reads the input to its end or to the first record that is wrong.
pub(super) async fn run(
    session: &Session,
    args: &ProduceArgs,
    source: Source,
    checks: Checks,
) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let settings = admin.describe_topic(&args.topic).await?.settings;
    if settings.is_empty() {
        let message = format!("cannot check the input: the settings of {} are hidden", args.topic);
        return Err(CliError::error(message)
            .with_hint("--check needs the right `describe-configs` on the topic"));
    }
    require_writable(&admin, &args.topic).await?;
    let mut validator = Validator::new(admin, &args.topic, &settings);
    let template = checks.rules.template().clone();
    let mut chunks = source.start(args.input.options(), checks, Pass::Check);
    let mut records = 0;
    while let Some(chunk) = chunks.recv().await {
        let chunk = chunk?;
        for remark in chunk.remarks.iter().filter(|_| !args.quiet) {
            output::note(format_args!("note: {remark}"));
        }
        for input in chunk.records {
            records += 1;
            if let Err(why) = validator.validate(&template.record(input)).await? {
                return Err(CliError::error(format!("record {}: {why}", args.skip + records))
                    .with_hint("--schema and --key-schema encode JSON with the topic's schemas"));
            }
        }
    }
    if !args.quiet && session.output.format == Format::Table {
        output::note(format_args!(
            "{}, all valid; nothing was sent",
            quantity::counted(records, "record")
        ));
    }
    Ok(Exit::Success)
}

async fn require_writable(admin: &Admin, topic: &str) -> Result<(), CliError> {
    if !admin.has_right(Operation::Write, ResourceKind::Topic, topic).await {
        return Err(CliError::error(format!("this user may not write to {topic}")));
    }
    if !admin.has_right(Operation::Describe, ResourceKind::Cluster, "").await {
        // Only the status of the mirrors tells which topics are read-only.
        return Ok(());
    }
    let mirrors = admin.describe_mirrors().await?;
    match mirrors.iter().find(|mirror| mirror.topics.iter().any(|it| it.name == topic)) {
        None => Ok(()),
        Some(mirror) => {
            let name = &mirror.name;
            Err(CliError::error(format!("{topic} is a read-only copy in mirror {name}"))
                .with_hint(format!("use its source, or run `tidemark mirror promote {name}`")))
        }
    }
}
