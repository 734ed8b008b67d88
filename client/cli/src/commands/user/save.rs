//! Saves a user's client configuration to a directory: one file per kind of client, readable only
//! by its owner.

use std::{
    fs::DirBuilder,
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use serde::Serialize;

use super::settings::NewLogin;
use crate::{
    exit::CliError,
    format::output::{Page, Report, Rows, Tone},
};

/// The certificates that all of them trust, for programs that take them from a file.
const CA_FILE: &str = "ca.pem";

/// Where the settings are now.
#[derive(Serialize)]
pub(super) struct Saved {
    user: String,
    files: Vec<File>,
}

#[derive(Serialize)]
struct File {
    path: PathBuf,
    programs: &'static str,
}

impl Report for Saved {
    const SCHEMA: &'static str = "tidemark/user.saved/1";

    fn page(&self, page: &mut Page) {
        page.line(&format!("user {} can authenticate with these settings", self.user), Tone::Plain);
        let mut rows = Rows::new(&["FILE", "FOR"]);
        for File { path, programs } in &self.files {
            rows.push(vec![path.display().to_string(), (*programs).to_owned()]);
        }
        page.table(&rows);
    }

    fn names(&self) -> Vec<String> {
        self.files.iter().map(|file| file.path.display().to_string()).collect()
    }
}

/// Makes the directory, if it is missing.
pub(super) fn prepare(dir: &Path) -> Result<(), CliError> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|error| unusable(dir, &error))
}

/// Writes the files, in place of earlier ones.
pub(super) fn save(login: &NewLogin, dir: &Path) -> Result<Saved, CliError> {
    // librdkafka takes it from where its program runs.
    let place = dir.canonicalize().map_err(|error| unusable(dir, &error))?;
    let ca_file = login.ca().map(|_| place.join(CA_FILE));
    let mut texts = vec![
        ("java.properties", "Java clients and Kafka tools", login.for_java()),
        ("librdkafka.conf", "librdkafka and kcat", login.for_librdkafka(ca_file.as_deref())),
        ("python.py", "kafka-python and aiokafka", login.for_python()),
        ("tidemark.toml", "Tidemark's client and this program", login.for_tidemark()?),
    ];
    texts.extend(login.ca().map(|ca| (CA_FILE, "the CA certificate", ca.to_owned())));
    let mut files = Vec::new();
    for (name, programs, text) in texts {
        let path = dir.join(name);
        write(dir, &path, &text).map_err(|error| unusable(&path, &error))?;
        files.push(File { path, programs });
    }
    Ok(Saved { user: login.user().to_owned(), files })
}

/// At once, so that no program reads half of it.
fn write(dir: &Path, path: &Path, text: &str) -> io::Result<()> {
    // Only its owner may read such a file.
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    file.write_all(text.as_bytes())?;
    file.persist(path)?;
    Ok(())
}

fn unusable(path: &Path, error: &io::Error) -> CliError {
    CliError::error(format!("cannot save the settings in {}: {error}", path.display()))
        .with_hint("`tidemark user password NAME --save DIR` writes them with a new password")
}
