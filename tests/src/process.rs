//! Real broker processes, each with free ports and its own data directory, which tests can kill,
//! stop and restart.

use std::{
    env,
    ffi::OsString,
    fs,
    io::{self, BufRead, BufReader, Read},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output, Stdio},
    sync::{
        Arc, Mutex, Once,
        atomic::{AtomicU32, Ordering},
        mpsc::{self, Receiver},
    },
    thread,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use crate::{image, isolation::isolated, port::Port, signals};

/// How long a broker may take to become ready, or to exit after a signal, before a test fails.
const TIMEOUT: Duration = Duration::from_mins(1);

const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The directory with the executables of the current build.
pub fn programs_dir() -> PathBuf {
    let test = env::current_exe().expect("this is a program");
    let dir = test.parent().expect("in a folder");
    // Cargo puts a test executable in `build/PACKAGE/HASH/out`, below the programs.
    let build = dir.ancestors().nth(3).filter(|it| dir.ends_with("out") && it.ends_with("build"));
    build.and_then(Path::parent).unwrap_or(dir).to_owned()
}

/// Creates a directory in the build directory for the logs and other evidence of a failure.
pub fn failure_dir() -> Result<PathBuf> {
    static FAILURES: AtomicU32 = AtomicU32::new(0);
    let number = FAILURES.fetch_add(1, Ordering::Relaxed);
    let name = format!("{}-{number}", std::process::id());
    let dir = programs_dir().join("failures").join(name);
    fs::create_dir_all(&dir)?;
    Ok(dir)
}

/// The path of `tidemarkd` or `tidemark`: in the directory `TIDEMARK_TEST_BINARIES`, or else built from
/// the current source.
///
/// `cargo test --workspace` has already built both. This function runs Cargo only if one is missing
/// or older than a source file, which can happen when this package is tested alone.
pub fn program(name: &str) -> PathBuf {
    static BUILT: Once = Once::new();
    if let Some(dir) = env::var_os("TIDEMARK_TEST_BINARIES") {
        return Path::new(&dir).join(name);
    }
    let dir = programs_dir();
    BUILT.call_once(|| {
        if ["tidemarkd", "tidemark"].iter().all(|name| is_current(&dir.join(name))) {
            return;
        }
        let mut build = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        // The two programs have no examples. Asking for them activates the dev-dependencies, so that
        // Cargo reuses the libraries that it has compiled for this test.
        let variant = if dir.ends_with("release") { "--release" } else { "--examples" };
        build.args(["build", "--bins", variant]);
        // Cargo sets these variables for the running test. The build script of `ring` watches them,
        // so passing them on would recompile `ring` and its dependents, both now and in the next
        // build.
        for (name, _) in env::vars_os() {
            let is_of = |prefix: &str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
            if is_of("CARGO_PKG_") || is_of("CARGO_MANIFEST_") {
                build.env_remove(name);
            }
        }
        let status = build.arg("--quiet").current_dir(WORKSPACE).status();
        assert!(status.expect("cargo runs").success(), "the programs do not build");
    });
    dir.join(name)
}

/// Whether a program is newer than all source files of the product.
fn is_current(program: &Path) -> bool {
    let built_at = fs::metadata(program).and_then(|program| program.modified());
    built_at.is_ok_and(|built_at| is_unchanged(Path::new(WORKSPACE), built_at).unwrap_or(false))
}

/// Whether no source file below `dir` was modified after `since`. Tests and benchmarks are skipped,
/// because they are not part of the programs.
fn is_unchanged(dir: &Path, since: SystemTime) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let (entry, metadata) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?;
        let name = entry.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let is_unchanged = if metadata.is_dir() {
            matches!(name, "target" | "tests" | "benches" | "fuzz" | "docs")
                || name.starts_with('.')
                || is_unchanged(&entry, since)?
        } else {
            !(entry.extension().is_some_and(|extension| extension == "rs")
                || name == "Cargo.toml"
                || name == "Cargo.lock")
                || name == "tests.rs"
                || metadata.modified()? <= since
        };
        if !is_unchanged {
            return Ok(false);
        }
    }
    Ok(true)
}

/// How to start a broker.
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    pub data_dir: PathBuf,
    pub listen: SocketAddr,
    pub http_listen: SocketAddr,
    /// Reservations that keep other sockets off the broker's ports.
    pub ports: Vec<Port>,
    /// Further flags, as `("log-level", "debug")`.
    pub flags: Vec<(String, String)>,
    /// A private file system to mount on the data directory.
    pub mount: Option<Mount>,
    /// The file of the network namespace to run in, or `None` for the test's own namespace.
    pub namespace: Option<PathBuf>,
    /// The `tidemarkd` of another build, or `None` for the current build.
    pub program: Option<PathBuf>,
}

/// A file system that only one broker sees, for as long as it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mount {
    /// An empty tmpfs with these options (`size=64m`, `ro`), which disappears when the process
    /// exits. It needs root or unprivileged user namespaces.
    Memory(String),
    /// A disk image; see [`crate::image`].
    Image(PathBuf),
    /// Another type of file system that needs neither a device nor root, with its mount options.
    Other { kind: &'static str, options: String },
}

impl Mount {
    /// The arguments to put before a command so that it runs with this file system mounted on
    /// `dir`.
    pub fn wrap(&self, dir: &Path) -> Vec<OsString> {
        // A private mount namespace hides the mount from other processes. A user namespace (`-r`)
        // avoids the need for root, but cannot mount an image.
        let (namespaces, kind, options, source) = match self {
            Self::Memory(options) => ("-rm", "tmpfs", options.as_str(), Path::new("tidemark")),
            Self::Other { kind, options } => {
                ("-rm", *kind, options.as_str(), Path::new("tidemark"))
            }
            Self::Image(image) => ("-m", "ext4", image::MOUNT_OPTIONS, image.as_path()),
        };
        let script = "mount -t \"$1\" -o \"$2\" \"$3\" \"$4\" || exit 1
            rmdir \"$4/lost+found\" 2>/dev/null
            shift 4
            exec \"$@\"";
        let words = ["unshare", namespaces, "sh", "-c", script, "sh", kind, options];
        let mut words: Vec<OsString> = words.map(OsString::from).into();
        words.extend([source.into(), dir.into()]);
        words
    }
}

/// A broker's standard output and standard error. Successive processes of one node may share a log.
pub type Log = Arc<Mutex<String>>;

impl BrokerConfig {
    /// Reserves free ports, which stay the same when the broker restarts with this configuration.
    pub fn new(data_dir: &Path) -> Result<Self> {
        let ports = vec![Port::reserve()?, Port::reserve()?];
        Ok(Self {
            data_dir: data_dir.to_owned(),
            listen: ports[0].address,
            http_listen: ports[1].address,
            ports,
            flags: Vec::new(),
            mount: None,
            namespace: None,
            program: None,
        })
    }

    /// Adds a flag.
    #[must_use]
    pub fn flag(mut self, name: &str, value: &str) -> Self {
        self.flags.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Puts the data directory on a tmpfs with these mount options, which disappears when the
    /// broker exits.
    #[must_use]
    pub fn mount(mut self, options: &str) -> Self {
        self.mount = Some(Mount::Memory(options.to_owned()));
        self
    }

    fn command(&self) -> Command {
        let mut words: Vec<OsString> = Vec::new();
        if let Some(namespace) = &self.namespace {
            let mut net = OsString::from("--net=");
            net.push(namespace);
            words.extend(["nsenter".into(), net, "--".into()]);
        }
        if let Some(mount) = &self.mount {
            words.extend(mount.wrap(&self.data_dir));
        }
        words.push(self.program.clone().unwrap_or_else(|| program("tidemarkd")).into());
        let mut command = isolated(&words[0]);
        command.args(&words[1..]);
        command.arg("--data-dir").arg(&self.data_dir);
        command.args(["--listen", &self.listen.to_string()]);
        command.args(["--http-listen", &self.http_listen.to_string()]);
        for (name, value) in &self.flags {
            command.arg(format!("--{name}={value}"));
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Starts a broker and waits until it reports that it is ready.
    pub fn start(&self) -> Result<Broker> {
        let mut broker = self.spawn(Log::default())?;
        broker.await_ready(TIMEOUT)?;
        Ok(broker)
    }

    /// Starts a broker without waiting for it, because the nodes of a cluster need each other to
    /// become ready.
    pub fn spawn(&self, log: Log) -> Result<Broker> {
        let started = Instant::now();
        let mut child = self.command().spawn().context("start tidemarkd")?;
        let ready = collect(child.stdout.take().context("piped")?, &log, Some("is ready"));
        let said = collect(child.stderr.take().context("piped")?, &log, None);
        let (config, ready_after) = (self.clone(), Duration::ZERO);
        let (ready, shows_log) = (Some(ready), true);
        Ok(Broker { config, child, log, shows_log, started, ready_after, ready, said })
    }

    /// Runs a broker that is expected to refuse to start, and returns its output.
    pub fn start_refused(&self) -> Result<Output> {
        self.run(&[])
    }

    /// Runs `tidemarkd` with these settings and further arguments until it exits.
    pub fn run(&self, arguments: &[&str]) -> Result<Output> {
        let mut child = self.command().args(arguments).spawn().context("start tidemarkd")?;
        wait(&mut child)?;
        Ok(child.wait_with_output()?)
    }
}

/// Copies a stream's lines into the log. The returned channel gets a message when a line contains
/// `signal`, and closes when the stream ends.
fn collect(
    stream: impl Read + Send + 'static,
    log: &Log,
    signal: Option<&'static str>,
) -> Receiver<()> {
    let (sender, receiver) = mpsc::channel();
    let log = Arc::clone(log);
    thread::spawn(move || {
        for line in BufReader::new(stream).lines().map_while(Result::ok) {
            if signal.is_some_and(|signal| line.contains(signal)) {
                // The receiver is dropped after the first message, so later sends fail.
                let _first = sender.send(());
            }
            let mut log = log.lock().expect("no holder panics");
            log.push_str(&line);
            log.push('\n');
        }
    });
    receiver
}

/// A running broker; killed when dropped.
#[derive(Debug)]
pub struct Broker {
    config: BrokerConfig,
    child: Child,
    log: Log,
    /// Whether the log is printed when a test panics.
    shows_log: bool,
    started: Instant,
    ready_after: Duration,
    /// Signals that the broker is ready. It is `None` once the signal has been received.
    ready: Option<Receiver<()>>,
    /// Closes when all of the broker's standard error is in the log.
    said: Receiver<()>,
}

impl Broker {
    /// Waits until the broker reports that it is ready, and kills it on a timeout.
    pub fn await_ready(&mut self, timeout: Duration) -> Result<()> {
        let Some(ready) = &self.ready else { return Ok(()) };
        if ready.recv_timeout(timeout).is_err() {
            self.child.kill()?;
            let ended = self.child.wait()?;
            let _closed = self.said.recv();
            bail!("the broker is not ready ({ended:?}):\n{}", self.log());
        }
        self.ready_after = self.started.elapsed();
        self.ready = None;
        Ok(())
    }

    /// Stops the broker from printing its log when a test panics, for callers that print it
    /// themselves.
    pub fn keep_quiet(&mut self) {
        self.shows_log = false;
    }

    /// The exit status, if the process has exited.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    pub fn address(&self) -> String {
        self.config.listen.to_string()
    }

    pub fn http_address(&self) -> SocketAddr {
        self.config.http_listen
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The time from the start of the process until it reported that it was ready.
    pub fn ready_after(&self) -> Duration {
        self.ready_after
    }

    /// A path to the data directory that also works from outside the broker's mount namespace.
    pub fn data_dir(&self) -> PathBuf {
        let inside = self.config.data_dir.strip_prefix("/").unwrap_or(&self.config.data_dir);
        Path::new("/proc").join(self.pid().to_string()).join("root").join(inside)
    }

    /// The broker's standard output and standard error so far.
    pub fn log(&self) -> String {
        self.log.lock().expect("no holder panics").clone()
    }

    /// Sends SIGKILL, and returns the configuration with which to restart the broker.
    pub fn kill(mut self) -> Result<BrokerConfig> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(self.config.clone())
    }

    /// Sends SIGTERM, and returns the exit status.
    pub fn terminate(mut self) -> Result<ExitStatus> {
        self.signal("TERM")?;
        wait(&mut self.child)
    }

    /// Sends SIGTERM. Fails with the broker's log unless it exits successfully.
    pub fn stop(mut self) -> Result<()> {
        self.signal("TERM")?;
        let status = wait(&mut self.child)?;
        ensure!(status.success(), "the broker ended with {status}:\n{}", self.log());
        Ok(())
    }

    /// Sends SIGSTOP, and returns when all of the broker's threads have stopped.
    pub fn pause(&self) -> Result<()> {
        self.signal("STOP")?;
        let pid = Pid::from_child(&self.child);
        // `NOWAIT` does not reap the process, so the caller can still wait for its exit.
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(pid), options)?;
        ensure!(
            status.is_some_and(|status| status.stopped()),
            "the broker exited instead of pausing"
        );
        Ok(())
    }

    /// Sends SIGCONT.
    pub fn resume(&self) -> Result<()> {
        self.signal("CONT")
    }

    /// Sends a signal by name.
    pub fn signal(&self, name: &str) -> Result<()> {
        signals::send(name, self.pid())
    }

    /// Scrapes the value of a series, which is given as it is printed.
    pub fn metric(&self, series: &str) -> Result<Option<f64>> {
        Ok(crate::http::metric(&crate::http::get(self.http_address(), "/metrics")?.body, series))
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // Errors are ignored, because the process may have exited already.
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
        if self.shows_log && thread::panicking() {
            eprintln!("broker log:\n{}", self.log());
        }
    }
}

/// Waits for a process to exit. The standard library's wait has no timeout, so a separate thread
/// kills the process if it takes too long.
fn wait(child: &mut Child) -> Result<ExitStatus> {
    let (done, ended) = mpsc::channel::<()>();
    let pid = child.id();
    let guard = thread::spawn(move || {
        let timed_out = ended
            .recv_timeout(TIMEOUT)
            .is_err_and(|error| error == mpsc::RecvTimeoutError::Timeout);
        if timed_out {
            let _killed = signals::send("KILL", pid);
        }
        timed_out
    });
    let status = child.wait()?;
    drop(done);
    ensure!(!guard.join().expect("the guard does not panic"), "still running after {TIMEOUT:?}");
    Ok(status)
}
