//! The schema registry and the HTTP API, without other programs.

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use tidemark_protocol::messages::{DescribeGroupRequest, GroupState};
use tidemark_tests::{cli::Cli, http, process::BrokerConfig, raw::Raw};

#[test]
fn the_console_decodes_and_searches_by_schema() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let cli = Cli::new(&broker);
    cli.done(&["topic", "create", "counts", "--partitions", "1"]);
    cli.pipe(&["schema", "register", "counts-value", "-", "--type", "avro"], br#""long""#).exits(0);
    cli.pipe(&["produce", "counts", "--schema", "latest"], b"1\n9007199254740993\n3\n").exits(0);
    let found =
        http::get(broker.http_address(), "/console/api/records?topic=counts&search=740993")?;
    let records = &serde_json::from_str::<Value>(&found.body)?["records"];
    assert_eq!(records.as_array().map(Vec::len), Some(1), "{}", found.body);
    assert!(found.body.contains("9007199254740993"), "{}", found.body);
    Ok(())
}

#[test]
fn requests_are_counted_and_the_api_can_be_turned_off() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(dir.path())?;
    let broker = config.start()?;
    assert_eq!(http::get(config.listen, "/subjects/none/versions")?.status, 404);
    let series = r#"tidemark_api_requests_total{api="registry",outcome="refused"}"#;
    assert_eq!(broker.metric(series)?, Some(1.0));
    let _broker = broker.kill()?.flag("api", "false").start()?;
    assert!(!http::get(config.listen, "/subjects").is_ok_and(|it| it.status == 200));
    Ok(())
}

#[test]
fn commits_of_a_group_share_one_connection_to_its_coordinator() -> Result<()> {
    const COMMITS: u32 = 20;
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(dir.path())?;
    let broker = config.start()?;
    let cli = Cli::new(&broker);
    cli.done(&["topic", "create", "orders", "--partitions", "1"]);
    cli.pipe(&["produce", "orders"], b"one\n").exits(0);
    let page = http::get(config.listen, "/v1/topics/orders/records?group=shop")?;
    let body = json!({ "cursor": serde_json::from_str::<Value>(&page.body)?["cursor"] });
    let opened = || broker.metric("tidemark_connections_opened_total");
    let before = opened()?.context("the metric")?;
    for _ in 0..COMMITS {
        assert_eq!(http::post_json(config.listen, "/v1/commit", &body.to_string())?.status, 200);
    }
    // Each request of this test opens one.
    let by_gateway = opened()?.context("the metric")? - before - f64::from(COMMITS);
    assert!(by_gateway < f64::from(COMMITS / 2), "{by_gateway} connections");
    Ok(())
}

#[test]
fn the_registrys_errors_begin_as_confluents_do() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(dir.path())?;
    let _broker = config.start()?;
    let post = |path, schema: &str| {
        http::post_json(config.listen, path, &json!({ "schema": schema }).to_string())
    };
    let get = |path| http::get(config.listen, path);
    assert_eq!(post("/subjects/s/versions", r#""long""#)?.status, 200);
    for (response, phrase) in [
        (get("/subjects/none/versions/1")?, "Subject 'none' not found. "),
        (get("/subjects/s/versions/7")?, "Version 7 not found. "),
        (get("/subjects/s/versions/0")?, "The specified version '0' is not a valid version id. "),
        (get("/schemas/ids/7")?, "Schema 7 not found"),
        (get("/config/s")?, "Subject 's' does not have subject-level compatibility configured"),
        (post("/subjects/s", r#""int""#)?, "Schema not found"),
        (post("/subjects/s/versions", "{")?, "Invalid schema"),
        (
            post("/subjects/s/versions", r#""string""#)?,
            "Schema being registered is incompatible with an earlier schema",
        ),
    ] {
        let body: Value = serde_json::from_str(&response.body)?;
        let explanation = body["message"].as_str().and_then(|it| it.strip_prefix(phrase));
        assert!(explanation.is_some_and(|it| it.len() > 10), "{body}");
    }
    Ok(())
}

#[test]
fn a_mistaken_request_registers_no_schema() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(dir.path())?;
    let broker = config.start()?;
    let cli = Cli::new(&broker);
    let register = |text: &str| {
        cli.pipe(&["schema", "register", "s", "-", "--type", "protobuf"], text.as_bytes())
    };
    for text in ["", "// nothing\n", "syntax = \"proto3\";\n"] {
        register(text).exits(1).says(&["declares nothing"]);
    }
    register("syntax = \"proto3\";\rmessage A {}\r// B\rmessage B {}\r")
        .exits(1)
        .says(&["ends with CR"]);
    let body = json!({ "value_schema": r#""long""#, "records": [{ "value": 1 }] }).to_string();
    let written =
        http::post(config.listen, "/topics/missing", "application/vnd.kafka.avro.v2+json", &body)?;
    assert_eq!((written.status, http::get(config.listen, "/subjects")?.body.as_str()), (404, "[]"));
    cli.done(&["topic", "create", "counts", "--partitions", "1"]);
    let produce = |value_schema: &str, records: Value| {
        let body = json!({ "key_schema": r#""string""#, "value_schema": value_schema, "records": records });
        let content_type = "application/vnd.kafka.avro.v2+json";
        http::post(config.listen, "/topics/counts", content_type, &body.to_string())
    };
    for (value_schema, records, status) in [
        (r#""long""#, json!([{ "key": "k", "value": 1 }, { "key": "k", "value": "one" }]), 422),
        ("{", json!([{ "key": "k", "value": 1 }]), 422),
        (r#""long""#, json!([{ "key": "k", "value": 1, "partition": 1 }]), 400),
        (r#""long""#, json!([]), 400),
    ] {
        let rejected = produce(value_schema, records)?;
        assert_eq!(rejected.status, status, "{}", rejected.body);
        assert_eq!(http::get(config.listen, "/subjects")?.body, "[]", "{}", rejected.body);
    }
    assert_eq!(produce(r#""long""#, json!([{ "key": "k", "value": 1 }]))?.status, 200);
    register("syntax = \"proto3\";\rmessage A { map<int32, int32> m = 1; message B {} }\r")
        .exits(0)
        .says(&["a map precedes"]);
    Ok(())
}

/// One writer's registration gives an import a second version, which another writer then references.
#[test]
fn a_look_up_accepts_another_version_of_an_import_only_if_it_declares_the_same() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(dir.path())?;
    let _broker = config.start()?;
    let post = |path: &str, text: &str, import: Option<(&str, u32)>| {
        let references =
            Vec::from_iter(import.map(
                |(name, version)| json!({ "name": name, "subject": name, "version": version }),
            ));
        let import = import.map_or_default(|(name, _)| format!("import \"{name}\";"));
        let schema = format!("syntax = \"proto3\"; {import} {text}");
        let body = json!({ "schemaType": "PROTOBUF", "schema": schema, "references": references });
        Ok::<_, anyhow::Error>(
            http::post_json(config.listen, &format!("/subjects/{path}"), &body.to_string())?.status,
        )
    };
    let (map, nested) = ("map<int32, int32> m = 1;", "message Nested {}");
    let placeholder = "message MEntry_Placeholder {}";
    let leaves = [
        format!("{placeholder} {nested} {map}"),
        format!("{nested} {map}"),
        format!("{nested} {map} int32 added = 2;"),
    ];
    let (middle, root) =
        ("message Middle { Leaf leaf = 1; }", "message Root { Middle middle = 1; }");
    for (version, leaf) in (1..).zip(leaves) {
        assert_eq!(post("leaf/versions", &format!("message Leaf {{ {leaf} }}"), None)?, 200);
        assert_eq!(post("middle/versions", middle, Some(("leaf", version)))?, 200);
    }
    assert_eq!(post("root/versions", root, Some(("middle", 1)))?, 200);
    assert_eq!(post("root", root, Some(("middle", 2)))?, 200);
    assert_eq!(post("root", root, Some(("middle", 3)))?, 404);
    Ok(())
}

#[test]
fn csv_gets_the_schemas_types_and_a_file_of_several_lines_a_hint() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let cli = Cli::new(&broker);
    cli.done(&["topic", "create", "prices", "--partitions", "1"]);
    let fields = json!([{ "name": "price", "type": "double" }, { "name": "note", "type": ["null", "string"] }]);
    let schema = json!({ "type": "record", "name": "Price", "fields": fields }).to_string();
    cli.pipe(&["schema", "register", "prices-value", "-", "--type", "avro"], schema.as_bytes())
        .exits(0);
    cli.pipe(&["produce", "prices", "--csv", "--schema", "latest"], b"price,note\n12.5,\n")
        .exits(0);
    assert_eq!(
        cli.done(&["consume", "prices", "--decode", "-e"]).text(),
        "{\"price\":12.5,\"note\":null}\n"
    );
    cli.pipe(&["produce", "prices", "--schema", "latest"], b"{\n\"price\": 1\n}\n")
        .exits(1)
        .says(&["--whole"]);
    Ok(())
}

#[test]
fn a_queue_is_not_deleted_under_an_idle_worker_even_after_a_crash() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = BrokerConfig::new(dir.path())?;
    let broker = config.start()?;
    let cli = Cli::new(&broker);
    cli.done(&["topic", "create", "jobs", "--partitions", "1"]);
    for group in ["stopped", "idle"] {
        cli.done(&["consume", "jobs", "--queue", group, "-e"]);
    }
    assert_eq!(
        http::post_json(config.listen, "/v1/queues/idle/receive", r#"{"topic":"jobs"}"#)?.status,
        200
    );
    broker.kill()?;
    let broker = config.start()?;
    let cli = Cli::new(&broker);
    cli.run(&["group", "delete", "idle", "--yes"]).exits(4).says(&["HTTP or gRPC workers"]);
    cli.done(&["group", "seek", "idle", "jobs", "--to", "start", "--yes"]);
    cli.run(&["group", "delete", "idle", "--dry-run"]).exits(4).says(&["has members"]);
    let group = cli.done(&["group", "describe", "idle", "-o", "json"]).json();
    assert_eq!(group["state"], "stable");
    let groups = cli.done(&["group", "list", "-o", "json"]).json();
    assert_eq!([0, 1].map(|at| groups["groups"][at]["state"].clone()), ["stable", "empty"]);
    let through_http = http::get(config.listen, "/v1/groups/idle")?.body;
    assert_eq!(serde_json::from_str::<Value>(&through_http)?["state"], "stable");
    // Kafka's tool resets only a group that its coordinator calls empty.
    let request = DescribeGroupRequest { group: "idle".to_owned() };
    assert_eq!(Raw::open(&broker)?.call(&request, &[])?.0?.state, GroupState::Empty);
    let member = group["members"][0]["id"].as_str().unwrap_or_default();
    cli.done(&["group", "kick", "idle", member, "--yes"]);
    cli.done(&["group", "delete", "idle", "stopped", "--yes"]);
    Ok(())
}
