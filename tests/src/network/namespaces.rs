//! Network namespaces: one per node, and one with a bridge, in which the test itself runs.
//!
//! Each namespace is kept alive by a `cat` process that exits when its standard input closes, which
//! happens however the test ends. Nothing is left behind, and no two clusters share an address or a
//! name. Requires root, `ip`, `nsenter` and `unshare`.
//!
//! A link is cut in one direction by a neighbour entry with a MAC address that no interface has, so
//! packets are sent and silently lost. The sender gets no error, unlike with a blackhole route or a
//! closed socket.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{BufRead, BufReader},
    net::Ipv4Addr,
    os::fd::AsFd,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tidemark_protocol::NodeId;

use super::End;

/// The last octet of the clients' address.
const CLIENTS: u8 = 254;
const NODES_MAX: NodeId = 200;
/// The default of Ethernet, which all interfaces have.
const MTU: u32 = 1_500;
/// A hardware address that no interface has.
const NOWHERE: &str = "02:00:00:00:00:ff";

/// The IP address of one end of a link, which is the same in every cluster.
///
/// # Panics
/// For a node number above 200.
pub fn address(end: End) -> Ipv4Addr {
    let last = match end {
        End::Clients => CLIENTS,
        End::Node(node) => {
            assert!((1..=NODES_MAX).contains(&node), "node ids must be from 1 to {NODES_MAX}");
            u8::try_from(node).expect("checked")
        }
    };
    Ipv4Addr::new(10, 77, 0, last)
}

/// The namespaces of one cluster. Dropping this returns the thread to its original namespace.
#[derive(Debug)]
pub struct Topology {
    hub: Holder,
    nodes: BTreeMap<NodeId, Holder>,
    cuts: BTreeSet<(End, End)>,
    isolated: BTreeSet<NodeId>,
    /// The nodes whose large packets are dropped.
    narrowed: BTreeSet<NodeId>,
    /// The namespace this thread came from.
    outside: File,
}

impl Topology {
    /// Creates the bridge's namespace, without any nodes, and moves this thread into it.
    pub fn enter() -> Result<Self> {
        let outside = File::open("/proc/thread-self/ns/net")?;
        let hub = Holder::new()?;
        let clients = format!("{}/24", address(End::Clients));
        hub.ip(&["link set lo up", "link add hub type bridge", "link set hub up"])?;
        hub.ip(&[&format!("addr add {clients} dev hub")])?;
        let inside = File::open(hub.namespace())?;
        move_into(&inside)?;
        Ok(Self {
            hub,
            nodes: BTreeMap::new(),
            cuts: BTreeSet::new(),
            isolated: BTreeSet::new(),
            narrowed: BTreeSet::new(),
            outside,
        })
    }

    /// Adds a node and returns its namespace.
    pub fn add(&mut self, node: NodeId) -> Result<PathBuf> {
        let holder = Holder::new()?;
        let (port, pid) = (port(node), holder.cat.id());
        self.hub.ip(&[
            &format!("link add {port} type veth peer name eth0 netns {pid}"),
            &format!("link set {port} master hub up"),
        ])?;
        let address = address(End::Node(node));
        holder.ip(&[
            "link set lo up",
            &format!("addr add {address}/24 dev eth0"),
            "link set eth0 up",
        ])?;
        let namespace = holder.namespace();
        self.nodes.insert(node, holder);
        Ok(namespace)
    }

    /// Drops the packets that `from` sends to `to`.
    pub fn cut(&mut self, from: End, to: End) -> Result<()> {
        if from != to && self.cuts.insert((from, to)) {
            let (holder, device) = self.sender(from)?;
            let to = address(to);
            holder.ip(&[&format!(
                "neigh replace {to} lladdr {NOWHERE} dev {device} nud permanent"
            )])?;
        }
        Ok(())
    }

    /// Takes the node's link to the bridge down.
    pub fn isolate(&mut self, node: NodeId) -> Result<()> {
        self.isolated.insert(node);
        self.hub.ip(&[&format!("link set {} down", port(node))])
    }

    /// Drops the full-size packets that the node sends, as a switch with a lower MTU does.
    pub fn drop_large_packets(&mut self, node: NodeId) -> Result<()> {
        self.narrowed.insert(node);
        // The kernel does not apply the MTU to a packet that it has yet to split into segments.
        let (holder, device) = self.sender(End::Node(node))?;
        holder.ip(&[&format!("link set {device} gso_max_segs 1")])?;
        self.hub.ip(&[&format!("link set {} mtu {}", port(node), MTU - 50)])
    }

    /// Restores all links.
    pub fn heal(&mut self) -> Result<()> {
        for node in std::mem::take(&mut self.isolated) {
            self.hub.ip(&[&format!("link set {} up", port(node))])?;
        }
        for node in std::mem::take(&mut self.narrowed) {
            self.hub.ip(&[&format!("link set {} mtu {MTU}", port(node))])?;
        }
        for (from, to) in std::mem::take(&mut self.cuts) {
            let (holder, device) = self.sender(from)?;
            holder.ip(&[&format!("neigh del {} dev {device}", address(to))])?;
        }
        Ok(())
    }

    fn sender(&self, end: End) -> Result<(&Holder, &'static str)> {
        match end {
            End::Clients => Ok((&self.hub, "hub")),
            End::Node(node) => Ok((self.nodes.get(&node).context("no such node")?, "eth0")),
        }
    }
}

impl Drop for Topology {
    fn drop(&mut self) {
        // A failure is ignored, because the thread can also finish in the cluster's namespace.
        let _back = move_into(&self.outside);
    }
}

/// The name of the bridge's end of a node's link.
fn port(node: NodeId) -> String {
    format!("node{node}")
}

fn move_into(namespace: &File) -> Result<()> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .context("enter a network namespace")
}

/// Keeps a network namespace alive until it is dropped.
#[derive(Debug)]
struct Holder {
    cat: Child,
}

impl Holder {
    fn new() -> Result<Self> {
        let mut command = Command::new("unshare");
        command.args(["-n", "sh", "-c", "echo made && exec cat"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut holder = Self { cat: command.spawn().context("start `unshare`")? };
        let stdout = holder.cat.stdout.take().expect("piped above");
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line)?;
        ensure!(line == "made\n", "`unshare -n` cannot create a namespace here");
        Ok(holder)
    }

    fn namespace(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.cat.id()).into()
    }

    /// Runs each of these `ip` commands inside the namespace.
    fn ip(&self, commands: &[&str]) -> Result<()> {
        let mut nsenter = Command::new("nsenter");
        nsenter.arg(format!("--net={}", self.namespace().display()));
        nsenter.args(["ip", "-batch", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut ip = nsenter.stdout(Stdio::null()).spawn().context("start `nsenter`")?;
        let mut stdin = ip.stdin.take().expect("piped above");
        std::io::Write::write_all(&mut stdin, commands.join("\n").as_bytes())?;
        drop(stdin);
        let output = ip.wait_with_output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "ip {commands:?}: {said}");
        Ok(())
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // Errors are ignored, because the process may have exited already.
        let _killed = self.cat.kill();
        let _reaped = self.cat.wait();
    }
}
