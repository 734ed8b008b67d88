//! Which crate may depend on which, and which module of the broker may import which.

use tidemark_tidy::repository::{read, root, tracked_in};

/// A crate, its folder, and the crates of this workspace that it may depend on. Anything else
/// fails.
const ARROWS: &[(&str, &str, &[&str])] = &[
    ("protocol", "protocol", &[]),
    ("schema", "protocol/schema", &[]),
    ("storage", "storage", &["protocol"]),
    ("bucket", "storage/bucket", &["protocol"]),
    ("replication", "broker/replication", &["protocol"]),
    ("coordinator", "broker/coordinator", &["protocol"]),
    ("mirror-core", "broker/mirror/core", &["protocol"]),
    ("queue", "broker/queue", &["protocol"]),
    ("tiering", "broker/backup/tiering", &["protocol"]),
    ("source", "broker/mirror/source", &["protocol", "tls"]),
    ("controller", "broker/controller", &["protocol", "storage"]),
    ("tls", "client/tls", &[]),
    ("client", "client", &["protocol", "tls"]),
    ("formats", "client/formats", &["client", "protocol", "schema"]),
    ("local", "client/local", &["client", "protocol", "tls"]),
    ("gateway", "broker/http/gateway", &["client", "formats", "protocol"]),
    ("cli-core", "client/cli/core", &["bucket", "client", "formats", "protocol"]),
    (
        "cli",
        "client/cli",
        &["bucket", "cli-core", "client", "formats", "local", "protocol", "storage", "tls"],
    ),
    ("console", "broker/http/console", &["gateway", "client", "controller", "formats", "protocol"]),
    ("stand-in", "benches/stand-in", &["protocol"]),
    (
        "broker",
        "broker",
        &[
            "gateway",
            "bucket",
            "console",
            "controller",
            "coordinator",
            "formats",
            "local",
            "mirror-core",
            "protocol",
            "queue",
            "replication",
            "schema",
            "source",
            "storage",
            "tiering",
            "tls",
        ],
    ),
];

/// The crates without I/O, clocks and threads.
const PURE: &[&str] = &[
    "protocol",
    "protocol/schema",
    "broker/replication",
    "broker/coordinator",
    "broker/mirror/core",
    "broker/queue",
    "broker/backup/tiering",
];

/// The modules of `broker/src`, from the ground up: each may import only those before it.
const BROKER_LAYERS: &[&str] = &[
    "platform",
    "config",
    "inventory",
    "process",
    "metrics",
    "memory",
    "disk",
    "access",
    "audit",
    "login",
    "quotas",
    "tls",
    "cluster",
    "partitions",
    "bucket",
    "monitor",
    "node",
    "elections",
    "background",
    "replicas",
    "coordinators",
    "lag",
    "registry",
    "mirror",
    "queues",
    "connection",
    "broker",
    "service",
    "backup",
    "kafka",
    "native",
    "http_server",
    "api",
    "server",
    "program",
    "simulation",
    "fuzz",
    "compat",
];

#[test]
fn crates_depend_only_along_the_arrows() {
    for (name, folder, allowed) in ARROWS {
        let manifest = read(&format!("{folder}/Cargo.toml"));
        for section in ["\n[dependencies]", "\n[build-dependencies]"] {
            let rest = manifest.split_once(section).map_or("", |(_, rest)| rest);
            let lines = rest.split_once("\n[").map_or(rest, |(lines, _)| lines).lines();
            for ours in lines.filter_map(|line| line.strip_prefix("tidemark-")) {
                let ours = ours.split(['.', ' ', '=']).next().unwrap_or("");
                assert!(allowed.contains(&ours), "{name} must not depend on {ours}");
            }
        }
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

#[test]
fn modules_of_the_broker_import_only_those_below() {
    let layer = |name: &str| BROKER_LAYERS.iter().position(|layer| *layer == name);
    for path in tracked_in("broker/src/", ".rs") {
        let inside = path.trim_start_matches("broker/src/").trim_end_matches(".rs");
        let own = inside.split('/').next().unwrap_or("");
        // Tests may look at anything.
        if ["lib", "bin"].contains(&own) || inside.contains("test") {
            continue;
        }
        let own_layer = layer(own).unwrap_or_else(|| panic!("{path}: give {own} its layer"));
        let text = read(&path);
        let (text, _) = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((&text, ""));
        // Any module may re-export an item of `compat`. Another test checks that none uses one.
        for name in imported_modules(text).into_iter().filter(|name| name != "compat") {
            let imported = layer(&name).unwrap_or(usize::MAX);
            assert!(imported <= own_layer, "{path} imports crate::{name}, which is above {own}");
        }
    }
}

/// The first segment of every path that begins with `crate::`, those in braces included.
fn imported_modules(text: &str) -> Vec<String> {
    let code: Vec<_> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = code.join("\n");
    let first = |path: &str| {
        let is_name = |c: char| c.is_alphanumeric() || c == '_';
        path.trim_start().chars().take_while(|c| is_name(*c)).collect::<String>()
    };
    let mut names = Vec::new();
    for path in code.split("crate::").skip(1) {
        let Some(list) = path.strip_prefix('{') else {
            names.push(first(path));
            continue;
        };
        let (mut depth, mut from) = (0, 0);
        for (at, c) in list.char_indices() {
            match c {
                '{' => depth += 1,
                '}' if depth > 0 => depth -= 1,
                ',' | '}' if depth == 0 => {
                    names.push(first(&list[from..at]));
                    from = at + 1;
                    if c == '}' {
                        break;
                    }
                }
                _ => {}
            }
        }
    }
    names.retain(|name| !name.is_empty());
    names
}
