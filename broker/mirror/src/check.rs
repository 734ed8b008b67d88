//! Inspects a source before it is mirrored, and starts the mirror.

mod adoption;
mod fail_back;
mod options;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidemark_controller::{
    CLUSTER_PARTITIONS_MAX, ChangeMirror, Image,
    names::{check_topic_name, quote},
    settings,
};
use tidemark_coordinator::registry::Catalog;
use tidemark_mirror_core::{
    kafka::{
        Config, DescribeConfigs, Fetch, Limit, ListGroups, OffsetFetch, SourceTopic, Wanted, code,
    },
    parse,
    rights::Right,
};
use tidemark_node::coordinators::topics::{GROUPS, ensure};
use tidemark_protocol::{
    ErrorCode, Failure, PartitionIndex,
    limits::{BATCH_BYTES_MAX, REQUEST_PARTITIONS_MAX},
    messages::{ChangeMirrorResponse, MirrorConfig, MirrorTopic},
    wildcard,
};
use tokio::time::Instant;

use crate::{
    Mirrors, access,
    client::{Client, Origin, wanted},
    fetch, inventory, offsets,
    progress::{gather, halted},
    some_of,
    standby::{self, Part},
    stored::{hidden, sizes},
    topics,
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
/// Names, by what was found about them.
type Named = BTreeMap<String, Vec<String>>;

struct Check<'a> {
    mirrors: &'a Mirrors,
    client: Client,
    image: Arc<Image>,
    topics: BTreeMap<Arc<str>, MirrorTopic>,
    partitions: Vec<(Key, i32, Wanted)>,
    blockers: Named,
    warnings: Named,
    /// Warnings that need no action.
    notes: Named,
    response: ChangeMirrorResponse,
    /// The source's schemas.
    catalog: Catalog,
    /// How this cluster may allow more than the source.
    local_access: Vec<String>,
}

/// What becomes of the topics that exist in both clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existing {
    Refused,
    Adopted,
    /// They are adopted if the source has promoted its copies of them.
    FailedBack,
}

/// With `starts`, also starts the mirror unless something blocks that.
pub(crate) async fn check(
    mirrors: &Mirrors,
    name: &str,
    mut config: MirrorConfig,
    existing: Existing,
    starts: bool,
) -> Result<ChangeMirrorResponse, Failure> {
    let (node, image, adopts) =
        (&mirrors.node, mirrors.node.image(), existing != Existing::Refused);
    let cluster_id = image.mirror(name).map(|mirror| mirror.cluster_id.clone());
    let client = mirrors.client(name, Origin { name: config.source.clone(), cluster_id });
    let (topics, partitions, blockers, warnings, notes, response, catalog) = Default::default();
    let mut check = Check {
        mirrors,
        client,
        image,
        topics,
        partitions,
        blockers,
        warnings,
        notes,
        response,
        catalog,
        local_access: Vec::new(),
    };
    let inspecting = async {
        crate::source::refusal(node, &config.source).await.map_or(Ok(()), Err)?;
        check.inspect_source().await?;
        if existing == Existing::FailedBack {
            check.inspect_fail_back(name, &mut config).await?;
        }
        check.inspect(name, &config, adopts).await
    };
    if let Err(problem) = Box::pin(inspecting).await {
        check.response.blockers.push(problem);
    }
    if existing == Existing::FailedBack {
        warn_of_local_access(std::mem::take(&mut check.local_access), &mut check.response.warnings);
    }
    check.response.grants = crate::source::grants(&mut check.client).await;
    check.response.warnings.splice(..0, crate::source::warnings(node, &config.source).await);
    let Check { mut client, topics, blockers, warnings, notes, mut response, catalog, .. } = check;
    let describe = |(why, names): (String, Vec<String>)| format!("{}: {why}", some_of(names));
    response.blockers.extend(blockers.into_iter().map(describe));
    response.warnings.extend(warnings.into_iter().map(describe));
    response.add_notes(notes.into_iter().map(describe));
    response.topics = topics.into_values().take(REQUEST_PARTITIONS_MAX).collect();
    if starts && response.blockers.is_empty() {
        ensure(node, GROUPS, tidemark_node::TIMEOUT_MS_MAX).await?;
        standby::reserve_ids(mirrors, &catalog).await?;
        let (mirror, cluster_id) = (name.to_owned(), response.cluster_id.clone());
        mirrors
            .submit(ChangeMirror::Start {
                mirror,
                config,
                cluster_id,
                now_ms: node.clock.wall_ms(),
            })
            .await?;
        let followed = Box::pin(topics::follow(mirrors, name, &mut client, adopts)).await;
        let mut problems = followed.map_or_else(|problem| vec![problem], |it| it.problems);
        if adopts {
            problems.extend(Box::pin(access::adopt(mirrors, name, &mut client)).await.err());
            // So that users are marked as copies before the source changes one. Later rounds report failures.
            drop(Box::pin(standby::follow(mirrors, name, &mut client, Part::Definitions)).await);
        }
        if let Some(problem) = problems.first() {
            let message = format!("the mirror has started, but: {problem}; run the command again");
            return Err(Failure::new(ErrorCode::NotReady, message));
        }
    }
    response.blockers.truncate(100);
    response.warnings.truncate(100);
    response.notes.retain(|note| response.warnings.contains(note));
    Ok(response)
}

fn warn_of_local_access(mut differences: Vec<String>, warnings: &mut Vec<String>) {
    if differences.is_empty() {
        return;
    }
    differences.retain(|it| !warnings.contains(it));
    warnings.append(&mut differences);
    let warning = "the users and ACLs that differ from the source's block the promotion, except with \
                   `--keep-local-access`, or if they are writes that `--restore-writes` names";
    warnings.push(warning.to_owned());
}

fn note(named: &mut Named, name: &str, finding: impl Into<String>) {
    let names = named.entry(finding.into()).or_default();
    if names.last().is_none_or(|last| last != name) {
        names.push(name.to_owned());
    }
}

impl Check<'_> {
    async fn inspect_source(&mut self) -> Result<(), String> {
        self.client.refresh().await?;
        self.response.cluster_id.clone_from(&self.client.cluster.id);
        if self.client.cluster.id == self.mirrors.node.cluster_id {
            return Err("the source is this cluster; correct its `bootstrap`".to_owned());
        }
        Ok(())
    }

    async fn inspect(
        &mut self,
        mirror: &str,
        config: &MirrorConfig,
        adopts: bool,
    ) -> Result<(), String> {
        let cluster = Arc::clone(&self.client.cluster);
        for pattern in &config.topics {
            if !cluster.topics.keys().any(|name| wildcard::matches(pattern, name)) {
                note(
                    &mut self.warnings,
                    &quote(pattern),
                    "matches no topic that the source's user may describe",
                );
            }
        }
        if cluster.topics.is_empty() {
            self.response
                .warnings
                .push("the source has no topics, or its user may describe none".to_owned());
        }
        for (name, source) in topics::selected(&cluster, config) {
            if adopts || !self.is_promoted(mirror, name) {
                self.add_topic(mirror, name, source, adopts);
            }
        }
        self.inspect_options(mirror, config, adopts);
        let new = self.partitions.iter().filter(|((name, _), ..)| self.image.topic(name).is_none());
        if new.count() as u64 + u64::from(self.image.partition_count())
            > CLUSTER_PARTITIONS_MAX.into()
        {
            return Err(format!(
                "a cluster holds at most {CLUSTER_PARTITIONS_MAX} partitions; choose fewer topics"
            ));
        }
        self.inspect_settings().await?;
        self.inspect_logs().await?;
        if adopts {
            Box::pin(self.inspect_adopted()).await?;
        }
        self.inspect_sizes(config).await?;
        let (partitions, patterns) = (&self.partitions[..], &config.groups);
        let reading =
            offsets::read(self.mirrors, &mut self.client, partitions, patterns, false).await?;
        self.response.groups = reading.groups.len().try_into().unwrap_or(u32::MAX);
        self.response.warnings.extend(reading.members_warning());
        let blocks = |problem| format!("a planned promotion will be refused while {problem}");
        self.response.warnings.extend(reading.problems.into_iter().map(blocks));
        let topics = self.topics.keys().cloned().collect();
        let checking = standby::check(self.mirrors, mirror, config, &mut self.client, topics);
        let (findings, catalog) = Box::pin(checking).await;
        self.response.warnings.extend(findings.problems.into_iter().map(blocks));
        self.response.warnings.extend(findings.warnings);
        self.local_access.extend(findings.local_access);
        self.catalog = catalog;
        inventory::left_behind(&mut self.client, &self.image, config)
            .await
            .add_to(&mut self.response);
        self.inspect_security(mirror, config.copies_access).await?;
        self.inspect_running(mirror, blocks).await;
        Ok(())
    }

    /// Adds what a mirror that is running already has found, unless the check has found it too.
    async fn inspect_running(&mut self, mirror: &str, blocks: impl Fn(String) -> String) {
        if self.image.mirror(mirror).is_none() {
            return;
        }
        let gathered = gather(self.mirrors, mirror).await;
        let topics = self.image.topics_of_mirror(mirror).map(|(topic, _)| topic);
        let problems = halted(&self.image, mirror, topics).into_iter().chain(gathered.problems);
        for warning in problems.map(blocks).chain(gathered.warnings) {
            if !self.response.warnings.contains(&warning) {
                self.response.warnings.push(warning);
            }
        }
    }

    fn add_topic(&mut self, mirror: &str, name: &Arc<str>, source: &SourceTopic, adopts: bool) {
        if check_topic_name(name).is_err() {
            return note(&mut self.blockers, &quote(name), "is not a valid topic name; exclude it");
        }
        if let Some(local) = self.image.topic(name) {
            let owner = self.image.mirror_state(local.id).map(|state| state.mirror.as_str());
            match (owner, self.image.mirrored(local.id)) {
                (Some(owner), _) if owner == mirror => {}
                (Some(owner), Some(_)) => {
                    note(
                        &mut self.blockers,
                        name,
                        format!("belongs to mirror {owner}; exclude it"),
                    );
                }
                _ if !adopts => {
                    let finding = "already exists here; exclude or delete it, or use --adopt if the source's topic continues it";
                    note(&mut self.blockers, name, finding);
                }
                _ if local.partitions.len() > source.partitions.len() => {
                    note(&mut self.blockers, name, "has more partitions here than at the source");
                }
                _ => {}
            }
        }
        let mut topic = MirrorTopic::default();
        (topic.name, topic.lag_records) = (name.to_string(), Some(0));
        topic.partitions = source.partitions.len().try_into().unwrap_or(u32::MAX);
        for partition in 0..topic.partitions {
            let found = wanted(name, source, partition, |_| 0);
            self.partitions
                .extend(found.map(|(leader, it)| ((Arc::clone(name), partition), leader, it)));
        }
        self.topics.insert(Arc::clone(name), topic);
    }

    async fn inspect_settings(&mut self) -> Result<(), String> {
        let names: Vec<_> = self.topics.keys().cloned().collect();
        for (name, configs) in topics::describe(&mut self.client, &names).await? {
            let checked = configs.and_then(|configs| {
                topics::mirrored_settings(self.mirrors, &self.image, &name, &configs)
                    .map(|_| configs)
            });
            match checked {
                Ok(configs) => {
                    configs_of_topic(&configs, |finding| note(&mut self.warnings, &name, finding));
                    ignored_settings(&configs, |finding| note(&mut self.notes, &name, finding));
                }
                Err(why) => note(&mut self.blockers, &name, why),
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
        let (began, mut sampled) = (Instant::now(), BTreeMap::new());
        for (key, leader, wanted) in &self.partitions {
            let topic = self.topics.get_mut(&key.0).expect("every partition has its topic");
            let (Ok(start), Ok(end)) = (&starts[key], &ends[key]) else {
                topic.lag_records = None;
                note(&mut self.warnings, &key.0, "a partition is not available at the source");
                continue;
            };
            topic.lag_records =
                topic.lag_records.map(|sum| sum.saturating_add(end.saturating_sub(*start)));
            if stable[key].as_ref().is_ok_and(|stable| stable < end) {
                topic.undecided_partitions += 1;
                note(
                    &mut self.warnings,
                    &key.0,
                    "has an open transaction, which must end before a planned promotion",
                );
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
                    note(
                        &mut self.warnings,
                        name,
                        "its permissions and records were not inspected",
                    );
                }
                Some(Ok(fetched)) => {
                    let records =
                        fetch::converted(&self.mirrors.node, fetched.records, sample.offset);
                    if let Err(halt) = records.await?.and_then(|it| parse(it, sample.offset)) {
                        note(&mut self.blockers, name, format!("{halt}; exclude it"));
                    }
                }
                Some(Err(code::TOPIC_AUTHORIZATION_FAILED)) => {
                    self.client.missing_rights.add(Right::ReadTopic, name);
                    let finding = "the source's user may not read it; grant the ACL `Read` there";
                    note(&mut self.blockers, name, finding);
                }
                Some(Err(_)) => {}
            }
        }
        Ok(())
    }

    /// Fails if the source lacks a request that copying needs, and warns of what old versions omit.
    async fn inspect_versions(&mut self) -> Result<(), String> {
        let (client, response) = (&mut self.client, &mut self.response);
        let detour = client.detour.as_ref();
        response.add_notes(detour.map(|why| format!("another broker was asked instead: {why}")));
        if client.version(&Fetch::new(&[], 0, 0)).await?? < 7 {
            let warning = "the source has no fetch sessions, so idle partitions cause traffic too";
            response.add_notes([warning.to_owned()]);
        }
        let warnings = &mut response.warnings;
        if client.version(&ListGroups).await?? < 4 {
            let warning = "the source does not tell which groups have members, so a promotion cannot \
                           warn of consumers that still run there";
            warnings.push(warning.to_owned());
        }
        if client.version(&OffsetFetch::new("", true)).await?? < 7 {
            let warning = "the source does not tell whether an open transaction has group offsets; \
                           stop transactional applications cleanly before the promotion";
            warnings.push(warning.to_owned());
        }
        Ok(())
    }

    async fn inspect_sizes(&mut self, config: &MirrorConfig) -> Result<(), String> {
        let sizes = match sizes(&mut self.client).await {
            Ok(sizes) => sizes,
            Err(why) => {
                let warning =
                    format!("sizes are unknown, so check the free disk space yourself: {why}");
                self.response.warnings.push(warning);
                return Ok(());
            }
        };
        if sizes.is_empty() && !self.topics.is_empty() {
            let warning = "the source's user may not describe the cluster, so sizes are unknown, and only \
                           the groups that it may describe are copied";
            self.response.warnings.push(warning.to_owned());
            self.client.missing_rights.add(Right::DescribeCluster, "");
        }
        self.response.warnings.extend(hidden(&mut self.client, config, &sizes));
        let mut needed = 0_u64;
        for (name, topic) in &mut self.topics {
            topic.size_bytes = sizes
                .get(&**name)
                .map(|all| all.values().fold(0_u64, |sum, it| sum.saturating_add(*it)));
            needed = needed.saturating_add(
                topic.size_bytes.filter(|_| self.image.topic(name).is_none()).unwrap_or(0),
            );
        }
        let replicas = u64::from(self.mirrors.node.default_replicas());
        let each = needed.saturating_mul(replicas) / self.image.brokers().len().max(1) as u64;
        let free = self.mirrors.node.disk_watch.space().free_bytes;
        if each > free {
            let (each, free) = (each >> 20, free >> 20);
            self.response.warnings.push(format!(
                "each broker needs about {each} MiB, but this one has {free} MiB free"
            ));
        }
        Ok(())
    }

    async fn inspect_security(&mut self, mirror: &str, copies_access: bool) -> Result<(), String> {
        let broker = self.client.brokers().first().copied().unwrap_or(-1);
        let described = self.client.call(broker, DescribeConfigs::Broker(broker)).await.ok();
        let described = described.and_then(|mut all| Some(all.pop()?.1));
        if described == Some(Err(code::CLUSTER_AUTHORIZATION_FAILED)) {
            self.client.missing_rights.add(Right::DescribeClusterConfigs, "");
        }
        match described.and_then(Result::ok) {
            None => {
                let warning = "the source's broker settings were not inspected; that needs `DescribeConfigs` on its cluster";
                self.response.warnings.push(warning.to_owned());
            }
            Some(configs) => {
                for config in configs.iter().filter(|config| !config.is_default) {
                    let known = BROKER_SETTINGS.iter().find(|(name, _)| *name == config.name);
                    self.response
                        .warnings
                        .extend(known.map(|(name, why)| format!("the source sets {name}: {why}")));
                }
            }
        }
        if copies_access {
            let findings = access::inspect(&mut self.client, &self.image, mirror).await?;
            self.local_access.extend(findings.local_access);
            self.response.blockers.extend(findings.problems);
            self.response.warnings.extend(findings.warnings);
        }
        Ok(())
    }
}

/// Reports the settings of a topic that its copy cannot honor.
fn configs_of_topic(configs: &[Config], mut report: impl FnMut(String)) {
    let value = |name: &str| configs.iter().find(|it| it.name == name)?.value.as_deref();
    let number = |name: &str| value(name)?.parse::<u64>().ok();
    if number("max.message.bytes") > Some(BATCH_BYTES_MAX as u64) {
        report("allows batches above 32 MiB, and copying stops at the first one".to_owned());
    }
    if value("cleanup.policy").is_some_and(|it| it.contains("compact"))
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
        if differs && OWN_SETTINGS.contains(&setting.name) {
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
