//! What operators may write, rightly and wrongly, and the result.

use std::{ffi::OsString, fs, path::Path};

use tidemark_runtime::config::{settings::SETTINGS, *};

use super::flags::{CommandLine, UsageError, command};

fn parse(arguments: &[&str], environment: &[(&str, &str)]) -> Result<CommandLine, UsageError> {
    let arguments =
        std::iter::once("tidemarkd").chain(arguments.iter().copied()).map(OsString::from);
    let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    CommandLine::parse(command(), arguments, environment.iter().map(own).collect::<Vec<_>>())
}

fn problems(content: &str) -> Vec<String> {
    let mut written = Written::default();
    written.read_file(Path::new("t.toml"), content);
    written.into_config().unwrap_err().problems
}

#[test]
fn a_flag_beats_the_environment_beats_the_file_beats_the_default() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tidemark.toml");
    let content = "# ours\nmax_connections = 5\nnode_id = 5\nlog_level = \"warn\"\n";
    fs::write(&path, content).unwrap();
    let environment = [
        ("TIDEMARK_CONFIG", path.to_str().unwrap()),
        ("TIDEMARK_NODE_ID", "6"),
        ("TIDEMARK_LOG_LEVEL", "debug"),
        ("HOME", "/root"),
    ];
    let config = parse(&["--log-level", "error"], &environment).unwrap().config;
    assert_eq!(config.max_connections, 5);
    assert_eq!(config.node_id, 6);
    assert_eq!(config.log_level, value::LogLevel::Error);
    assert_eq!(config.listen, "127.0.0.1:9092");
    assert_eq!(config.warnings, Vec::<String>::new());

    let settings = config.settings();
    let source = |name: &str| {
        settings.iter().find(|setting| setting.name == name).map(|setting| setting.source.as_str())
    };
    assert_eq!(source("max_connections"), Some("file"));
    assert_eq!(source("node_id"), Some("environment"));
    assert_eq!(source("log_level"), Some("flag"));
    assert_eq!(source("listen"), Some("default"));
}

#[test]
fn what_is_printed_as_in_force_is_a_file_that_gives_the_same_again() {
    let config = NodeConfig::with(&[
        ("data_dir", "/srv/\"odd\" name"),
        ("max_frame_bytes", "1.5MiB"),
        ("send_timeout", "90s"),
    ]);
    let config = config.unwrap();
    let mut written = Written::default();
    written.read_file(Path::new("t.toml"), &config.to_toml());
    assert_eq!(written.into_config().unwrap().values, config.values);
}

#[test]
fn an_unknown_key_is_refused_with_its_line_and_the_nearest_name() {
    let content = "node_id = 1\n\nmax_conections = 5\nzzz = 1\n";
    assert_eq!(
        problems(content),
        [
            "t.toml, line 3: unknown setting `max_conections`; did you mean `max_connections`?",
            "t.toml, line 4: unknown setting `zzz`; `tidemarkd --help` lists all of them",
        ]
    );
    assert!(problems("data-dir = \"x\"")[0].contains("did you mean `data_dir`?"));
    assert!(problems("[server]\nlisten = 1")[0].contains("line 1: unknown setting `server`"));
}

#[test]
fn a_file_that_is_not_toml_is_refused_with_its_line() {
    assert!(problems("node_id = 1\nlisten = \n")[0].starts_with("t.toml, line 2: "));
    assert_eq!(
        problems("listen = [1]"),
        ["t.toml, line 1: `listen` must be a string, a number or a list of strings, not array"]
    );
    let bare = problems("node_id = 1\nlisten = 127.0.0.1:9092 # all\n").remove(0);
    assert!(bare.ends_with("; strings need quotes: listen = \"127.0.0.1:9092\""), "{bare}");
}

#[test]
fn a_file_is_decoded_by_its_mark_and_has_a_limit() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("t.toml");
    let read = |content: &[u8]| {
        fs::write(&path, content).unwrap();
        let parsed = parse(&["--config", path.to_str().unwrap()], &[]);
        parsed.map(|it| it.config.to_toml()).map_err(|error| error.to_string())
    };
    let utf16: Vec<u8> =
        "\u{feff}rack = 'café'".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert!(read(&utf16).unwrap().contains("café"));
    assert!(
        read(b"node_id = 1\nrack = 'caf\xe9'").unwrap_err().contains("line 2 is not valid UTF-8")
    );
    assert!(read(&vec![b'#'; 2 << 20]).unwrap_err().contains("limit of 1048576 bytes"));
}

#[test]
fn values_may_be_spelt_as_elsewhere() {
    let mut written = Written::default();
    let content = "\u{feff}log_level = \"INFO\"\r\nlog_format = \"JSON\"\r\n\
                   auto_create_topics = \"True\"\r\nmax_frame_bytes = \"40M\"\r\n\
                   send_timeout = \"1min 30s\"\r\ncontrollers = [\"1@a:1\", \"2@b:1\", \"3@c:1\"]\r\n";
    written.read_file(Path::new("t.toml"), content);
    let config = written.into_config().unwrap();
    assert_eq!(config.log_format, value::LogFormat::Json);
    assert_eq!((config.auto_create_topics, config.max_frame_bytes), (true, 40 << 20));
    assert_eq!(config.send_timeout, std::time::Duration::from_secs(90));
    assert_eq!(config.controllers.len(), 3);
}

#[test]
fn every_problem_is_reported_at_once_with_bounds_and_source() {
    let environment = [("TIDEMARK_MAX_FRAME_BYTES", "1KiB"), ("TIDEMARK_SEND_TIMEOUT", "5")];
    let error = parse(&["--listen", "here"], &environment).unwrap_err().to_string();
    assert_eq!(
        error.lines().collect::<Vec<_>>(),
        [
            "`listen` must be host:port such as 127.0.0.1:9092, not `here` (in flag --listen)",
            "`max_frame_bytes` must be between 64KiB and 64MiB, not 1KiB (in environment variable \
             TIDEMARK_MAX_FRAME_BYTES)",
            "`send_timeout` must be a duration, not `5`; write a number with a unit, such as 500ms, 30s, \
             5m, 1h30m, 2d or 1w (in environment variable TIDEMARK_SEND_TIMEOUT)",
        ]
    );
}

#[test]
fn settings_that_contradict_each_other_are_refused() {
    let error =
        NodeConfig::with(&[("max_frame_bytes", "2MiB"), ("connection_memory_bytes", "1MiB")]);
    assert!(error.unwrap_err().to_string().contains("must be at least `max_frame_bytes` (2MiB)"));
    let error = NodeConfig::with(&[("http_listen", "127.0.0.1:9092")]).unwrap_err();
    assert_eq!(error.to_string(), "`listen` and `http_listen` are both 127.0.0.1:9092");
    assert!(NodeConfig::with(&[("listen", "[::]:0"), ("http_listen", "[::]:0")]).is_ok());
}

#[test]
fn an_unknown_variable_is_a_warning_and_an_unknown_flag_an_error() {
    let config =
        parse(&[], &[("TIDEMARK_DATADIR", "x"), ("TIDEMARK_BROKERS", "b:1")]).unwrap().config;
    assert_eq!(
        config.warnings,
        ["environment variable TIDEMARK_DATADIR is not a setting; did you mean TIDEMARK_DATA_DIR?"]
    );
    let error = parse(&["--data-dri", "x"], &[]).unwrap_err().to_string();
    assert!(error.contains("--data-dir"), "{error}");
}

/// `TIDEMARK_CONFIG: ${TIDEMARK_CONFIG:-}` in a compose file.
#[test]
fn an_empty_variable_is_not_set() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tidemark.toml");
    fs::write(&path, "max_connections = 5\nrack = \"a\"\n").unwrap();
    for setting in SETTINGS.iter().filter(|setting| setting.name != "data_dir") {
        let variable = setting.environment_name();
        let config = parse(&[], &[("TIDEMARK_CONFIG", ""), (&variable, "")]).unwrap().config;
        assert_eq!(config.values, NodeConfig::default().values, "{variable}");
    }
    let path = ("TIDEMARK_CONFIG", path.to_str().unwrap());
    let config = parse(&[], &[path, ("TIDEMARK_MAX_CONNECTIONS", ""), ("TIDEMARK_RACK", "")]);
    let config = config.unwrap().config;
    assert_eq!((config.max_connections, &config.rack), (5, &None), "a rack may be empty");
    let error = parse(&[], &[("TIDEMARK_DATA_DIR", "")]).unwrap_err().to_string();
    assert!(error.contains("must name a directory"), "{error}");
}

#[test]
fn an_even_number_of_controllers_is_a_warning() {
    let warnings = |list| NodeConfig::with(&[("controllers", list)]).unwrap().warnings;
    assert!(warnings("1@a:1,2@b:1")[0].contains("no more failures than 1"));
    assert!(warnings("1@a:1,2@b:1,3@c:1").is_empty() && warnings("").is_empty());
}

#[test]
fn a_missing_file_is_an_error_with_its_path() {
    let error = parse(&["--config", "/nowhere/t.toml"], &[]).unwrap_err().to_string();
    assert!(error.starts_with("cannot read the configuration file /nowhere/t.toml: "), "{error}");
}

#[test]
fn standard_terms_lead_to_settings_in_the_help() {
    let mut command = command();
    for (term, setting) in [
        ("ACL", "security_dir"),
        ("SASL", "security_dir"),
        ("mTLS", "security_dir"),
        ("ISR", "replica_lag_timeout"),
        ("fsync", "flush_interval"),
        ("preferred leader", "leader_balance_interval"),
        ("rebalance", "group_initial_rebalance_delay"),
        ("backpressure", "connection_memory_bytes"),
    ] {
        let flag = command.get_arguments().find(|it| it.get_id() == setting).expect(setting);
        let help = flag.get_help().expect(setting).to_string();
        assert!(help.contains(term), "{setting} does not say {term:?}: {help}");
    }
    let help = command.render_long_help().to_string();
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    for term in ["rolling upgrade", "reassign", "decommission"] {
        assert!(help.contains(term), "--help does not say {term:?}");
    }
}
