//! Source files as users write them, with stores that `files/make.sh` has made.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod certificates;
mod handshake;
mod settings;
mod stores;

use std::{fs, path::Path, sync::Arc};

use tidemark_source::{Source, Sources};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/source/files");

fn fixture(name: &str) -> Vec<u8> {
    fs::read(Path::new(FILES).join(name)).unwrap()
}

/// Reads the source `kafka` from a directory with these files. No error may show a secret.
fn read(files: &[(&str, &[u8])]) -> Result<Arc<Source>, String> {
    let dir = tempfile::tempdir().unwrap();
    for (name, content) in files {
        fs::write(dir.path().join(name), content).unwrap();
    }
    let source = Sources::default().read(dir.path(), "kafka");
    assert!(!format!("{source:?}").contains("SECRET"), "{source:?}");
    source
}

/// In the text, `@/` is the folder of the fixtures.
fn properties(text: &str) -> Result<Arc<Source>, String> {
    let text = format!("bootstrap.servers=kafka.example.com:9092\n{text}");
    read(&[("kafka.properties", text.replace("@/", &format!("{FILES}/")).as_bytes())])
}

fn toml(text: &str) -> Result<Arc<Source>, String> {
    let text = format!("bootstrap = [\"kafka.example.com:9092\"]\n{text}");
    read(&[("kafka.toml", text.replace("@/", &format!("{FILES}/")).as_bytes())])
}

#[track_caller]
fn assert_fails<T>(outcome: Result<T, String>, cause: &str) {
    let Err(error) = outcome else { panic!("it succeeds despite: {cause}") };
    assert!(error.contains(cause), "{error}\ndoes not say: {cause}");
}

/// There is one warning for each of these, in this order.
#[track_caller]
fn assert_warns(source: &Source, expected: &[&str]) {
    let warnings = source.warnings();
    let are_same = warnings.iter().zip(expected).all(|(warning, words)| warning.contains(words));
    assert!(are_same && warnings.len() == expected.len(), "{warnings:?} are not {expected:?}");
}
