//! Parses and runs the conformance test cases. `tests/data/kafka/README.md` explains how to write
//! one.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Map, Value, json};

use super::{
    connection::{CLOSED, Connection},
    data, normal,
    schema::{Apis, Versions},
};

/// How many cases run concurrently. The number is high because cases spend most of their time
/// waiting.
const CASES_AT_ONCE: usize = 24;
/// How long a step waits for the state that it expects.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Steps poll, because Kafka's protocol has no notifications.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Transient errors that every client retries: `COORDINATOR_LOAD_IN_PROGRESS`,
/// `COORDINATOR_NOT_AVAILABLE`, `NOT_COORDINATOR` and `CONCURRENT_TRANSACTIONS`.
const NOT_YET: &[i64] = &[14, 15, 16, 51];

/// A sequence of steps that runs once for each version of the API under test.
#[derive(Clone, Debug)]
pub struct Case {
    /// The API under test, such as `Metadata`. It is also the name of the case's file.
    pub api: String,
    pub name: String,
    /// The versions of the API to which the case applies.
    versions: Versions,
    steps: Vec<Step>,
}

#[derive(Clone, Debug)]
struct Step {
    action: Action,
    /// Whether the step is only setup, so that its response is not compared.
    is_given: bool,
    /// The request is repeated until its response contains this error code or string.
    until: Option<Value>,
    /// The prefix under which later steps refer to the fields of this step's response.
    label: String,
    /// The name of the connection. It is empty for the default connection.
    connection: String,
}

#[derive(Clone, Debug)]
enum Action {
    /// Sends a request, as in `Metadata@12: …`. Without a version, it uses the version under test.
    Ask { api: String, version: Option<i16>, body: Value },
    /// Receives the response to an earlier request, as in `receive: JoinGroup` with `on: other`.
    Receive(String),
    /// Creates topics and waits until they are usable. `topic: {$a: 2}` creates one with two
    /// partitions.
    Topic(Map<String, Value>),
}

/// The responses to one case in one version: `[{"Metadata": …}, …]`.
pub type Responses = Vec<Value>;

/// All cases of the APIs whose names contain `filter`.
pub fn load(filter: &str) -> Result<Vec<Case>> {
    let mut cases = Vec::new();
    for entry in fs::read_dir(data("conversation"))? {
        let path = entry?.path();
        let api = path.file_stem().and_then(|name| name.to_str()).context("a name")?.to_owned();
        if path.extension().is_none_or(|extension| extension != "yaml") || !api.contains(filter) {
            continue;
        }
        let parse = || -> Result<Vec<Case>> {
            let text = fs::read_to_string(&path)?;
            // Parsing straight into JSON would silently keep only the last of two cases with the
            // same name.
            let cases: BTreeMap<String, serde_yaml_ng::Value> = serde_yaml_ng::from_str(&text)?;
            let cases = cases.into_iter().map(|(name, steps)| {
                let case = Case::parse(&api, &name, serde_json::to_value(steps)?);
                case.with_context(|| name)
            });
            cases.collect()
        };
        cases.extend(parse().with_context(|| path.display().to_string())?);
    }
    cases.sort_by(|a, b| (&a.api, &a.name).cmp(&(&b.api, &b.name)));
    ensure!(!cases.is_empty(), "there are no cases for {filter:?}");
    Ok(cases)
}

impl Case {
    fn parse(api: &str, name: &str, steps: Value) -> Result<Self> {
        let steps: Vec<Map<String, Value>> = serde_json::from_value(steps)?;
        let all = Versions { min: 0, max: i16::MAX };
        let mut case =
            Self { api: api.to_owned(), name: name.to_owned(), versions: all, steps: Vec::new() };
        for step in steps {
            match step.get("versions") {
                Some(versions) => case.versions = text(versions).try_into()?,
                None => case.steps.push(Step::parse(step)?),
            }
        }
        Ok(case)
    }

    /// The versions to test: those that the case, the schema and the server all support.
    fn versions(&self, apis: &Apis, served: &BTreeMap<i16, Versions>) -> Result<Versions> {
        let api = apis.get(&self.api).with_context(|| format!("there is no API {}", self.api))?;
        let served = served.get(&api.request.api_key).copied().unwrap_or(Versions::NONE);
        Ok(self.versions.and(served).and(api.request.valid_versions))
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

impl Step {
    fn parse(step: Map<String, Value>) -> Result<Self> {
        let (mut is_given, mut until) = (false, None);
        let (mut label, mut connection) = (String::new(), String::new());
        let mut action = None;
        for (key, value) in step {
            match key.as_str() {
                "given" => is_given = value == true,
                "until" => until = Some(value),
                "as" => label = text(&value) + ".",
                "on" => connection = text(&value),
                "receive" => action = Some(Action::Receive(text(&value))),
                "topic" => {
                    let topics = match value {
                        Value::Object(topics) => topics,
                        name => [(text(&name), 1.into())].into_iter().collect(),
                    };
                    action = Some(Action::Topic(topics));
                }
                call => {
                    ensure!(call.starts_with(char::is_uppercase), "unknown key {call:?} in a step");
                    let (api, version) = match call.split_once('@') {
                        Some((api, version)) => (api, Some(version.parse()?)),
                        None => (call, None),
                    };
                    action = Some(Action::Ask { api: api.to_owned(), version, body: value });
                }
            }
        }
        let action = action.context("a step has no action")?;
        Ok(Self { action, is_given, until, label, connection })
    }
}

/// The results of running cases against a server.
#[derive(Debug, Default)]
pub struct Results {
    /// The responses, by case and version.
    pub answers: Vec<(Case, BTreeMap<i16, Responses>)>,
    /// The cases that could not be completed, each with its error.
    pub failures: Vec<String>,
}

/// Runs each case against a server, in every applicable version.
pub fn run_cases(apis: &Apis, server: SocketAddr, cases: &[Case]) -> Result<Results> {
    let served = prepare_server(apis, server)?;
    let mut runs = Vec::new();
    for (index, case) in cases.iter().enumerate() {
        runs.extend(case.versions(apis, &served)?.iter().map(|version| (index, version)));
    }
    let (next, results) =
        (AtomicUsize::new(0), Mutex::new((vec![BTreeMap::new(); cases.len()], vec![])));
    let work = || {
        while let Some((index, version)) = runs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let case = &cases[*index];
            let prefix = format!("{}{index}v{version}-", normal::PREFIX);
            let outcome = Run::new(apis, server, *version, prefix).steps(&case.steps);
            let mut results = results.lock().unwrap_or_else(PoisonError::into_inner);
            match outcome {
                Ok(outcome) => drop(results.0[*index].insert(*version, outcome)),
                Err(error) => {
                    results.1.push(format!("{} {version}: {}: {error:#}", case.api, case.name));
                }
            }
        }
    };
    thread::scope(|scope| (0..CASES_AT_ONCE).for_each(|_| drop(scope.spawn(work))));
    let (answers, failures) = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    Ok(Results { answers: cases.iter().cloned().zip(answers).collect(), failures })
}

/// Makes the server create its internal topics, and returns the versions that it supports of each
/// API.
fn prepare_server(apis: &Apis, server: SocketAddr) -> Result<BTreeMap<i16, Versions>> {
    let mut run = Run::new(apis, server, 0, String::new());
    let name = format!("{}0", normal::PREFIX);
    for kind in [0, 1] {
        run.given("FindCoordinator", 3, &json!({"key": name, "keyType": kind}))?;
    }
    run.given(
        "InitProducerId",
        2,
        &json!({"transactionalId": name, "transactionTimeoutMs": 1000}),
    )?;
    run.given("OffsetFetch", 7, &json!({"groupId": name, "topics": []}))?;
    let response = run.given("ApiVersions", 0, &json!({}))?;
    let keys = response["apiKeys"].as_array().context("no APIs")?;
    let served = keys.iter().map(|api| {
        let number =
            |key: &str| i16::try_from(api[key].as_i64().context("a number")?).context("16 bits");
        Ok((number("apiKey")?, Versions { min: number("minVersion")?, max: number("maxVersion")? }))
    });
    served.collect()
}

/// The state of one case while it runs in one version.
struct Run<'a> {
    apis: &'a Apis,
    server: SocketAddr,
    version: i16,
    /// The prefix that makes the names of this run's topics and groups unique.
    prefix: String,
    connections: BTreeMap<String, Connection<'a>>,
    /// The latest value of each response field, for later steps to refer to.
    seen: BTreeMap<String, Value>,
}

impl<'a> Run<'a> {
    fn new(apis: &'a Apis, server: SocketAddr, version: i16, prefix: String) -> Self {
        let (connections, seen) = (BTreeMap::new(), BTreeMap::new());
        Self { apis, server, version, prefix, connections, seen }
    }

    fn steps(&mut self, steps: &[Step]) -> Result<Responses> {
        let mut answers = Vec::new();
        for step in steps {
            let (api, response) = match &step.action {
                Action::Topic(topics) => {
                    self.topics(topics)?;
                    continue;
                }
                Action::Receive(api) => (api, self.receive(&step.connection)?),
                Action::Ask { api, version, body } => {
                    let (version, body) = (version.unwrap_or(self.version), self.resolve(body)?);
                    if step.is_given {
                        let response = self.given(api, version, &body)?;
                        self.remember(&step.label, &response);
                        continue;
                    }
                    // Produce with `acks=0` has no response. Its effect shows in the next response.
                    let expects_response = api != "Produce" || body["acks"] != 0;
                    if !step.connection.is_empty() || !expects_response {
                        self.send(&step.connection, api, version, &body, expects_response)?;
                        continue;
                    }
                    let is_final = |response: &Value| match &step.until {
                        Some(awaited) => has(response, awaited),
                        None => !codes(response).iter().any(|code| NOT_YET.contains(code)),
                    };
                    (api, self.ask(api, version, &body, is_final)?)
                }
            };
            self.remember(&step.label, &response);
            answers.push(json!({ api: response }));
        }
        Ok(normal::normalize(answers, self.server, &self.prefix))
    }

    /// Sends a setup request, and retries it until the response has no error.
    fn given(&mut self, api: &str, version: i16, body: &Value) -> Result<Value> {
        let is_good =
            |response: &Value| response != CLOSED && codes(response).iter().all(|code| *code == 0);
        let response = self.ask(api, version, body, is_good)?;
        ensure!(is_good(&response), "{api} {version} {body} should succeed: {response}");
        Ok(response)
    }

    /// Repeats a request until `is_final` accepts the response or the timeout expires. Returns the
    /// last response.
    fn ask(
        &mut self,
        api: &str,
        version: i16,
        body: &Value,
        is_final: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let started = Instant::now();
        loop {
            self.send("", api, version, body, true)?;
            let response = self.receive("")?;
            if is_final(&response) || started.elapsed() > TIMEOUT {
                return Ok(response);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn send(
        &mut self,
        on: &str,
        api: &str,
        version: i16,
        body: &Value,
        expects_response: bool,
    ) -> Result<()> {
        let api = self.apis.get(api).with_context(|| format!("there is no API {api}"))?;
        if !self.connections.contains_key(on) {
            self.connections.insert(on.to_owned(), Connection::open(self.server)?);
        }
        let connection = self.connections.get_mut(on).context("opened above")?;
        connection.send(api, version, body, expects_response)
    }

    fn receive(&mut self, on: &str) -> Result<Value> {
        let connection =
            self.connections.get_mut(on).with_context(|| format!("no connection {on:?}"))?;
        let response = connection.receive()?;
        if response == CLOSED {
            self.connections.remove(on);
        }
        Ok(response)
    }

    /// Creates topics, and waits until each of their partitions has a leader that responds.
    fn topics(&mut self, topics: &Map<String, Value>) -> Result<()> {
        for (name, partitions) in topics {
            let name = self.resolve(&name.as_str().into())?;
            let topic = json!({"name": name, "numPartitions": partitions, "replicationFactor": 1});
            let response =
                self.given("CreateTopics", 7, &json!({"topics": [topic], "timeoutMs": 15000}))?;
            self.remember("", &response);
            let partitions = 0..partitions.as_i64().context("a number of partitions")?;
            let partitions: Vec<_> =
                partitions.map(|index| json!({"partitionIndex": index, "timestamp": -1})).collect();
            let topic = json!({"name": name, "partitions": partitions});
            self.given("ListOffsets", 1, &json!({"replicaId": -1, "topics": [topic]}))?;
            self.given("Metadata", 4, &json!({"topics": [{"name": name}]}))?;
        }
        Ok(())
    }

    /// Expands placeholders. `$a` becomes a name that is unique to this run, and `<memberId>`
    /// becomes the latest value of that response field.
    fn resolve(&self, value: &Value) -> Result<Value> {
        Ok(match value {
            Value::Array(items) => {
                items.iter().map(|item| self.resolve(item)).collect::<Result<_>>()?
            }
            Value::Object(entries) => {
                let entries =
                    entries.iter().map(|(key, value)| Ok((key.clone(), self.resolve(value)?)));
                entries.collect::<Result<Map<_, _>>>()?.into()
            }
            Value::String(text) => {
                match text.strip_prefix('<').and_then(|text| text.strip_suffix('>')) {
                    Some(name) => match self.seen.get(name) {
                        Some(value) => value.clone(),
                        None => bail!("no response had a field {name}"),
                    },
                    None => text.replace('$', &self.prefix).into(),
                }
            }
            other => other.clone(),
        })
    }

    fn remember(&mut self, label: &str, response: &Value) {
        match response {
            Value::Array(items) => items.iter().for_each(|item| self.remember(label, item)),
            Value::Object(entries) => {
                for (key, value) in entries {
                    self.remember(label, value);
                    if !value.is_array() && !value.is_object() {
                        self.seen.insert(format!("{label}{key}"), value.clone());
                    }
                }
            }
            _ => {}
        }
    }
}

/// Whether a response contains this error code, or a field with this string.
fn has(response: &Value, awaited: &Value) -> bool {
    match response {
        Value::Array(items) => items.iter().any(|item| has(item, awaited)),
        Value::Object(entries) => {
            entries.get("errorCode") == Some(awaited)
                || entries.values().any(|value| value == awaited && value.is_string())
                || entries.values().any(|value| has(value, awaited))
        }
        _ => false,
    }
}

/// All error codes in a response.
fn codes(response: &Value) -> Vec<i64> {
    match response {
        Value::Array(items) => items.iter().flat_map(codes).collect(),
        Value::Object(entries) => {
            let own = entries.get("errorCode").and_then(Value::as_i64);
            entries.values().flat_map(codes).chain(own).collect()
        }
        _ => Vec::new(),
    }
}
