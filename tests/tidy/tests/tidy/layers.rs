//! Which crate may depend on which, and how large a crate may be.

use tidemark_tidy::repository::{read, root, tracked, tracked_in};

/// A larger crate compiles on one core for minutes, and has more than one subject.
const CRATE_LINES_MAX: usize = 25_000;

/// A crate of the product.
struct Crate {
    /// Without the prefix `tidemark-`.
    name: &'static str,
    folder: &'static str,
    /// It may depend on these crates, and on all that these may depend on.
    above: &'static [&'static str],
}

const fn row(name: &'static str, folder: &'static str, above: &'static [&'static str]) -> Crate {
    Crate { name, folder, above }
}

const CRATES: &[Crate] = &[
    row("protocol", "protocol", &[]),
    row("schema", "protocol/schema", &[]),
    row("storage", "storage", &["protocol"]),
    row("bucket", "storage/bucket", &["protocol"]),
    // Clients
    row("text", "client/text", &[]),
    row("tls", "client/tls", &["text"]),
    row("client", "client", &["protocol", "tls"]),
    row("formats", "client/formats", &["client", "schema"]),
    row("local", "client/local", &["client"]),
    row("cli-core", "client/cli/core", &["bucket", "formats"]),
    row("cli", "client/cli", &["cli-core", "local", "storage"]),
    // Decisions
    row("replication", "broker/replication", &["protocol"]),
    row("coordinator", "broker/coordinator", &["protocol"]),
    row("queue", "broker/queue", &["protocol"]),
    row("tiering", "broker/backup/tiering", &["protocol"]),
    row("mirror-core", "broker/mirror/core", &["protocol"]),
    row("source", "broker/mirror/source", &["protocol", "tls"]),
    row("controller", "broker/controller", &["storage"]),
    row("health", "broker/health", &["controller"]),
    // The running broker
    row("runtime", "broker/runtime", &["bucket", "controller", "coordinator"]),
    row("security", "broker/security", &["runtime", "tls"]),
    row("connection", "broker/connection", &["security"]),
    row("cluster", "broker/cluster", &["security"]),
    row("partitions", "broker/partitions", &["mirror-core", "replication", "runtime", "tiering"]),
    row("node", "broker/node", &["cluster", "formats", "partitions", "queue", "source"]),
    row("service", "broker/service", &["connection", "health", "node"]),
    row("backup", "broker/backup", &["service"]),
    row("mirror", "broker/mirror", &["service"]),
    row("kafka", "broker/kafka", &["mirror"]),
    row("native", "broker/native", &["backup", "mirror"]),
    row("gateway", "broker/http/gateway", &["formats"]),
    row("console", "broker/http/console", &["controller", "gateway"]),
    row("http", "broker/http", &["console", "service"]),
    row("broker", "broker", &["http", "kafka", "local", "native"]),
];

/// The crates without I/O, clocks and threads.
const PURE: &[&str] = &[
    "protocol",
    "protocol/schema",
    "broker/replication",
    "broker/coordinator",
    "broker/mirror/core",
    "broker/queue",
    "broker/health",
    "broker/backup/tiering",
];

impl Crate {
    fn may_depend_on(&self, name: &str) -> bool {
        let mut lower = CRATES.iter().filter(|other| self.above.contains(&other.name));
        lower.any(|other| other.name == name || other.may_depend_on(name))
    }
}

#[test]
fn every_crate_of_the_product_has_a_row() {
    for manifest in tracked("/Cargo.toml") {
        let folder = manifest.trim_end_matches("/Cargo.toml");
        let top = folder.split('/').next().unwrap_or("");
        if ["broker", "client", "protocol", "storage"].contains(&top) && !folder.ends_with("/fuzz")
        {
            assert!(CRATES.iter().any(|row| row.folder == folder), "give {folder} a row");
        }
    }
}

#[test]
fn crates_depend_only_along_the_arrows() {
    for row in CRATES {
        let manifest = read(&format!("{}/Cargo.toml", row.folder));
        for section in ["\n[dependencies]", "\n[build-dependencies]"] {
            let rest = manifest.split_once(section).map_or("", |(_, rest)| rest);
            let lines = rest.split_once("\n[").map_or(rest, |(lines, _)| lines).lines();
            for ours in lines.filter_map(|line| line.strip_prefix("tidemark-")) {
                let ours = ours.split(['.', ' ', '=']).next().unwrap_or("");
                assert!(row.may_depend_on(ours), "{} must not depend on {ours}", row.name);
            }
        }
    }
}

#[test]
fn no_crate_is_too_large() {
    for Crate { name, folder, .. } in CRATES {
        let mut lines = 0;
        for path in tracked_in(&format!("{folder}/src/"), ".rs") {
            if !path.ends_with("/tests.rs") && !path.contains("/tests/") {
                let text = read(&path);
                let (text, _) = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((&text, ""));
                lines += text.lines().count();
            }
        }
        assert!(lines <= CRATE_LINES_MAX, "{name} has {lines} lines; split it by subject");
    }
}

#[test]
fn pure_crates_have_no_runtime() {
    for folder in PURE {
        let manifest = read(&format!("{folder}/Cargo.toml"));
        let (manifest, _) = manifest.split_once("[dev-dependencies]").unwrap_or((&manifest, ""));
        for banned in ["tokio", "rand", "mio", "memmap2", "rustix"] {
            let named =
                manifest.lines().any(|line| line.split(['.', ' ', '=']).next() == Some(banned));
            assert!(!named, "{folder} must not depend on {banned}");
        }
        assert!(root().join(folder).join("clippy.toml").exists(), "{folder} bans clocks and files");
    }
}
