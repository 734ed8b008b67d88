//! Inspects a source before it is mirrored, and starts the mirror.

mod adoption;
mod fail_back;
mod groups;
mod options;
mod replacement;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::Arc,
    time::Duration,
};

use tidemark_controller::{
    CLUSTER_PARTITIONS_MAX, ChangeMirror, ChangedSetting, Image, Topic, TopicConfig,
    mirror_facts::FactChange,
    names::{check_topic_name, quote},
    settings,
};
use tidemark_mirror_core::{
    adoption::Unkept,
    kafka::{
        Config, DescribeConfigs, Fetch, Limit, ListGroups, OffsetFetch, SourceTopic, Wanted, code,
    },
    parse,
    rights::Right,
    verdict::{Command, Finding, Invocation, Kind},
};
use tidemark_node::coordinators::topics::{GROUPS, ensure};
use tidemark_protocol::{
    ErrorCode, Failure, PartitionIndex, TopicId, TopicPartition,
    limits::{BATCH_BYTES_MAX, REQUEST_PARTITIONS_MAX},
    messages::{
        ChangeMirrorResponse, MirrorConfig, MirrorTopic, MirrorWaiver, PromotionOptions,
        TopicSettings,
    },
    risk::DataRisk,
    wildcard,
};
use tokio::time::Instant;

pub(crate) use self::fail_back::promoted_at_source;
use crate::{
    Mirrors,
    access::{self, Purpose, Writers},
    client::{Client, Origin, wanted},
    fetch, findings, inventory, offsets, some_of,
    standby::{self, CheckedSchemas, Part, Scope, schema_ids},
    stored::{hidden, sizes},
    topics::{self, Pass},
};

/// How long the first batches of topics are sampled for.
const SAMPLING_TIME: Duration = Duration::from_secs(20);
/// Below this, an outage of ordinary length makes the copy of a compacted topic stale.
const TOMBSTONES_KEPT_MS_MIN: u64 = 3_600_000;
/// Broker settings without a counterpart, and what that means.
const BROKER_SETTINGS: &[(&str, &str)] = &[
    ("super.users", "give those users ACLs, or `tidemark user grant --admin`"),
    ("allow.everyone.if.no.acl.found", "clients need an ACL for everything here"),
    ("ssl.principal.mapping.rules", "principals are whole certificate subjects here"),
    ("principal.builder.class", "there are no broker plugins"),
    ("create.topic.policy.class.name", "there are no broker plugins"),
    ("alter.config.policy.class.name", "there are no broker plugins"),
    ("client.quota.callback.class", "there are no broker plugins"),
    ("delegation.token.secret.key", "there are no delegation tokens"),
    ("sasl.kerberos.service.name", "there is no Kerberos"),
    ("transaction.max.timeout.ms", "compare it with `transaction_timeout_max`"),
];
/// Topic settings with an effect that each cluster chooses for itself.
const OWN_SETTINGS: &[&str] = &[
    settings::MIN_INSYNC_REPLICAS,
    "unclean_leader_election",
    "durability",
    settings::LEADER_RACKS,
    "copy_to_bucket",
    "remote.storage.enable",
];

type Key = (Arc<str>, PartitionIndex);

/// What `check`, `start`, `alter` or `failback` asks for.
pub(crate) struct Request<'a> {
    pub(crate) name: &'a str,
    pub(crate) config: MirrorConfig,
    /// Whether existing topics become copies.
    pub(crate) adopts: bool,
    /// Whether existing topics may become copies only if the source has promoted its copies of
    /// them.
    pub(crate) is_fail_back: bool,
    /// The promotion that follows a fail-back, if that is to be judged too.
    pub(crate) promotion: Option<PromotionOptions>,
    pub(crate) is_dry: bool,
    pub(crate) waivers: Vec<MirrorWaiver>,
}

struct Check<'a> {
    mirrors: &'a Mirrors,
    request: Request<'a>,
    client: Client,
    image: Arc<Image>,
    topics: BTreeMap<Arc<str>, MirrorTopic>,
    partitions: Vec<(Key, i32, Wanted)>,
    findings: Vec<Finding>,
    response: ChangeMirrorResponse,
    schemas: CheckedSchemas,
    /// The adopted topics whose own settings keep more than the source's.
    unkept: BTreeMap<TopicId, Unkept>,
    /// The adopted partitions whose logs the source continues.
    continued: BTreeSet<TopicPartition>,
}

/// Inspects the source. Unless the request is a dry run or a finding blocks it, this also starts
/// the mirror.
pub(crate) async fn check(
    mirrors: &Mirrors,
    request: Request<'_>,
) -> Result<ChangeMirrorResponse, Failure> {
    let node = &mirrors.node;
    let image = mirrors.node.image();
    let cluster_id = image.mirror(request.name).map(|mirror| mirror.cluster_id.clone());
    let client =
        mirrors.client(request.name, Origin { name: request.config.source.clone(), cluster_id });
    let mut waivers = request.waivers.clone();
    if !request.adopts {
        // In a migration, users and ACLs are meant to be created here.
        waivers.push(MirrorWaiver::LocalAccess);
    }
    let stored = image.mirror(request.name).map(|mirror| &mirror.config);
    let config = &request.config;
    if !request.adopts
        && stored.is_some_and(|it| (&it.topics, &it.exclude) == (&config.topics, &config.exclude))
    {
        // These topics are being copied already.
        waivers.push(MirrorWaiver::SchemaIds);
    }
    let findings = crate::source::warnings(node, &request.config.source).await;
    let findings = findings.into_iter().map(|text| Kind::Caveat.of_mirror(text)).collect();
    let (topics, partitions, response, schemas, unkept, continued) = Default::default();
    let mut check = Check {
        mirrors,
        request,
        client,
        image,
        topics,
        partitions,
        findings,
        response,
        schemas,
        unkept,
        continued,
    };
    if let Err(why) = Box::pin(check.inspect()).await {
        check.findings.push(Kind::Unavailable.of_mirror(why));
    }
    let Check { request, mut client, topics, findings, mut response, schemas, .. } = check;
    let command = if request.promotion.is_some() { Command::FailBack } else { Command::Start };
    let invocation = Invocation { command, topics: &[], waivers: &waivers };
    invocation.judge(&findings).write_to(&mut response);
    response.grants = crate::source::grants(&mut client).await;
    response.topics = topics.into_values().take(REQUEST_PARTITIONS_MAX).collect();
    if !request.is_dry && !response.is_complete && response.blockers.is_empty() {
        Box::pin(start(mirrors, request, &mut client, &schemas)).await?;
    }
    Ok(response)
}

async fn start(
    mirrors: &Mirrors,
    Request { name, config, adopts, waivers, .. }: Request<'_>,
    client: &mut Client,
    schemas: &CheckedSchemas,
) -> Result<(), Failure> {
    ensure(&mirrors.node, GROUPS, tidemark_node::TIMEOUT_MS_MAX).await?;
    let is_new = mirrors.node.image().mirror(name).is_none();
    schema_ids::prepare(mirrors, &client.cluster.id, schemas).await?;
    let mirror = name.to_owned();
    let cluster_id = client.cluster.id.clone();
    let now_ms = mirrors.node.clock.wall_ms();
    mirrors.submit(ChangeMirror::Start { mirror, config, cluster_id, now_ms }).await?;
    schema_ids::store_consent(mirrors, name, &waivers).await?;
    if is_new {
        // The supervisor's first comparison can take as long as the copying of all schemas.
        let clearance = schemas.clearance;
        mirrors.store(FactChange::Clearance { mirror: name.to_owned(), clearance }).await?;
    }
    let pass = if adopts { Pass::Adopt } else { Pass::Follow };
    let followed = Box::pin(topics::follow(mirrors, name, client, pass)).await;
    let mut problems = followed.map_or_else(
        |problem| vec![problem],
        |findings| Invocation::STATUS.judge(&findings).blockers,
    );
    if adopts {
        problems.extend(Box::pin(access::adopt(mirrors, name, client)).await.err());
        // Copy the definitions now, so that users are marked as copies before the source changes
        // one. Later rounds report failures.
        drop(Box::pin(standby::follow(mirrors, name, client, Part::Definitions)).await);
    }
    let Some(problem) = problems.first() else { return Ok(()) };
    let message = format!("the mirror has started, but: {problem}; run the command again");
    Err(Failure::new(ErrorCode::NotReady, message))
}

impl Check<'_> {
    fn warn(&mut self, text: impl Into<String>) {
        self.findings.push(Kind::Caveat.of_mirror(text));
    }

    /// Fails if the source does not respond as it should.
    async fn inspect(&mut self) -> Result<(), String> {
        let node = &self.mirrors.node;
        if let Some(why) = crate::source::refusal(node, &self.request.config.source).await {
            self.findings.push(Kind::Uncopyable.of_mirror(why));
            return Ok(());
        }
        self.client.refresh().await?;
        self.response.cluster_id.clone_from(&self.client.cluster.id);
        if self.client.cluster.id == node.cluster_id {
            let why = "the source is this cluster; correct its `bootstrap`";
            self.findings.push(Kind::Uncopyable.of_mirror(why));
            return Ok(());
        }
        if self.request.adopts && Box::pin(self.inspect_promotions()).await?.is_break() {
            return Ok(());
        }
        if self.select_topics().is_break() {
            return Ok(());
        }
        self.inspect_settings().await?;
        self.inspect_logs().await?;
        if self.request.adopts {
            Box::pin(self.inspect_adopted()).await?;
        }
        self.inspect_sizes().await?;
        Box::pin(self.inspect_state()).await?;
        self.inspect_broker().await;
        Box::pin(self.inspect_access()).await
    }

    /// Breaks if there are too many to inspect.
    fn select_topics(&mut self) -> ControlFlow<()> {
        let cluster = Arc::clone(&self.client.cluster);
        let config = self.request.config.clone();
        let matches = |pattern| cluster.topics.keys().any(|name| wildcard::matches(pattern, name));
        let unmatched = some_of(config.topics.iter().filter(|it| !matches(it)).map(|it| quote(it)));
        if !unmatched.is_empty() {
            self.warn(format!("{unmatched}: matches no topic that the source's user may describe"));
        }
        if cluster.topics.is_empty() {
            self.warn("the source has no topics, or its user may describe none");
        }
        for (name, source) in topics::selected(&cluster, &config) {
            if self.request.adopts || !topics::is_promoted(&self.image, self.request.name, name) {
                self.add_topic(name, source);
            }
        }
        self.inspect_options();
        let new = self.partitions.iter().filter(|((name, _), ..)| self.image.topic(name).is_none());
        let partitions = new.count() as u64 + u64::from(self.image.partition_count());
        if partitions <= CLUSTER_PARTITIONS_MAX.into() {
            return ControlFlow::Continue(());
        }
        self.findings.push(Kind::Uncopyable.of_mirror(format!(
            "a cluster holds at most {CLUSTER_PARTITIONS_MAX} partitions; choose fewer topics"
        )));
        ControlFlow::Break(())
    }

    /// Everything besides topics and ACLs, and what a mirror that is running already has stored.
    async fn inspect_state(&mut self) -> Result<(), String> {
        let mirrors = self.mirrors;
        let Request { name, config, adopts, .. } = &self.request;
        let reading =
            offsets::read(mirrors, &mut self.client, &self.partitions, &config.groups, false)
                .await?;
        self.response.groups = reading.groups.len().try_into().unwrap_or(u32::MAX);
        self.findings.extend(reading.members_warning());
        self.findings.extend_from_slice(&reading.problems);
        let topics = self.topics.keys().cloned().collect();
        let scope = Scope { name, config, topics, is_adopted: *adopts };
        let checked = Box::pin(standby::check(mirrors, scope, &mut self.client)).await;
        self.findings.extend(checked.findings);
        self.schemas = checked.schemas;
        self.findings.extend(inventory::left_behind(&mut self.client, &self.image, config).await);
        self.findings.extend(findings::stored(&self.image, name));
        if self.request.is_fail_back {
            self.inspect_replaced(&reading, &checked.queues).await?;
        } else {
            self.findings.extend(findings::halted(&self.image, name));
        }
        if self.request.adopts {
            Box::pin(self.inspect_positions(&reading, &checked.queues)).await?;
        }
        Ok(())
    }

    async fn inspect_access(&mut self) -> Result<(), String> {
        let Request { name, config, adopts, promotion, .. } = &self.request;
        // A mirror that exists must stay open to changes, such as that of its throttle.
        if self.image.mirror(name).is_none() {
            self.findings.extend(access::exposure(&mut self.client, &self.image).await?);
        }
        let users = promotion.as_ref().map_or_default(|it| it.restored_writes.users());
        let writers = Writers { users, topics: self.topics.keys().map(|it| &**it).collect() };
        let purpose =
            Purpose { mirror: name, config, writers, is_adopted: *adopts, is_command: true };
        let inspection = access::inspect(&mut self.client, &self.image, &purpose).await?;
        if let Some(PromotionOptions { restored_writes, .. }) = promotion {
            let image = inspection.preview(&self.image);
            let topics = &purpose.writers.topics;
            let now_ms = self.mirrors.node.clock.wall_ms();
            self.findings
                .extend(access::restrictions(&image, name, topics, restored_writes, now_ms).1);
        }
        self.findings.extend(inspection.findings);
        Ok(())
    }

    fn add_topic(&mut self, name: &Arc<str>, source: &SourceTopic) {
        if check_topic_name(name).is_err() {
            let why = "is not a valid topic name; exclude it";
            return self.findings.push(Kind::Uncopyable.of_topic(&quote(name), why));
        }
        if let Some(local) = self.image.topic(name) {
            let owner = self.image.mirror_state(local.id).map(|state| state.mirror.as_str());
            let refusal = match (owner, self.image.mirrored(local.id)) {
                (Some(owner), _) if owner == self.request.name => None,
                (Some(owner), Some(_)) => Some(format!("belongs to mirror {owner}; exclude it")),
                _ if !self.request.adopts => Some(
                    "already exists here; exclude or delete it, or use --adopt if the source's topic continues it"
                        .to_owned(),
                ),
                _ => (local.partitions.len() > source.partitions.len()).then(|| {
                    "has more partitions here than at the source; add them there, or exclude it".to_owned()
                }),
            };
            self.findings.extend(refusal.map(|why| Kind::Uncopyable.of_topic(name, why)));
        }
        let mut topic = MirrorTopic::default();
        (topic.name, topic.lag_records) = (name.to_string(), Some(0));
        topic.partitions = source.partitions.len().try_into().unwrap_or(u32::MAX);
        for partition in 0..topic.partitions {
            let found = wanted(name, source, partition, |_| 0);
            self.partitions.extend(
                found.map(|(leader, request)| ((Arc::clone(name), partition), leader, request)),
            );
        }
        self.topics.insert(Arc::clone(name), topic);
    }

    async fn inspect_settings(&mut self) -> Result<(), String> {
        let names: Vec<_> = self.topics.keys().cloned().collect();
        for (name, configs) in topics::describe(&mut self.client, &names).await? {
            let checked = configs.and_then(|configs| {
                let own_id = &self.mirrors.node.cluster_id;
                Ok((topics::mirrored_settings(own_id, &self.image, &name, &configs)?, configs))
            });
            let Ok((given, configs)) = checked.map_err(|it| self.findings.push(it)) else {
                continue;
            };
            let mut add = |kind: Kind, text| self.findings.push(kind.of_topic(&name, text));
            configs_of_topic(&configs, &given, |text| add(Kind::Caveat, text));
            ignored_settings(&configs, |text| add(Kind::Information, text));
            let is_adopted = |topic: &&Arc<Topic>| {
                self.request.adopts && self.image.mirrored(topic.id).is_none()
            };
            let Some(adopted) = self.image.topic(&name).filter(is_adopted) else { continue };
            let config = TopicConfig::new(&settings::understood(&given), &given);
            let risks = DataRisk::between(&adopted.config, &config.map_err(|it| it.message)?);
            self.unkept.extend(Unkept::of(&risks).map(|it| (adopted.id, it)));
            for it in self.image.changes_by_adoption(adopted, &given) {
                let ChangedSetting { name, from, to } = it;
                add(Kind::Caveat, format!("{name} changes from {from} to the source's {to}"));
            }
        }
        Ok(())
    }

    /// Counts the offsets, looks for open transactions, and reads the first batch of each topic.
    async fn inspect_logs(&mut self) -> Result<(), String> {
        self.inspect_versions().await?;
        let starts = self.client.limits(&self.partitions, Limit::Start).await?;
        let ends = self.client.limits(&self.partitions, Limit::HighWatermark).await?;
        let stable = self.client.limits(&self.partitions, Limit::LastStable).await?;
        let began = Instant::now();
        let mut sampled = BTreeMap::new();
        for (key, leader, wanted) in &self.partitions {
            let topic = self.topics.get_mut(&key.0).expect("every partition has its topic");
            let (Ok(start), Ok(end)) = (&starts[key], &ends[key]) else {
                topic.lag_records = None;
                self.findings.push(
                    Kind::Caveat.of_topic(&key.0, "a partition is not available at the source"),
                );
                continue;
            };
            topic.lag_records =
                topic.lag_records.map(|sum| sum.saturating_add(end.saturating_sub(*start)));
            if stable[key].as_ref().is_ok_and(|stable| stable < end) {
                topic.undecided_partitions += 1;
                self.findings.push(Kind::Caveat.of_topic(
                    &key.0,
                    "has an open transaction, which must end before a planned promotion",
                ));
            }
            let mut sample = wanted.clone();
            sample.offset = *start;
            let best = sampled.entry(&key.0).or_insert((false, *leader, sample.clone()));
            if start < end && !best.0 {
                *best = (true, *leader, sample);
            }
        }
        for (name, (_, leader, sample)) in sampled {
            let deadline = began + SAMPLING_TIME;
            let fetched = fetch::one(&mut self.client, leader, &sample, 1, deadline).await?;
            match fetched {
                None => {
                    self.findings.push(
                        Kind::Caveat
                            .of_topic(name, "its permissions and records were not inspected"),
                    );
                }
                Some(Ok(fetched)) => {
                    let records =
                        fetch::converted(&self.mirrors.node, fetched.records, sample.offset);
                    if let Err(halt) = records.await?.and_then(|it| parse(it, sample.offset)) {
                        self.findings
                            .push(Kind::Uncopyable.of_topic(name, format!("{halt}; exclude it")));
                    }
                }
                Some(Err(code::TOPIC_AUTHORIZATION_FAILED)) => {
                    self.client.missing_rights.add(Right::ReadTopic, name);
                    let finding = "the source's user may not read it; grant the ACL `Read` there";
                    self.findings.push(Kind::TopicDenied.of_topic(name, finding));
                }
                Some(Err(_)) => {}
            }
        }
        Ok(())
    }

    /// Fails if the source lacks a request that copying needs, and warns of what old versions omit.
    async fn inspect_versions(&mut self) -> Result<(), String> {
        let client = &mut self.client;
        let mut add = |kind: Kind, text: &str| self.findings.push(kind.of_mirror(text));
        if let Some(why) = &client.detour {
            add(Kind::Information, &format!("another broker was asked instead: {why}"));
        }
        if client.version(&Fetch::new(&[], 0, 0)).await?? < 7 {
            let text = "the source has no fetch sessions, so idle partitions cause traffic too";
            add(Kind::Information, text);
        }
        if client.version(&ListGroups).await?? < 4 {
            let text = "the source does not tell which groups have members, so a promotion cannot \
                        warn of consumers that still run there";
            add(Kind::Caveat, text);
        }
        if client.version(&OffsetFetch::new("", true)).await?? < 7 {
            let text = "the source does not tell whether an open transaction has group offsets; \
                        stop transactional applications cleanly before the promotion";
            add(Kind::Caveat, text);
        }
        Ok(())
    }

    async fn inspect_sizes(&mut self) -> Result<(), String> {
        let sizes = match sizes(&mut self.client).await {
            Ok(sizes) => sizes,
            Err(why) => {
                let warning =
                    format!("sizes are unknown, so check the free disk space yourself: {why}");
                self.warn(warning);
                return Ok(());
            }
        };
        if sizes.is_empty() && !self.topics.is_empty() {
            let warning = "the source's user may not describe the cluster, so sizes are unknown, and only \
                           the groups that it may describe are copied";
            self.warn(warning);
            self.client.missing_rights.add(Right::DescribeCluster, "");
        }
        self.findings.extend(hidden(&mut self.client, &self.request.config, &sizes));
        let mut needed = 0_u64;
        for (name, topic) in &mut self.topics {
            topic.size_bytes = sizes
                .get(&**name)
                .map(|all| all.values().fold(0_u64, |sum, size| sum.saturating_add(*size)));
            needed = needed.saturating_add(
                topic.size_bytes.filter(|_| self.image.topic(name).is_none()).unwrap_or(0),
            );
        }
        let replicas = u64::from(self.mirrors.node.default_replicas());
        let each = needed.saturating_mul(replicas) / self.image.brokers().len().max(1) as u64;
        let free = self.mirrors.node.disk_watch.space().free_bytes;
        if each > free {
            let each = each >> 20;
            let free = free >> 20;
            self.warn(format!(
                "each broker needs about {each} MiB, but this one has {free} MiB free"
            ));
        }
        Ok(())
    }

    async fn inspect_broker(&mut self) {
        let broker = self.client.brokers().first().copied().unwrap_or(-1);
        let described = self.client.call(broker, DescribeConfigs::Broker(broker)).await.ok();
        let described = described.and_then(|mut all| Some(all.pop()?.1));
        if described == Some(Err(code::CLUSTER_AUTHORIZATION_FAILED)) {
            self.client.missing_rights.add(Right::DescribeClusterConfigs, "");
        }
        match described.and_then(Result::ok) {
            None => {
                let warning = "the source's broker settings were not inspected; that needs `DescribeConfigs` on its cluster";
                self.warn(warning);
            }
            Some(configs) => {
                for config in configs.iter().filter(|config| !config.is_default) {
                    let known = BROKER_SETTINGS.iter().find(|(name, _)| *name == config.name);
                    if let Some((name, why)) = known {
                        self.warn(format!("the source sets {name}: {why}"));
                    }
                }
            }
        }
    }
}

/// Reports the settings of a topic that its copy cannot honor.
fn configs_of_topic(configs: &[Config], given: &TopicSettings, mut report: impl FnMut(String)) {
    let value = |name: &str| configs.iter().find(|it| it.name == name)?.value.as_deref();
    let number = |name: &str| value(name)?.parse::<u64>().ok();
    if number("max.message.bytes") > Some(BATCH_BYTES_MAX as u64) {
        report("allows batches above 32 MiB, and copying stops at the first one".to_owned());
    }
    if value("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
        && number("delete.retention.ms").is_some_and(|ms| ms < TOMBSTONES_KEPT_MS_MIN)
    {
        report("copying stops if it falls behind by delete.retention.ms, which is below an hour; raise it at the source".to_owned());
    }
    if value("remote.storage.enable") == Some("true") {
        report(
            "its size lacks the tiered part, which is copied to local disks too; see `bucket_url`"
                .to_owned(),
        );
    }
    for config in configs.iter().filter(|it| !it.is_default) {
        let Ok(setting) = settings::find(&config.name) else { continue };
        let differs = config
            .value
            .as_deref()
            .is_some_and(|value| !value.is_empty() && value != setting.default);
        if differs && OWN_SETTINGS.contains(&setting.name) && !given.contains_key(setting.name) {
            let value = quote(config.value.as_deref().unwrap_or_default());
            report(format!(
                "{}={value} is not copied; `tidemark topic alter` sets it here",
                config.name
            ));
        }
        if differs
            && ["confluent.key.schema.validation", "confluent.value.schema.validation"]
                .contains(&setting.name)
        {
            report(
                "validates records, so its schemas must be in this cluster's registry".to_owned(),
            );
        }
    }
}

/// Reports the settings of a topic that have no effect here.
fn ignored_settings(configs: &[Config], mut report: impl FnMut(String)) {
    let compression = configs.iter().find(|it| it.name == "compression.type");
    if compression.and_then(|it| it.value.as_deref()).is_some_and(|it| it != "producer") {
        report("compression.type has no effect here; compress in the producer".to_owned());
    }
    for config in configs.iter().filter(|it| !it.is_default && settings::find(&it.name).is_err()) {
        report(format!("the setting {} does not exist here", quote(&config.name)));
    }
}
