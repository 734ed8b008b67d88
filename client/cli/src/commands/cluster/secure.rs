//! `tidemark cluster secure`: generate the cluster's CA, without contacting a broker.

use std::{
    path::{self, PathBuf},
    time::Duration,
};

use clap::Args;
use serde::Serialize;
use tidemark_tls::directory::create_authority;

use crate::{
    exit::{CliError, Exit},
    format::output::{Page, Report, Tone},
    session::{Session, now_ms},
};

/// Create the cluster CA, which enables TLS for clients and mTLS between nodes
///
/// Writes `cluster.pem`. Every node needs the same file. Anyone who can read it has administrator
/// access to the cluster.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark cluster secure secure
  tidemark cluster secure /etc/tidemark/secure")]
pub(crate) struct SecureArgs {
    /// Directory for `cluster.pem`; created if missing
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Serialize)]
struct Secured {
    security_dir: PathBuf,
    file: PathBuf,
}

impl Report for Secured {
    const SCHEMA: &'static str = "tidemark/cluster.secure/1";

    fn page(&self, page: &mut Page) {
        page.title(&format!("Created {}", self.file.display()));
        let dir = self.security_dir.display();
        for line in [
            "Copy it to every node, make it readable only by the broker's user, and start the \
             nodes with"
                .to_owned(),
            format!("  tidemarkd --security-dir {dir}"),
            "A cluster that already has topics also needs `--security-transition enforce` or `open`."
                .to_owned(),
            "To use the command line as the administrator:".to_owned(),
            format!("  export TIDEMARK_SECURITY_DIR={dir}"),
        ] {
            page.line(&line, Tone::Plain);
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.file.display().to_string()]
    }
}

pub(super) fn run(session: &Session, args: &SecureArgs) -> Result<Exit, CliError> {
    let failed = |error: &dyn std::fmt::Display| CliError::error(error.to_string());
    let security_dir = path::absolute(&args.dir).map_err(|error| failed(&error))?;
    let now = Duration::from_millis(u64::try_from(now_ms()).unwrap_or(0));
    let file = create_authority(&security_dir, now).map_err(|error| failed(&error))?;
    session.output.print(&Secured { security_dir, file })?;
    Ok(Exit::Success)
}
