//! The conformance test cases. `tests/data/kafka/conversation/README.md` explains how to write one.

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
    data, normal,
    schema::{Apis, Versions},
    talk::{CLOSED, Connection},
};

/// Cases that run at the same time: most of them wait.
const CASES_AT_ONCE: usize = 24;
/// How long a state may take that a case waits for.
const PATIENCE: Duration = Duration::from_secs(10);
/// Between two looks at it. Kafka's protocol has no way to be told.
const BETWEEN_LOOKS: Duration = Duration::from_millis(10);
/// Errors with which a server says "not yet", so that every client asks again:
/// `COORDINATOR_LOAD_IN_PROGRESS`, `COORDINATOR_NOT_AVAILABLE`, `NOT_COORDINATOR` and
/// `CONCURRENT_TRANSACTIONS`.
const NOT_YET: &[i64] = &[14, 15, 16, 51];

/// Some steps that belong together, asked in each version of the API that they are about.
#[derive(Clone, Debug)]
pub struct Case {
    /// `Metadata`: the name of the file.
    pub api: String,
    pub name: String,
    /// Those of the API for which the case makes sense.
    versions: Versions,
    steps: Vec<Step>,
}

#[derive(Clone, Debug)]
struct Step {
    action: Action,
    /// A part of the preparation: not compared.
    is_given: bool,
    /// Repeated until an answer has this.
    until: Option<Value>,
    /// In front of the names of what later steps take from the answer.
    label: String,
    /// The connection, when it is not the first.
    connection: String,
}

#[derive(Clone, Debug)]
enum Action {
    /// `Metadata@12: …`, and without a version in that of the case.
    Ask { api: String, version: Option<i16>, body: Value },
    /// `receive: JoinGroup` with `on: other`: the answer to what was sent there.
    Receive(String),
    /// `topic: {$a: 2}`: a topic with two partitions that is ready for use.
    Topic(Map<String, Value>),
}

/// What was answered to one case in one version: `[{"Metadata": …}, …]`.
pub type Answers = Vec<Value>;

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
            // Not into JSON at once, which would take the last of two cases with one name.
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

    /// The versions to ask in, of those that a server has.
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
                    ensure!(call.starts_with(char::is_uppercase), "what is {call:?}?");
                    let (api, version) = match call.split_once('@') {
                        Some((api, version)) => (api, Some(version.parse()?)),
                        None => (call, None),
                    };
                    action = Some(Action::Ask { api: api.to_owned(), version, body: value });
                }
            }
        }
        let action = action.context("a step that does nothing")?;
        Ok(Self { action, is_given, until, label, connection })
    }
}

/// What a server said.
#[derive(Debug, Default)]
pub struct Held {
    /// By case and version.
    pub answers: Vec<(Case, BTreeMap<i16, Answers>)>,
    /// Cases that came to no end, each with the reason.
    pub failures: Vec<String>,
}

/// Asks a server all of this.
pub fn hold(apis: &Apis, server: SocketAddr, cases: &[Case]) -> Result<Held> {
    let served = greet(apis, server)?;
    let mut runs = Vec::new();
    for (index, case) in cases.iter().enumerate() {
        runs.extend(case.versions(apis, &served)?.iter().map(|version| (index, version)));
    }
    let (next, held) =
        (AtomicUsize::new(0), Mutex::new((vec![BTreeMap::new(); cases.len()], vec![])));
    let work = || {
        while let Some((index, version)) = runs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let case = &cases[*index];
            let prefix = format!("{}{index}v{version}-", normal::PREFIX);
            let said = Run::new(apis, server, *version, prefix).steps(&case.steps);
            let mut held = held.lock().unwrap_or_else(PoisonError::into_inner);
            match said {
                Ok(said) => drop(held.0[*index].insert(*version, said)),
                Err(error) => {
                    held.1.push(format!("{} {version}: {}: {error:#}", case.api, case.name));
                }
            }
        }
    };
    thread::scope(|scope| (0..CASES_AT_ONCE).for_each(|_| drop(scope.spawn(work))));
    let (answers, failures) = held.into_inner().unwrap_or_else(PoisonError::into_inner);
    Ok(Held { answers: cases.iter().cloned().zip(answers).collect(), failures })
}

/// The versions that a server has of every API, after it has made its own topics.
fn greet(apis: &Apis, server: SocketAddr) -> Result<BTreeMap<i16, Versions>> {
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
    let answer = run.given("ApiVersions", 0, &json!({}))?;
    let keys = answer["apiKeys"].as_array().context("no APIs")?;
    let served = keys.iter().map(|api| {
        let number =
            |key: &str| i16::try_from(api[key].as_i64().context("a number")?).context("16 bits");
        Ok((number("apiKey")?, Versions { min: number("minVersion")?, max: number("maxVersion")? }))
    });
    served.collect()
}

/// A case in one version.
struct Run<'a> {
    apis: &'a Apis,
    server: SocketAddr,
    version: i16,
    /// In front of the names that only this run uses.
    prefix: String,
    connections: BTreeMap<String, Connection<'a>>,
    /// The last value of every field of an answer.
    seen: BTreeMap<String, Value>,
}

impl<'a> Run<'a> {
    fn new(apis: &'a Apis, server: SocketAddr, version: i16, prefix: String) -> Self {
        let (connections, seen) = (BTreeMap::new(), BTreeMap::new());
        Self { apis, server, version, prefix, connections, seen }
    }

    fn steps(&mut self, steps: &[Step]) -> Result<Answers> {
        let mut answers = Vec::new();
        for step in steps {
            let (api, answer) = match &step.action {
                Action::Topic(topics) => {
                    self.topics(topics)?;
                    continue;
                }
                Action::Receive(api) => (api, self.receive(&step.connection)?),
                Action::Ask { api, version, body } => {
                    let (version, body) = (version.unwrap_or(self.version), self.resolve(body)?);
                    if step.is_given {
                        let answer = self.given(api, version, &body)?;
                        self.remember(&step.label, &answer);
                        continue;
                    }
                    // Produce with `acks=0` has no answer; what comes of it shows in the next one.
                    let is_answered = api != "Produce" || body["acks"] != 0;
                    if !step.connection.is_empty() || !is_answered {
                        self.send(&step.connection, api, version, &body, is_answered)?;
                        continue;
                    }
                    let is_final = |answer: &Value| match &step.until {
                        Some(awaited) => has(answer, awaited),
                        None => !codes(answer).iter().any(|code| NOT_YET.contains(code)),
                    };
                    (api, self.ask(api, version, &body, is_final)?)
                }
            };
            self.remember(&step.label, &answer);
            answers.push(json!({ api: answer }));
        }
        Ok(normal::normalize(answers, self.server, &self.prefix))
    }

    /// Asks until the answer is without an error.
    fn given(&mut self, api: &str, version: i16, body: &Value) -> Result<Value> {
        let is_good =
            |answer: &Value| answer != CLOSED && codes(answer).iter().all(|code| *code == 0);
        let answer = self.ask(api, version, body, is_good)?;
        ensure!(is_good(&answer), "{api} {version} {body} should succeed: {answer}");
        Ok(answer)
    }

    /// Asks until `is_final`, or for as long as there is patience.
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
            let answer = self.receive("")?;
            if is_final(&answer) || started.elapsed() > PATIENCE {
                return Ok(answer);
            }
            thread::sleep(BETWEEN_LOOKS);
        }
    }

    fn send(
        &mut self,
        on: &str,
        api: &str,
        version: i16,
        body: &Value,
        is_answered: bool,
    ) -> Result<()> {
        let api = self.apis.get(api).with_context(|| format!("there is no API {api}"))?;
        if !self.connections.contains_key(on) {
            self.connections.insert(on.to_owned(), Connection::open(self.server)?);
        }
        let connection = self.connections.get_mut(on).context("opened above")?;
        connection.send(api, version, body, is_answered)
    }

    fn receive(&mut self, on: &str) -> Result<Value> {
        let connection =
            self.connections.get_mut(on).with_context(|| format!("no connection {on:?}"))?;
        let answer = connection.receive()?;
        if answer == CLOSED {
            self.connections.remove(on);
        }
        Ok(answer)
    }

    /// Creates topics, and waits until all their partitions have a leader that answers.
    fn topics(&mut self, topics: &Map<String, Value>) -> Result<()> {
        for (name, partitions) in topics {
            let name = self.resolve(&name.as_str().into())?;
            let topic = json!({"name": name, "numPartitions": partitions, "replicationFactor": 1});
            let answer =
                self.given("CreateTopics", 7, &json!({"topics": [topic], "timeoutMs": 15000}))?;
            self.remember("", &answer);
            let partitions = 0..partitions.as_i64().context("a number of partitions")?;
            let partitions: Vec<_> =
                partitions.map(|index| json!({"partitionIndex": index, "timestamp": -1})).collect();
            let topic = json!({"name": name, "partitions": partitions});
            self.given("ListOffsets", 1, &json!({"replicaId": -1, "topics": [topic]}))?;
            self.given("Metadata", 4, &json!({"topics": [{"name": name}]}))?;
        }
        Ok(())
    }

    /// `$a` is a name of this run's own, and `<memberId>` what the last answer with such a field had.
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
                        None => bail!("no answer had a field {name}"),
                    },
                    None => text.replace('$', &self.prefix).into(),
                }
            }
            other => other.clone(),
        })
    }

    fn remember(&mut self, label: &str, answer: &Value) {
        match answer {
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

/// Whether an answer has an error with this number, or a field with this text.
fn has(answer: &Value, awaited: &Value) -> bool {
    match answer {
        Value::Array(items) => items.iter().any(|item| has(item, awaited)),
        Value::Object(entries) => {
            entries.get("errorCode") == Some(awaited)
                || entries.values().any(|value| value == awaited && value.is_string())
                || entries.values().any(|value| has(value, awaited))
        }
        _ => false,
    }
}

/// All error codes in an answer.
fn codes(answer: &Value) -> Vec<i64> {
    match answer {
        Value::Array(items) => items.iter().flat_map(codes).collect(),
        Value::Object(entries) => {
            let own = entries.get("errorCode").and_then(Value::as_i64);
            entries.values().flat_map(codes).chain(own).collect()
        }
        _ => Vec::new(),
    }
}
