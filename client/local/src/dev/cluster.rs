//! The nodes of a temporary cluster: starts, kills and restarts them, and finds their leaders.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use tempfile::TempDir;
use tidemark_client::{Client, ClientConfig, Security};
use tidemark_protocol::{
    BrokerId, is_internal_topic, messages::MetadataResponse, release::VERSION,
};
use tidemark_tls::directory::create_authority;
use tokio::time::{Instant, sleep, timeout};

use super::{
    NODE_FLAG, Options,
    command::Partition,
    lifetime, log,
    report::{self, NodeReport, Report},
};
use crate::{
    layout::{NodeConfig, Ports},
    node::{self, Node},
};

/// Where a test needs other defaults than production. The threads are few because test runners
/// start many clusters at once.
const DEFAULTS: [(&str, &str); 5] = [
    ("group_initial_rebalance_delay", "0"),
    ("disk_reserve_bytes", "0"),
    ("network_threads", "2"),
    ("shard_threads", "1"),
    ("log_level", "warn"),
];
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a command waits for an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const METADATA_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Cluster {
    program: PathBuf,
    configs: Vec<NodeConfig>,
    /// Those that were started, in the order of `configs`.
    nodes: Vec<Node>,
    /// The `advertised_address` of a single node.
    advertised: Option<String>,
    secrets: Option<Secrets>,
    _ports: Ports,
    dir: TempDir,
}

struct Secrets {
    dir: PathBuf,
    ca_file: PathBuf,
    administrator: Security,
}

impl Secrets {
    fn create(parent: &Path, now: Duration) -> Result<Self> {
        let (dir, ca_file) = (parent.join("secure"), parent.join("ca.pem"));
        create_authority(&dir, now)?;
        let administrator = Security::administrator(&dir)?;
        let certificate = administrator.trusted_pem().expect("an administrator uses TLS");
        fs::write(&ca_file, certificate)?;
        Ok(Self { dir, ca_file, administrator })
    }
}

/// Where to create the cluster's directory, given the value of `TMPDIR`. Like `mktemp`, it ignores an empty one.
fn temporary_dir(chosen: PathBuf) -> Result<PathBuf> {
    let dir =
        std::path::absolute(if chosen.as_os_str().is_empty() { "/tmp".into() } else { chosen })?;
    ensure!(
        dir.to_str().is_some(),
        "the path {} is not UTF-8; set TMPDIR to another one",
        dir.display()
    );
    Ok(dir)
}

impl Cluster {
    /// Creates the directory and reserves the ports. It starts no process.
    pub(super) fn prepare(options: Options) -> Result<Self> {
        let Options { program, nodes, secure_from, settings: given } = options;
        let parent = temporary_dir(env::temp_dir())?;
        let dir = tempfile::Builder::new().prefix(lifetime::DIR_PREFIX).tempdir_in(&parent);
        let dir = dir.context("cannot create the data directory; set TMPDIR to a writable one")?;
        let secrets = secure_from.map(|now| Secrets::create(dir.path(), now)).transpose();
        let secrets = secrets.context("cannot create the cluster's CA")?;

        let defaults = DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut settings: BTreeMap<_, _> = defaults.into_iter().chain(given).collect();
        let security_dir = secrets.iter().map(|it| it.dir.display().to_string());
        settings.extend(security_dir.map(|dir| ("security_dir".to_owned(), dir)));
        let (listen, http_listen) = (settings.remove("listen"), settings.remove("http_listen"));
        let advertised = settings.get("advertised_address").filter(|it| !it.is_empty()).cloned();

        let ports = Ports::reserve(0, 2 * nodes)?;
        let (data, http) = ports.numbers.split_at(nodes.into());
        let mut configs = NodeConfig::cluster(dir.path(), data, http, &Vec::from_iter(settings));
        let first = &mut configs[0];
        for (address, given, free) in
            [(&mut first.address, listen, data[0]), (&mut first.http_address, http_listen, http[0])]
        {
            if let Some(given) = given {
                *address =
                    given.strip_suffix(":0").map_or(given.clone(), |it| format!("{it}:{free}"));
            }
        }
        Ok(Self { program, configs, nodes: Vec::new(), advertised, secrets, _ports: ports, dir })
    }

    /// Starts all nodes, and waits until they are ready.
    pub(super) async fn start(&mut self) -> Result<()> {
        for config in self.configs.clone() {
            self.nodes.push(self.spawn(config)?);
        }
        let ready = futures_util::future::try_join_all(self.nodes.iter_mut().map(await_ready));
        ready.await.map(drop)
    }

    fn spawn(&self, config: NodeConfig) -> Result<Node> {
        Ok(Node::start(&self.program, &format!("--{NODE_FLAG}"), config, log)?)
    }

    pub(super) async fn kill(&mut self, id: u16) -> Result<()> {
        let at = self.position(id)?;
        ensure!(self.nodes[at].is_running(), "node {id} is not running");
        self.nodes[at].kill().await;
        Ok(())
    }

    /// Starts a node again. If all nodes then run, waits until any of them may fail again.
    pub(super) async fn restart(&mut self, id: u16) -> Result<()> {
        let at = self.position(id)?;
        ensure!(!self.nodes[at].is_running(), "node {id} is already running");
        self.nodes[at] = self.spawn(self.configs[at].clone())?;
        // Without a quorum the node cannot become ready, and the next command may restore that.
        if !self.has_quorum() {
            return Ok(());
        }
        let running = self.nodes.iter_mut().filter(|node| node.is_running());
        futures_util::future::try_join_all(running.map(await_ready)).await?;
        if self.nodes.len() == 1 || !self.nodes.iter().all(Node::is_running) {
            return Ok(());
        }
        let in_sync = |metadata: &MetadataResponse| {
            let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
            Ok(partitions.all(|it| it.isr.len() == it.replicas.len()).then_some(()))
        };
        let waited = self.await_metadata(START_TIMEOUT, in_sync).await?;
        waited.with_context(|| format!("node {id} is running, but not in every ISR yet"))
    }

    /// The running leader of a partition. Without one, the node that leads the most partitions.
    pub(super) async fn leader(&self, partition: Option<&Partition>) -> Result<u16> {
        // The advertised address of a single node may not be reachable from here.
        if let [only] = &self.nodes[..] {
            return Ok(only.config.id);
        }
        ensure!(
            self.has_quorum(),
            "the controller quorum has lost its majority; start a node that is down"
        );
        let running = |id: BrokerId| {
            let node = self.nodes.iter().find(|node| BrokerId::from(node.config.id) == id);
            node.filter(|node| node.is_running()).map(|node| node.config.id)
        };
        let find = |metadata: &MetadataResponse| {
            let leader = match partition {
                Some(partition) => leader_of(metadata, partition)?,
                None => busiest_leader(metadata),
            };
            Ok(leader.and_then(running))
        };
        let found = self.await_metadata(LEADER_TIMEOUT, find).await?;
        found.context("no running node is the leader; start the nodes that are down")
    }

    /// Asks the active controller for the metadata until `find` returns a value, or the time is up.
    async fn await_metadata<T>(
        &self,
        within: Duration,
        find: impl Fn(&MetadataResponse) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let running = self.nodes.iter().filter(|node| node.is_running());
        let bootstrap = running.map(|node| node.config.address.clone()).collect();
        let security = self.secrets.as_ref().map(|it| it.administrator.clone()).unwrap_or_default();
        let config = ClientConfig { bootstrap, ..ClientConfig::default() };
        let admin = Client::connect_with(config, security).await?.admin();
        let deadline = Instant::now() + within;
        while Instant::now() < deadline {
            if let Some(found) = find(&admin.newest_metadata(None).await?)? {
                return Ok(Some(found));
            }
            sleep(METADATA_INTERVAL).await;
        }
        Ok(None)
    }

    fn has_quorum(&self) -> bool {
        let controllers = &self.nodes[..NodeConfig::controller_count(self.nodes.len())];
        controllers.iter().filter(|node| node.is_running()).count() > controllers.len() / 2
    }

    fn position(&self, id: u16) -> Result<usize> {
        let found = self.nodes.iter().position(|node| node.config.id == id);
        found.with_context(|| {
            format!("there is no node {id}; the ids are 1 to {}", self.nodes.len())
        })
    }

    /// Waits until a node exits by itself or is killed from outside. Returns its id, and how it ended.
    pub(super) async fn any_ended(&mut self) -> (u16, String) {
        let (at, how) = node::any_ended(&mut self.nodes).await;
        (self.nodes[at].config.id, how)
    }

    pub(super) fn report(&self, node: Option<u16>) -> Report {
        let scheme = if self.secrets.is_some() { "https" } else { "http" };
        let describe = |node: &Node| {
            let address = self.advertised.clone().unwrap_or_else(|| local(&node.config.address));
            NodeReport {
                id: node.config.id,
                url: format!("{scheme}://{address}"),
                console_url: format!("{scheme}://{}", local(&node.config.http_address)),
                address,
                pid: node.pid,
                running: node.is_running(),
            }
        };
        let nodes: Vec<_> = self.nodes.iter().map(describe).collect();
        let addresses: Vec<_> = nodes.iter().map(|node| node.address.as_str()).collect();
        let registry = nodes.iter().find(|node| node.running).unwrap_or(&nodes[0]);
        Report {
            schema: report::SCHEMA,
            version: VERSION,
            bootstrap_servers: addresses.join(","),
            schema_registry_url: registry.url.clone(),
            data_dir: self.dir.path().to_owned(),
            security_dir: self.secrets.as_ref().map(|it| it.dir.clone()),
            ca_file: self.secrets.as_ref().map(|it| it.ca_file.clone()),
            nodes,
            node,
        }
    }

    /// Kills the nodes, since their data is not kept, and deletes the directory.
    pub(super) async fn delete(mut self) -> Result<()> {
        futures_util::future::join_all(self.nodes.iter_mut().map(Node::kill)).await;
        lifetime::delete(self.dir.path())
    }
}

async fn await_ready(node: &mut Node) -> Result<()> {
    let id = node.config.id;
    match timeout(START_TIMEOUT, node.ready()).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(how)) => bail!("node {id} {how} before it was ready; its log is on standard error"),
        Err(_) => bail!("node {id} is not ready after {START_TIMEOUT:?}; try `--log-level info`"),
    }
}

fn leader_of(metadata: &MetadataResponse, wanted: &Partition) -> Result<Option<BrokerId>> {
    let Partition { topic: name, index } = wanted;
    let topic = metadata.topics.iter().find(|topic| topic.name == *name);
    let topic = topic.with_context(|| format!("there is no topic `{name}`; create it first"))?;
    let last = topic.partitions.len() - 1;
    let partition = topic.partitions.get(*index);
    Ok(partition
        .with_context(|| format!("`{name}` has partitions 0 to {last}, not {index}"))?
        .leader)
}

/// The broker that leads the most partitions of users' topics, or else the active controller.
fn busiest_leader(metadata: &MetadataResponse) -> Option<BrokerId> {
    let topics = metadata.topics.iter().filter(|topic| !is_internal_topic(&topic.name));
    let mut led = BTreeMap::<_, usize>::new();
    for partition in topics.flat_map(|topic| &topic.partitions) {
        *led.entry(partition.leader).or_default() += 1;
    }
    let busiest = led.into_iter().max_by_key(|(leader, count)| (leader.is_some(), *count));
    busiest.map_or(metadata.controller_id, |(leader, _)| leader)
}

/// Where this machine reaches a node that listens on `address`, which may stand for all interfaces.
fn local(address: &str) -> String {
    match address.rsplit_once(':') {
        Some(("0.0.0.0", port)) => format!("127.0.0.1:{port}"),
        Some(("[::]", port)) => format!("[::1]:{port}"),
        _ => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};

    use super::*;

    #[test]
    fn an_empty_tmpdir_is_ignored_and_an_unusable_one_is_named() {
        assert_eq!(temporary_dir(PathBuf::new()).unwrap(), Path::new("/tmp"));
        let refused = temporary_dir(OsStr::from_bytes(b"/\xff").into()).unwrap_err();
        assert!(refused.to_string().contains("set TMPDIR"), "{refused}");
    }
}
