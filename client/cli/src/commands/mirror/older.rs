//! Saves the records that an adoption deletes, because the source has deleted them or its settings would.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::{OlderRecords, state_digest};

use crate::{
    commands::topic::Tail,
    exit::CliError,
    format::{output, quantity},
    session::{self, Session},
};

#[derive(Serialize)]
pub(super) struct Saved {
    pub(super) topic: String,
    /// For `tidemark topic import`.
    file: PathBuf,
    records: u64,
}

impl fmt::Display for Saved {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let records = quantity::counted(self.records, "older record");
        write!(out, "{}: saved {records} in {}", self.topic, self.file.display())
    }
}

/// Returns once each topic's records are in a file that was fsynced and read back.
pub(super) async fn save(
    session: &Session,
    admin: &Admin,
    older: &[OlderRecords],
    dir: &Path,
) -> Result<Vec<Saved>, CliError> {
    let mut all = Vec::new();
    for partitions in older.chunk_by(|one, next| one.topic == next.topic) {
        let client = session.client().await?;
        let topic = &partitions[0].topic;
        let id = session::topic(admin, topic).await?.id;
        let mut tail = Tail::of(&client, topic).await?;
        tail.keep_only(&partitions.iter().map(|it| (it.partition, it.start..it.end)).collect());
        // With the digest, no later export of other offsets replaces the file.
        let digest = state_digest(&(id, partitions));
        let file = dir.join(format!("{topic:.200}-older-{digest:016x}.tidemark"));
        let saved = Saved { topic: topic.clone(), records: tail.save(&file).await?, file };
        // Report the file at once, because a later step may fail.
        output::note(&saved);
        all.push(saved);
    }
    Ok(all)
}
