//! The nodes of a temporary cluster: starts, kills, pauses and resumes them.

use std::{
    collections::BTreeMap,
    env, fs, iter,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use tempfile::TempDir;
use tidemark_client::Security;
use tidemark_protocol::{BrokerId, release::VERSION};
use tidemark_tls::directory::create_authority;
use tokio::time::timeout;

use super::{
    NODE_FLAG, Options,
    command::{Fault, Partition},
    lifetime, log,
    metadata::{Observer, Views},
    report::{self, IgnoredSetting, NodeReport, Report},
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

pub(super) struct Cluster {
    program: PathBuf,
    configs: Vec<NodeConfig>,
    /// Those that were started, in the order of `configs`.
    nodes: Vec<Node>,
    /// The `advertised_address` of a single node.
    advertised: Option<String>,
    secrets: Option<Secrets>,
    ignored_settings: Vec<IgnoredSetting>,
    _ports: [Ports; 2],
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
        let Options { program, nodes, secure_from, settings: given, ports, ignored_settings } =
            options;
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
        let first_id = settings.remove("node_id").map_or(Ok(1), |id| id.parse());
        let first_id = first_id.context("`node_id` is too large for a temporary cluster")?;
        let advertised = settings.get("advertised_address").filter(|it| !it.is_empty()).cloned();

        let client_ports = ports.into_iter().chain(iter::repeat(0)).take(nodes.into());
        let client_ports = Ports::reserve_each(client_ports)?;
        let http_ports = Ports::reserve(0, nodes)?;
        let (data, http) = (&client_ports.numbers, &http_ports.numbers);
        let mut configs =
            NodeConfig::cluster_from(first_id, dir.path(), data, http, &Vec::from_iter(settings));
        let first = &mut configs[0];
        for (address, given, free) in
            [(&mut first.address, listen, data[0]), (&mut first.http_address, http_listen, http[0])]
        {
            if let Some(given) = given {
                *address =
                    given.strip_suffix(":0").map_or(given.clone(), |it| format!("{it}:{free}"));
            }
        }
        Ok(Self {
            program,
            configs,
            nodes: Vec::new(),
            advertised,
            secrets,
            ignored_settings,
            _ports: [client_ports, http_ports],
            dir,
        })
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

    pub(super) async fn fail(&mut self, id: u16, fault: Fault) -> Result<()> {
        let (at, had_quorum) = (self.position(id)?, self.has_quorum());
        let node = &mut self.nodes[at];
        ensure!(node.is_running(), "node {id} is not running");
        match fault {
            Fault::Kill => node.kill().await,
            Fault::Pause => {
                ensure!(!node.is_paused(), "node {id} is already paused");
                let paused = timeout(START_TIMEOUT, node.pause()).await;
                let paused = paused.with_context(|| format!("node {id} has not stopped yet"))?;
                paused.with_context(|| format!("cannot pause node {id}"))?;
            }
        }
        if had_quorum && !self.has_quorum() && self.nodes.iter().any(Node::is_active) {
            log(&format!(
                "tidemarkd: without node {id}, the controller quorum has no majority and elects no leaders"
            ));
        }
        Ok(())
    }

    /// Starts a killed node again, and waits for the cluster to recover.
    pub(super) async fn restart(&mut self, id: u16) -> Result<()> {
        let at = self.position(id)?;
        ensure!(!self.nodes[at].is_paused(), "node {id} is paused; resume it, or kill it first");
        ensure!(!self.nodes[at].is_running(), "node {id} is already running");
        self.nodes[at] = self.spawn(self.configs[at].clone())?;
        // The next command may pause it.
        await_start(id, self.nodes[at].next_output()).await?;
        self.await_recovery(id).await
    }

    /// Lets a paused node continue, and waits for the cluster to recover.
    pub(super) async fn resume(&mut self, id: u16) -> Result<()> {
        let at = self.position(id)?;
        let node = &mut self.nodes[at];
        ensure!(node.is_running(), "node {id} is not running; start it instead");
        ensure!(node.is_paused(), "node {id} is not paused");
        node.resume().with_context(|| format!("cannot resume node {id}"))?;
        self.await_recovery(id).await
    }

    /// Waits until the active nodes serve clients. If all are active, waits until any of them may fail again.
    async fn await_recovery(&mut self, id: u16) -> Result<()> {
        // Without a quorum no node can become ready, and the next command may restore that.
        if !self.has_quorum() {
            return Ok(());
        }
        let active = self.nodes.iter_mut().filter(|node| node.is_active());
        futures_util::future::try_join_all(active.map(await_ready)).await?;
        if self.nodes.len() == 1 {
            return Ok(());
        }
        let is_whole = self.nodes.iter().all(Node::is_active);
        let recovered = |views: &Views| {
            Ok((views.are_all_serving() && (!is_whole || views.are_all_in_sync())).then_some(()))
        };
        let waited = self.observer().await?.wait_for(START_TIMEOUT, recovered).await?;
        waited.with_context(|| {
            format!("node {id} is running, but a node is still fenced or missing from an ISR")
        })
    }

    /// The active leader of a partition. Without one, the node that leads the most partitions.
    pub(super) async fn leader(&self, partition: Option<&Partition>) -> Result<u16> {
        // The advertised address of a single node may not be reachable from here.
        if let [only] = &self.nodes[..] {
            return Ok(only.config.id);
        }
        ensure!(
            self.has_quorum(),
            "the controller quorum has lost its majority; start or resume a node that is down"
        );
        let active = |id: BrokerId| {
            let node = self.nodes.iter().find(|node| BrokerId::from(node.config.id) == id);
            node.filter(|node| node.is_active()).map(|node| node.config.id)
        };
        let find = |views: &Views| Ok(views.leader(partition)?.and_then(active));
        let found = self.observer().await?.wait_for(LEADER_TIMEOUT, find).await?;
        let id =
            found.context("the leader is down, and no other node took over; start or resume it")?;
        // The caller expects a failover.
        ensure!(
            self.controllers().len() > 1 || id != self.nodes[0].config.id,
            "node {id} is the leader, but also the only controller of {} nodes, so no node could \
             take over; use at least 3 nodes to test a failover, or name the node to test an outage",
            self.nodes.len()
        );
        Ok(id)
    }

    async fn observer(&self) -> Result<Observer> {
        let active = self.nodes.iter().filter(|node| node.is_active());
        let addresses = active.map(|node| node.config.address.clone()).collect();
        let security = self.secrets.as_ref().map_or_default(|it| it.administrator.clone());
        Observer::connect(addresses, security).await
    }

    fn controllers(&self) -> &[Node] {
        &self.nodes[..NodeConfig::controller_count(self.nodes.len())]
    }

    fn has_quorum(&self) -> bool {
        let controllers = self.controllers();
        controllers.iter().filter(|node| node.is_active()).count() > controllers.len() / 2
    }

    fn position(&self, id: u16) -> Result<usize> {
        let found = self.nodes.iter().position(|node| node.config.id == id);
        found.with_context(|| {
            let (first, last) = (self.configs[0].id, self.configs[self.configs.len() - 1].id);
            format!("there is no node {id}; the ids are {first} to {last}")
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
                paused: node.is_paused(),
            }
        };
        let nodes: Vec<_> = self.nodes.iter().map(describe).collect();
        let addresses: Vec<_> = nodes.iter().map(|node| node.address.as_str()).collect();
        let registry = nodes.iter().find(|node| node.running && !node.paused).unwrap_or(&nodes[0]);
        Report {
            schema: report::SCHEMA,
            version: VERSION,
            bootstrap_servers: addresses.join(","),
            schema_registry_url: registry.url.clone(),
            data_dir: self.dir.path().to_owned(),
            security_dir: self.secrets.as_ref().map(|it| it.dir.clone()),
            ca_file: self.secrets.as_ref().map(|it| it.ca_file.clone()),
            nodes,
            ignored_settings: self.ignored_settings.clone(),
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
    await_start(node.config.id, node.ready()).await
}

async fn await_start(id: u16, step: impl Future<Output = Result<(), String>>) -> Result<()> {
    match timeout(START_TIMEOUT, step).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(how)) => bail!("node {id} {how} before it was ready; its log is on standard error"),
        Err(_) => bail!("node {id} is not ready after {START_TIMEOUT:?}; try `--log-level info`"),
    }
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
