//! `tidemark bucket check`: whether brokers could use a bucket.

use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use crate::{
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Tone},
        quantity,
    },
    session::Session,
};

/// The requests of one check.
const REQUESTS: u32 = 5;

/// Check that a bucket can be used: credentials, permissions, conditional writes and speed
///
/// Creates, reads, lists and deletes two objects. Credentials come from the same environment variables
/// as for a broker, such as `AWS_ACCESS_KEY_ID`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark bucket check s3://acme/tidemark
  tidemark bucket check file:///mnt/backup")]
pub(crate) struct CheckArgs {
    /// The value for `bucket_url`
    url: String,
}

#[derive(Serialize)]
struct Checked {
    url: String,
    /// The mean of small requests.
    latency_us: u64,
    /// Of one upload and one download of a data object.
    bytes_per_second: f64,
}

impl Report for Checked {
    const SCHEMA: &'static str = "tidemark/bucket.check/1";

    fn page(&self, page: &mut Page) {
        page.line(&format!("{} can be used", self.url), Tone::Good);
        page.fields(&[
            ("permissions", "create, read, list, delete".to_owned()),
            ("conditional writes", "honoured".to_owned()),
            ("latency", quantity::duration(Duration::from_micros(self.latency_us))),
            ("one transfer", format!("{}/s", quantity::bytes_of_rate(self.bytes_per_second))),
        ]);
    }

    fn names(&self) -> Vec<String> {
        vec![self.url.clone()]
    }
}

pub(super) async fn run(session: &Session, args: &CheckArgs) -> Result<Exit, CliError> {
    let url = super::parse(&args.url)?;
    let bucket = super::open(&url)?;
    let timed = async |bytes: u64| {
        let began = Instant::now();
        bucket.check(bytes.try_into().unwrap_or(usize::MAX)).await.map(|()| began.elapsed())
    };
    let latency = timed(1).await? / REQUESTS;
    let transfers = timed(bucket.object_bytes()).await?;
    session.output.print(&Checked {
        url: url.to_string(),
        latency_us: latency.as_micros().try_into().unwrap_or(u64::MAX),
        bytes_per_second: quantity::per_second(2 * bucket.object_bytes(), transfers),
    })?;
    Ok(Exit::Success)
}
