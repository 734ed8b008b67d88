//! A cluster of real brokers that a test can kill, pause, partition, run out of disk, wipe and
//! restart.
//!
//! The calls block, and a test makes them from one thread; clients run on separate threads (see
//! [`crate::workload`]). This module provides only the mechanisms: [`crate::faults`] or the test
//! chooses the next fault.

pub mod view;

use std::{
    collections::BTreeMap,
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    sync::PoisonError,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;
use tidemark_client::{Admin, Client, ClientConfig, NewTopic, Security};
use tidemark_protocol::NodeId;

use crate::{
    cli::Cli,
    image::{self, Image},
    network::{Kind, Network, NodeAddresses},
    process::{Broker, BrokerConfig, Log, Mount, failure_dir},
};

/// How long a node may take to start, a command to complete, or the cluster to agree, before a test
/// fails.
pub const TIMEOUT: Duration = Duration::from_mins(1);
/// How many lines of each node's log a failed test prints. The complete logs are saved in files.
const LOG_LINES_SHOWN: usize = 60;

/// The cluster to start.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The initial number of nodes. Their ids start at 1.
    pub nodes: u32,
    /// How many of the first nodes are dedicated controllers; the rest are then only brokers. With
    /// 0, every node has both roles.
    pub controllers: u32,
    pub network: Kind,
    /// Flags of every broker, as `("log-level", "debug")`.
    pub flags: Vec<(String, String)>,
    pub disk: Disk,
    /// The credentials with which the harness initially connects, or `None` for plaintext.
    pub security: Option<Security>,
    /// The `tidemarkd` that nodes run at first, or `None` for the current build.
    pub program: Option<PathBuf>,
}

/// Where each node keeps its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disk {
    /// In a directory on the machine's disk.
    Folder,
    /// In a tmpfs with these mount options, such as `size=64m`. The data is lost when the process
    /// exits.
    Memory(String),
    /// In a disk image of this many MiB, which supports emulated power loss.
    Image(u64),
}

impl ClusterConfig {
    pub fn nodes(nodes: u32) -> Self {
        let (network, flags, disk) = (Kind::Proxies, Vec::new(), Disk::Folder);
        Self { nodes, controllers: 0, network, flags, disk, security: None, program: None }
    }

    /// A cluster with dedicated controllers, which get the lowest ids.
    pub fn apart(controllers: u32, brokers: u32) -> Self {
        Self { controllers, ..Self::nodes(controllers + brokers) }
    }

    fn roles(&self, id: NodeId) -> &'static str {
        match self.controllers {
            // A node that is added later is not a voter. With the controller role, it would wait to
            // become one.
            _ if id > self.nodes => "broker",
            0 => "both",
            controllers if id <= controllers => "controller",
            _ => "broker",
        }
    }

    /// Adds a flag for every broker. `{id}` in the value stands for the node's id.
    #[must_use]
    pub fn flag(mut self, name: &str, value: &str) -> Self {
        self.flags.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Secures the cluster with the secret in this directory. The harness connects as the
    /// administrator.
    pub fn secured(mut self, dir: &Path) -> Result<Self> {
        self.security = Some(Security::administrator(dir)?);
        Ok(self.flag("security-dir", &dir.display().to_string()))
    }

    #[must_use]
    pub fn network(mut self, network: Kind) -> Self {
        self.network = network;
        self
    }

    #[must_use]
    pub fn disk(mut self, disk: Disk) -> Self {
        self.disk = disk;
        self
    }
}

/// Runs `test` with a new cluster. If it fails, the logs of all nodes are saved and their last
/// lines are printed.
pub fn with<T>(config: ClusterConfig, test: impl FnOnce(&mut Cluster) -> Result<T>) -> Result<T> {
    let mut cluster = Cluster::start(config)?;
    let outcome = test(&mut cluster);
    if outcome.is_err() {
        cluster.show_logs();
    }
    outcome
}

#[derive(Debug)]
enum State {
    Down,
    Up(Broker),
    Paused(Broker),
}

#[derive(Debug)]
struct Node {
    config: BrokerConfig,
    addresses: NodeAddresses,
    image: Option<Image>,
    /// The output of all of the node's processes, across restarts.
    log: Log,
    state: State,
}

/// A running cluster, which is killed when dropped. Starting one may move the calling thread into a
/// network namespace; see [`Network`].
#[derive(Debug)]
pub struct Cluster {
    config: ClusterConfig,
    network: Network,
    nodes: BTreeMap<NodeId, Node>,
    /// The `controllers` setting of every node, or `None` for a single node.
    controllers: Option<String>,
    /// The credentials with which the harness connects, or `None` for plaintext.
    security: Option<Security>,
    dir: TempDir,
    images: Option<TempDir>,
}

impl Cluster {
    /// Starts the nodes and waits until all of them are ready and registered.
    pub fn start(config: ClusterConfig) -> Result<Self> {
        // The programs are built first, because Cargo cannot reach a registry from inside a network
        // namespace.
        crate::process::program("tidemarkd");
        let mut network = Network::new(config.network)?;
        let ids = 1..=config.nodes;
        let all_addresses = ids.map(|id| Ok((id, network.add(id)?)));
        let all_addresses: BTreeMap<NodeId, NodeAddresses> =
            all_addresses.collect::<Result<_>>()?;
        let voters = all_addresses.iter().filter(|(id, _)| config.roles(**id) != "broker");
        let voters = voters.map(|(id, addresses)| format!("{id}@{}", addresses.advertised));
        let controllers = (config.nodes > 1).then(|| voters.collect::<Vec<_>>().join(","));
        let (nodes, dir, images) = (BTreeMap::new(), tempfile::tempdir()?, None);
        let security = config.security.clone();
        let mut cluster = Self { config, network, nodes, controllers, security, dir, images };
        for (id, addresses) in all_addresses {
            cluster.insert(id, addresses)?;
        }
        let started = cluster.start_all();
        if started.is_err() {
            cluster.show_logs();
        }
        started.map(|()| cluster)
    }

    fn insert(&mut self, id: NodeId, addresses: NodeAddresses) -> Result<()> {
        let data_dir = self.dir.path().join(format!("node-{id}"));
        fs::create_dir_all(&data_dir)?;
        let mut flags = self.config.flags.clone();
        for (_, value) in &mut flags {
            *value = value.replace("{id}", &id.to_string());
        }
        let mut flag = |name: &str, value: String| flags.push((name.to_owned(), value));
        flag("node-id", id.to_string());
        flag("advertised-address", addresses.advertised.to_string());
        if let Some(controllers) = &self.controllers {
            flag("controllers", controllers.clone());
            flag("roles", self.config.roles(id).to_owned());
        }
        let mut config = BrokerConfig {
            data_dir,
            listen: addresses.listen,
            http_listen: addresses.http_listen,
            ports: addresses.ports.clone(),
            flags,
            mount: None,
            namespace: addresses.namespace.clone(),
            program: self.config.program.clone(),
        };
        let image = match self.config.disk.clone() {
            Disk::Image(mib) => {
                let stem = self.images()?.join(format!("node-{id}"));
                Some(Image::create(&stem, mib)?)
            }
            Disk::Memory(options) => {
                config.mount = Some(Mount::Memory(options));
                None
            }
            Disk::Folder => None,
        };
        let node = Node { config, addresses, image, log: Log::default(), state: State::Down };
        self.nodes.insert(id, node);
        Ok(())
    }

    /// Starts every stopped node, and waits until all are ready and none is fenced.
    pub fn start_all(&mut self) -> Result<()> {
        for id in self.ids() {
            if matches!(self.nodes[&id].state, State::Down) {
                self.spawn(id)?;
            }
        }
        for id in self.ids() {
            self.await_ready(id)?;
        }
        self.await_formed()
    }

    /// Adds a node with only the broker role, and waits until it is ready.
    pub fn add_node(&mut self) -> Result<NodeId> {
        let id = self.nodes.keys().next_back().map_or(1, |last| last + 1);
        let addresses = self.network.add(id)?;
        self.insert(id, addresses)?;
        self.start_node(id)?;
        Ok(id)
    }

    /// Starts a node that is down and does not wait for it.
    pub fn spawn(&mut self, id: NodeId) -> Result<()> {
        let node = self.node_mut(id)?;
        ensure!(matches!(node.state, State::Down), "node {id} is already running");
        note(&node.log, "started");
        if let Some(image) = &node.image {
            // Mounting an image twice would corrupt it.
            image.await_released()?;
            node.config.mount = Some(Mount::Image(image.path().to_owned()));
        }
        let mut broker = node.config.spawn(node.log.clone())?;
        broker.keep_quiet();
        node.state = State::Up(broker);
        Ok(())
    }

    /// Stops a node gracefully and restarts it with this `tidemarkd`, or else with the current build.
    /// Waits until its replicas have caught up.
    pub fn restart_with(&mut self, id: NodeId, program: Option<&Path>) -> Result<()> {
        self.terminate(id)?;
        self.node_mut(id)?.config.program = program.map(Path::to_owned);
        self.start_node(id)?;
        self.await_caught_up(id)
    }

    /// Runs a build that is expected to refuse the data of a stopped node, and returns its output.
    pub fn start_refused(&mut self, id: NodeId, program: &Path) -> Result<std::process::Output> {
        let config = self.node_mut(id)?.config.clone();
        BrokerConfig { program: Some(program.to_owned()), ..config }.start_refused()
    }

    /// Runs `tidemarkd` with a node's settings until it exits. Returns whether it succeeded, and its
    /// output.
    pub fn run_offline(&mut self, id: NodeId, arguments: &[&str]) -> Result<(bool, String)> {
        let output = self.node_mut(id)?.config.run(arguments)?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        Ok((output.status.success(), text))
    }

    /// Adds or replaces a flag of a node, from its next start on.
    pub fn set_flag(&mut self, id: NodeId, name: &str, value: &str) -> Result<()> {
        let flags = &mut self.node_mut(id)?.config.flags;
        flags.retain(|(other, _)| other != name);
        flags.push((name.to_owned(), value.to_owned()));
        Ok(())
    }

    /// Makes the harness connect with TLS and these credentials from now on.
    pub fn connect_as(&mut self, security: Security) {
        self.security = Some(security);
    }

    /// Starts a node that is down and waits until it reports that it is ready.
    pub fn start_node(&mut self, id: NodeId) -> Result<()> {
        self.spawn(id)?;
        self.await_ready(id)
    }

    pub fn await_ready(&mut self, id: NodeId) -> Result<()> {
        match &mut self.node_mut(id)?.state {
            State::Up(broker) => broker.await_ready(TIMEOUT).with_context(|| format!("node {id}")),
            other => bail!("node {id} cannot become ready: {other:?}"),
        }
    }

    /// Sends SIGKILL to a running or paused node. Does nothing if the node is down.
    pub fn kill(&mut self, id: NodeId) -> Result<()> {
        let node = self.node_mut(id)?;
        match std::mem::replace(&mut node.state, State::Down) {
            State::Down => {}
            State::Up(broker) | State::Paused(broker) => drop(broker.kill()?),
        }
        note(&node.log, "killed");
        Ok(())
    }

    /// Sends SIGTERM and waits for the exit. The exit must be clean, unless the process had not
    /// installed its signal handler yet.
    pub fn terminate(&mut self, id: NodeId) -> Result<()> {
        let node = self.node_mut(id)?;
        let state = std::mem::replace(&mut node.state, State::Down);
        let State::Up(broker) = state else { bail!("node {id} is not running") };
        let handles_signals = listens(&node.log);
        note(&node.log, "sent SIGTERM");
        let status = broker.terminate().with_context(|| format!("node {id}"))?;
        ensure!(status.success() || !handles_signals, "node {id} ended with {status}");
        Ok(())
    }

    /// Sends SIGSTOP: the node stays alive but silent. Does nothing for a stopped node.
    pub fn pause(&mut self, id: NodeId) -> Result<()> {
        let node = self.node_mut(id)?;
        node.state = match std::mem::replace(&mut node.state, State::Down) {
            State::Up(broker) => {
                broker.pause()?;
                note(&node.log, "paused");
                State::Paused(broker)
            }
            other => other,
        };
        Ok(())
    }

    /// Sends SIGCONT to a paused node.
    pub fn resume(&mut self, id: NodeId) -> Result<()> {
        let node = self.node_mut(id)?;
        node.state = match std::mem::replace(&mut node.state, State::Down) {
            State::Paused(broker) => {
                note(&node.log, "resumed");
                broker.resume()?;
                State::Up(broker)
            }
            other => other,
        };
        Ok(())
    }

    /// Erases the disk of a node that is down, as if the disk had been replaced.
    pub fn wipe(&mut self, id: NodeId) -> Result<()> {
        let disk = self.config.disk.clone();
        let node = self.node_mut(id)?;
        ensure!(matches!(node.state, State::Down), "node {id} is still running");
        note(&node.log, "wiped");
        if let (Some(image), Disk::Image(mib)) = (&node.image, disk) {
            image.await_released()?;
            return image.format(mib);
        }
        fs::remove_dir_all(&node.config.data_dir)?;
        Ok(fs::create_dir(&node.config.data_dir)?)
    }

    /// Cuts the power to all of these nodes at once, so that they lose their unsynced data.
    /// Requires [`Disk::Image`].
    pub fn lose_power(&mut self, ids: &[NodeId]) -> Result<()> {
        for id in ids {
            self.pause(*id)?;
        }
        for id in ids {
            let node = self.node_mut(*id)?;
            let image = node.image.clone().context("power loss needs `Disk::Image`")?;
            node.image = Some(image.lose_power()?);
            note(&node.log, "lost power");
            self.kill(*id)?;
            image.remove()?;
        }
        Ok(())
    }

    /// Fills the node's disk completely, and waits until the node reports it as full. Not allowed
    /// with [`Disk::Folder`].
    pub fn fill_disk(&mut self, id: NodeId) -> Result<()> {
        ensure!(self.config.disk != Disk::Folder, "this would fill the machine's disk");
        let mut ballast = fs::File::create(self.ballast(id)?)?;
        while ballast.write_all(&[1; 4096]).is_ok() {}
        while ballast.write_all(&[1]).is_ok() {}
        note(&self.node_mut(id)?.log, "disk filled");
        self.await_disk(id, "full")
    }

    /// Undoes [`Cluster::fill_disk`], and waits until the node reports its disk as healthy.
    pub fn empty_disk(&mut self, id: NodeId) -> Result<()> {
        note(&self.node_mut(id)?.log, "disk emptied");
        fs::remove_file(self.ballast(id)?)?;
        self.await_disk(id, "ok")
    }

    fn ballast(&self, id: NodeId) -> Result<PathBuf> {
        Ok(self.broker(id)?.data_dir().join("ballast"))
    }

    /// Repairs all links, resumes paused nodes and starts stopped ones, without waiting for them.
    pub fn clear_faults(&mut self) -> Result<()> {
        self.network.heal()?;
        for id in self.ids() {
            self.resume(id)?;
            if matches!(self.nodes[&id].state, State::Down) {
                self.spawn(id)?;
            }
        }
        Ok(())
    }

    /// Repairs everything and waits until all nodes are back.
    pub fn heal(&mut self) -> Result<()> {
        self.clear_faults()?;
        self.start_all()
    }

    /// Fails if a process has exited unexpectedly.
    pub fn check_processes(&mut self) -> Result<()> {
        for (id, node) in &mut self.nodes {
            if let State::Up(broker) | State::Paused(broker) = &mut node.state
                && let Some(status) = broker.ended()?
            {
                bail!("node {id} exited unexpectedly: {status}");
            }
        }
        Ok(())
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// Whether the node runs and is not paused.
    pub fn is_up(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| matches!(node.state, State::Up(_)))
    }

    /// Whether the node has the broker role.
    pub fn is_broker(&self, id: NodeId) -> bool {
        self.config.roles(id) != "controller"
    }

    /// The process of a node that is up.
    pub fn broker(&self, id: NodeId) -> Result<&Broker> {
        match &self.nodes.get(&id).context("no such node")?.state {
            State::Up(broker) => Ok(broker),
            _ => bail!("node {id} is not up"),
        }
    }

    /// The addresses of a node.
    pub fn addresses(&self, id: NodeId) -> Result<&NodeAddresses> {
        Ok(&self.nodes.get(&id).context("no such node")?.addresses)
    }

    /// The path at which a node's data directory can be read. It is valid while the node runs or is
    /// paused, and with [`Disk::Folder`] also while it is down.
    pub fn files(&self, id: NodeId) -> Result<PathBuf> {
        let node = self.nodes.get(&id).context("no such node")?;
        Ok(match &node.state {
            State::Up(broker) | State::Paused(broker) => broker.data_dir(),
            State::Down => node.config.data_dir.clone(),
        })
    }

    /// The directory for disk images, which is created on first use.
    fn images(&mut self) -> Result<PathBuf> {
        if self.images.is_none() {
            self.images = Some(image::folder()?);
        }
        Ok(self.images.as_ref().context("created above")?.path().to_owned())
    }

    pub fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    /// The bootstrap addresses for clients. They include the nodes that are down.
    pub fn bootstrap(&self) -> Vec<String> {
        self.nodes.values().map(|node| node.addresses.advertised.to_string()).collect()
    }

    /// The default client settings, but with shorter timeouts so that clients quickly give up on an
    /// unresponsive node.
    pub fn client_config(&self) -> ClientConfig {
        ClientConfig {
            bootstrap: self.bootstrap(),
            // A slow node is skipped soon, if there is another one to try.
            connect_timeout: Duration::from_secs(if self.nodes.len() == 1 { 20 } else { 1 }),
            request_timeout: Duration::from_secs(5),
            ..ClientConfig::default()
        }
    }

    pub fn cli(&self) -> Cli {
        Cli::at(self.bootstrap().join(","))
    }

    /// Creates a topic.
    pub fn create_topic(&self, topic: NewTopic) -> Result<()> {
        self.ask(async |admin| Ok(admin.create_topic(topic).await.map(drop)?))
    }

    /// The node ids of the quorum's voters, in ascending order.
    pub fn voters(&self) -> Result<Vec<NodeId>> {
        let quorum = self.ask(async |admin| Ok(admin.describe_quorum().await?))?;
        let voters = quorum.members.iter().filter(|member| member.is_voter);
        let mut voters: Vec<_> = voters.map(|member| member.id.node).collect();
        voters.sort_unstable();
        Ok(voters)
    }

    /// Runs an administrative operation with a new client, which routes it to the right node.
    pub fn ask<T>(&self, question: impl AsyncFnOnce(Admin) -> Result<T>) -> Result<T> {
        self.ask_with(self.client_config(), question)
    }

    fn ask_with<T>(
        &self,
        config: ClientConfig,
        question: impl AsyncFnOnce(Admin) -> Result<T>,
    ) -> Result<T> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let security = self.security.clone().unwrap_or_default();
            let client = Client::connect_with(config, security).await?;
            question(client.admin().with_timeout(TIMEOUT)).await
        })
    }

    fn node_mut(&mut self, id: NodeId) -> Result<&mut Node> {
        self.nodes.get_mut(&id).with_context(|| format!("no node {id}"))
    }

    /// Saves the logs of all nodes in the build directory, and prints their location and their last
    /// lines.
    fn show_logs(&self) {
        let kept = failure_dir();
        for (id, node) in &self.nodes {
            let log = node.log.lock().map_or_default(|log| log.clone());
            let file = kept.as_ref().map(|kept| kept.join(format!("node-{id}.log")));
            let written = file.is_ok_and(|file| fs::write(file, &log).is_ok());
            let saved = kept.as_ref().ok().filter(|_| written);
            let saved = saved.map_or("nowhere".to_owned(), |kept| kept.display().to_string());
            let lines: Vec<_> = log.lines().collect();
            let shown = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
            eprintln!("node {id}, all {} lines in {saved}:\n{}", lines.len(), shown.join("\n"));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            self.show_logs();
        }
    }
}

/// Adds a line about the test's action to a node's log.
fn note(log: &Log, what: &str) {
    if let Ok(mut log) = log.lock() {
        log.push_str("--- ");
        log.push_str(what);
        log.push('\n');
    }
}

/// Whether the node's latest process has started to listen, and has therefore installed its signal
/// handlers.
fn listens(log: &Log) -> bool {
    let log = log.lock().unwrap_or_else(PoisonError::into_inner);
    log.rsplit("--- started").next().is_some_and(|last| last.contains(": listening"))
}
