//! Replaces a diverged topic. It is deleted only after every record that its source may lack is in a file
//! that was fsynced and read back.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use serde::Serialize;
use tidemark_client::{Admin, Client};
use tidemark_protocol::Offset;

use super::super::{choose, find, verify};
use crate::{commands::topic::Tail, exit::CliError, format::quantity, session};

#[derive(Serialize)]
pub(super) struct Replaced {
    pub(super) topic: String,
    /// For `tidemark topic import`.
    file: PathBuf,
    records: u64,
}

impl fmt::Display for Replaced {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (records, file) = (quantity::counted(self.records, "record"), self.file.display());
        write!(
            out,
            "{}: saved {records} in {file}, and deleted the topic to copy it again",
            self.topic
        )
    }
}

pub(super) async fn replace(
    client: &Client,
    admin: &Admin,
    mirror: &str,
    topic: &str,
    dir: &Path,
) -> Result<Replaced, CliError> {
    let id = session::topic(admin, topic).await?.id;
    let mut tail = Tail::of(client, topic).await?;
    let settings = admin.describe_topic(topic).await?.settings;
    // A record that the source lacks there may have been compacted, or never have arrived.
    let may_be_compacted = settings.is_empty()
        || settings.iter().any(|it| it.name == "cleanup_policy" && it.value.contains("compact"));
    for partition in tail.partitions().filter(|_| !may_be_compacted) {
        match verify::compare(admin, topic, partition).await {
            // Nothing shows that the source has ever had the earlier records.
            Ok((0, _)) => {}
            Ok((_, difference)) => {
                tail.skip_below(partition, difference.unwrap_or(Offset::MAX)).await?;
            }
            // The source may have deleted the topic meanwhile. The remaining partitions are saved whole.
            Err(_uncompared) => break,
        }
    }
    // With the id, no later export of another topic of this name replaces the file.
    let file = dir.join(format!("{topic:.200}-{id}.tidemark"));
    let records = tail.save(&file).await?;
    // A topic that was promoted meanwhile must stay.
    choose(find(admin, mirror).await?, &[topic.to_owned()])?;
    admin.delete_topic(topic, Some(id)).await?;
    Ok(Replaced { topic: topic.to_owned(), file, records })
}
