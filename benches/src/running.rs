//! Controls a Kafka cluster that is already running on this machine, located by the address of one
//! broker. Its brokers can be killed, stopped, and restarted with their original command lines.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{SocketAddr, TcpStream},
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rustix::process::{Pid, Signal, kill_process};

use crate::kafka::{put_string, read_frame, request};

const METADATA: (i16, i16) = (3, 1);
const CREATE_TOPICS: (i16, i16) = (19, 2);
const TIMEOUT_MS: i32 = 30_000;
const TOPIC_EXISTS: i16 = 36;
/// Longest wait for the cluster to reach a state.
const WAIT_MAX: Duration = Duration::from_mins(2);
/// Time between two looks.
const INTERVAL: Duration = Duration::from_millis(50);

/// The brokers as they were found, by their ids.
#[derive(Debug)]
pub struct RunningCluster {
    brokers: BTreeMap<i32, Process>,
}

/// How a broker was started.
#[derive(Debug)]
struct Process {
    address: SocketAddr,
    command: Vec<String>,
    folder: PathBuf,
    environment: Vec<(String, String)>,
}

/// A partition's leader and in-sync replicas, and the addresses of all brokers.
#[derive(Debug, Default)]
pub(crate) struct Metadata {
    brokers: BTreeMap<i32, SocketAddr>,
    leader: i32,
    pub in_sync: usize,
}

impl RunningCluster {
    /// Looks at the cluster that a broker at `address` belongs to.
    ///
    /// # Errors
    /// If it is not on this machine, or not Kafka.
    pub fn find(address: SocketAddr) -> Result<Self> {
        let found = metadata(address, None)?.brokers;
        let brokers = found.into_iter().map(|(id, address)| Ok((id, Process::at(address)?)));
        Ok(Self { brokers: brokers.collect::<Result<_>>()? })
    }

    pub fn nodes(&self) -> Vec<u32> {
        self.brokers.keys().map(|id| id.unsigned_abs()).collect()
    }

    pub fn bootstrap(&self) -> Vec<String> {
        self.brokers.values().map(|broker| broker.address.to_string()).collect()
    }

    /// Creates a topic with one partition and three replicas, two of which must be in sync.
    ///
    /// # Errors
    /// If it is refused.
    pub fn create_topic(&self, name: &str) -> Result<()> {
        let mut body = BytesMut::new();
        body.put_i32(1);
        put_string(&mut body, name);
        body.put_i32(1);
        body.put_i16(3);
        body.put_i32(0);
        body.put_i32(1);
        put_string(&mut body, "min.insync.replicas");
        put_string(&mut body, "2");
        body.put_i32(TIMEOUT_MS);
        body.put_i8(0);
        let address = self.brokers.values().next().context("there is no broker")?.address;
        let mut answer = call(address, CREATE_TOPICS, &body)?;
        // Throttle time, one topic, its name.
        answer.advance(4 + 4);
        skip_string(&mut answer);
        let code = answer.get_i16();
        ensure!([0, TOPIC_EXISTS].contains(&code), "the topic was refused with error {code}");
        Ok(())
    }

    /// Waits until the topic's partition has a leader and three replicas in sync. Gives the leader.
    ///
    /// # Errors
    /// After two minutes.
    pub fn await_in_sync(&self, topic: &str) -> Result<u32> {
        let deadline = Instant::now() + WAIT_MAX;
        while Instant::now() < deadline {
            let mut answers = self.brokers.values().map(|one| metadata(one.address, Some(topic)));
            if let Some(Ok(found)) = answers.find(Result::is_ok)
                && found.in_sync == 3
                && found.brokers.contains_key(&found.leader)
            {
                return Ok(found.leader.unsigned_abs());
            }
            thread::sleep(INTERVAL);
        }
        bail!("{topic} is not in sync after {WAIT_MAX:?}")
    }

    /// Sends a signal to a broker that ends it, and waits for its end.
    ///
    /// # Errors
    /// If it does not end.
    pub fn end(&self, node: u32, signal: Signal) -> Result<()> {
        let address = self.process(node)?.address;
        let pid = pid_at(address)?;
        let id = Pid::from_raw(i32::try_from(pid)?).context("a process id")?;
        kill_process(id, signal)?;
        let deadline = Instant::now() + WAIT_MAX;
        while pid_at(address).is_ok_and(|now| now == pid) {
            ensure!(Instant::now() < deadline, "broker {node} does not end");
            thread::sleep(INTERVAL);
        }
        Ok(())
    }

    /// Starts a broker again that was ended.
    ///
    /// # Errors
    /// If it does not listen after two minutes.
    pub fn start_node(&self, node: u32) -> Result<()> {
        let process = self.process(node)?;
        let mut command = Command::new(&process.command[0]);
        command.args(&process.command[1..]).current_dir(&process.folder).env_clear();
        command.envs(process.environment.iter().cloned()).process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = command.spawn()?;
        // It outlives this program. Until then a thread has to wait for its end.
        thread::spawn(move || child.wait());
        let deadline = Instant::now() + WAIT_MAX;
        while TcpStream::connect(process.address).is_err() {
            ensure!(Instant::now() < deadline, "broker {node} does not listen");
            thread::sleep(INTERVAL);
        }
        Ok(())
    }

    fn process(&self, node: u32) -> Result<&Process> {
        self.brokers.get(&i32::try_from(node)?).context("there is no such broker")
    }
}

impl Process {
    fn at(address: SocketAddr) -> Result<Self> {
        let pid = pid_at(address)?;
        let words = |file: &str| -> Result<Vec<String>> {
            let text = String::from_utf8(fs::read(format!("/proc/{pid}/{file}"))?)?;
            Ok(text.split_terminator('\0').map(str::to_owned).collect())
        };
        let pair =
            |word: String| Some(word.split_once('=')?).map(|(k, v)| (k.to_owned(), v.to_owned()));
        let environment = words("environ")?.into_iter().filter_map(pair).collect();
        let folder = fs::read_link(format!("/proc/{pid}/cwd"))?;
        Ok(Self { address, command: words("cmdline")?, folder, environment })
    }
}

/// The process on this machine that listens at a loopback address.
fn pid_at(address: SocketAddr) -> Result<u32> {
    ensure!(address.ip().is_loopback(), "{address} is not on this machine");
    let port = format!(":{:04X}", address.port());
    let mut inodes = Vec::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        for line in fs::read_to_string(table).unwrap_or_default().lines().skip(1) {
            let fields: Vec<_> = line.split_whitespace().collect();
            // 0A: it listens.
            if fields[1].ends_with(&port) && fields[3] == "0A" {
                inodes.push(format!("socket:[{}]", fields[9]));
            }
        }
    }
    for entry in fs::read_dir("/proc")? {
        let Ok(pid) = entry?.file_name().to_string_lossy().parse() else { continue };
        let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { continue };
        let mut links = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
        if links.any(|link| inodes.iter().any(|inode| link.as_os_str() == inode.as_str())) {
            return Ok(pid);
        }
    }
    bail!("no process listens at {address}")
}

/// Asks for the brokers, and for the first partition of a topic.
pub(crate) fn metadata(address: SocketAddr, topic: Option<&str>) -> Result<Metadata> {
    let mut body = BytesMut::new();
    body.put_i32(i32::from(topic.is_some()));
    if let Some(topic) = topic {
        put_string(&mut body, topic);
    }
    let mut answer = call(address, METADATA, &body)?;
    let mut found = Metadata::default();
    for _ in 0..answer.get_i32() {
        let id = answer.get_i32();
        let host = skip_string(&mut answer);
        let port = answer.get_i32();
        skip_string(&mut answer);
        let host = if host == "localhost" { "127.0.0.1" } else { &*host };
        let address = format!("{host}:{port}").parse();
        found.brokers.insert(id, address.with_context(|| format!("{host} is no address"))?);
    }
    let _controller = answer.get_i32();
    if answer.get_i32() == 1 {
        let _error = answer.get_i16();
        skip_string(&mut answer);
        let _is_internal = answer.get_i8();
        ensure!(answer.get_i32() > 0, "the topic has no partition yet");
        let (_error, _index) = (answer.get_i16(), answer.get_i32());
        found.leader = answer.get_i32();
        let replicas = usize::try_from(answer.get_i32())?;
        answer.advance(4 * replicas);
        found.in_sync = usize::try_from(answer.get_i32())?;
    }
    Ok(found)
}

/// A request of its own connection, and the answer behind its correlation id.
pub(crate) fn call(address: SocketAddr, api: (i16, i16), body: &[u8]) -> io::Result<Bytes> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WAIT_MAX))?;
    io::Write::write_all(&mut stream, &request(api, 1, body, 0))?;
    let mut answer = Vec::new();
    read_frame(&mut stream, &mut answer)?;
    Ok(Bytes::from(answer).slice(4..))
}

/// Reads over a string that may be null.
pub(crate) fn skip_string(from: &mut Bytes) -> String {
    let length = usize::try_from(from.get_i16()).unwrap_or(0);
    String::from_utf8_lossy(&from.split_to(length)).into_owned()
}
