//! Third-party programs that suites need: Debian packages, and Python scripts with `PyPI`
//! dependencies.
//!
//! Missing tools are installed under the build's target directory and nowhere else.

use std::{
    env,
    fs::File,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use anyhow::{Context, Result, ensure};

use crate::process::programs_dir;

/// Old clients that have no wheel for Python 3.14.
const NEED_DEBIAN_PYTHON: &[&str] = &["confluent-kafka==2.6.0", "confluent-kafka==2.6.1"];

/// A program from a Debian package.
#[derive(Debug)]
pub struct Program {
    path: PathBuf,
    /// The directory of the program's shared libraries, if they were unpacked rather than
    /// installed.
    libraries: Option<PathBuf>,
}

impl Program {
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        if let Some(libraries) = &self.libraries {
            command.env("LD_LIBRARY_PATH", libraries);
        }
        command
    }
}

/// Finds a program on the `PATH`, or else unpacks it from these Debian packages, which must include
/// its libraries. The packages are not installed, so they start no services.
pub fn debian_program(packages: &[&str], program: &str) -> Result<Program> {
    if let Some(path) = on_path(program) {
        return Ok(Program { path, libraries: None });
    }
    let unpacked = cached_dir("apt", &packages.join("+"), |into| unpack(packages, into));
    let unpacked = unpacked
        .with_context(|| needs(&format!("{program} (`apt-get install {}`)", packages.join(" "))))?;
    let triplet = format!("usr/lib/{}-linux-gnu", env::consts::ARCH);
    let libraries = Some(unpacked.join(triplet)).filter(|dir| dir.is_dir());
    Ok(Program { path: unpacked.join("usr/bin").join(program), libraries })
}

/// Fails unless the browser that the scripts drive is installed.
pub fn require_chromium() -> Result<()> {
    let found = ["chromium", "chromium-browser", "google-chrome"].into_iter().find_map(on_path);
    found.map(drop).with_context(|| needs("Chromium (`apt-get install chromium`)"))
}

fn on_path(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH")?;
    env::split_paths(&path).map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// The message of a test that lacks a tool.
fn needs(tool: &str) -> String {
    format!("this test needs {tool}, which `.ci/interop` installs or checks")
}

/// Builds the command for a script in `tests/python`. First installs these `PyPI` packages, each
/// given as `name==version`, and their dependencies.
pub fn python(script: &str, packages: &[&str]) -> Result<Command> {
    let is_old = packages.iter().any(|package| NEED_DEBIAN_PYTHON.contains(package));
    let python = interpreter(if is_old { "/usr/bin/python3" } else { "python3" })?;
    let mut command = Command::new(&python);
    // It would turn the script's assertions off.
    command.env_remove("PYTHONOPTIMIZE");
    // `-B` keeps Python from writing bytecode files next to the source.
    command.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("python").join(script));
    if !packages.is_empty() {
        let installed = cached_dir("pip", &packages.join("+"), |into| {
            let install = ["-m", "pip", "install", "--quiet", "--only-binary=:all:", "--target"];
            run(Command::new(&python).args(install).arg(into).args(packages))
        });
        command.env("PYTHONPATH", installed.with_context(|| needs("pip and access to PyPI"))?);
    }
    Ok(command)
}

/// The program behind `name`. A version manager chooses it by the working directory, which a test may change.
fn interpreter(name: &str) -> Result<String> {
    let output = Command::new(name).args(["-c", "import sys; print(sys.executable)"]).output();
    let output = output.with_context(|| needs(name))?;
    ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}

/// Compiles `tests/java` and builds the command for one of its scenarios.
pub fn java(scenario: &str) -> Result<Command> {
    let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("java");
    let pom = project.join("pom.xml");
    let mut sources = vec![pom.clone()];
    for entry in std::fs::read_dir(project.join("src/main/java/tidemark"))? {
        sources.push(entry?.path());
    }
    let built = maven(&pom, sources, &["compile"])?;
    let jars = std::fs::read_to_string(built.join("classpath"))?;
    let mut command = Command::new("java");
    // These options shorten the startup of programs that run for only a few seconds.
    command.args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx256m"]);
    command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
    command.arg("-cp").arg(format!("{}:{}", built.join("classes").display(), jars.trim()));
    command.args(["tidemark.Main", scenario]);
    Ok(command)
}

/// The class path with the dependencies of a Maven project in a subdirectory of `tests/java`.
pub fn jars(project: &str) -> Result<String> {
    let pom = Path::new(env!("CARGO_MANIFEST_DIR")).join("java").join(project).join("pom.xml");
    let built = maven(&pom, vec![pom.clone()], &[])?;
    Ok(std::fs::read_to_string(built.join("classpath"))?.trim().to_owned())
}

/// Extracts the JSON message schemas from Kafka's client jar, and returns their directory.
pub fn kafka_messages() -> Result<PathBuf> {
    let jars = jars("kafka")?;
    let clients = jars.split(':').find(|jar| jar.contains("/kafka-clients-"));
    let clients = clients.context("the class path has no kafka-clients jar")?;
    let name = Path::new(clients).file_stem().unwrap_or_default().to_string_lossy();
    let unpacked = cached_dir("jar", &format!("messages-{name}"), |into| {
        run(Command::new("jar").args(["xf", clients, "common/message"]).current_dir(into))
    })?;
    Ok(unpacked.join("common/message"))
}

/// Builds a Maven project and returns its output directory, in which the file `classpath` lists the
/// dependencies. The output is cached by a checksum of the sources.
fn maven(pom: &Path, mut sources: Vec<PathBuf>, goals: &[&str]) -> Result<PathBuf> {
    sources.sort();
    let mut version = crc32fast::Hasher::new();
    for path in sources {
        version.update(&std::fs::read(path)?);
    }
    let repository = programs_dir().join("tools").join("maven");
    let built = cached_dir("maven", &format!("java-{:08x}", version.finalize()), |into| {
        let define = |name: &str, path: &Path| format!("-D{name}={}", path.display());
        let mut maven = Command::new("mvn");
        maven.args(["--quiet", "--batch-mode"]).args(goals);
        run(maven.args(["dependency:build-classpath", "--file"]).arg(pom).args([
            define("maven.repo.local", &repository),
            define("output", into),
            define("mdep.outputFile", &into.join("classpath")),
        ]))
    });
    built.with_context(|| needs("Java 25, Maven and access to Maven Central"))
}

/// Checks that a script or scenario exited successfully and printed `ok` as its last line.
pub fn check_script(output: &Output) -> Result<()> {
    let (said, complained) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let is_ok = output.status.success() && said.lines().last() == Some("ok");
    ensure!(is_ok, "{}\n{said}{complained}", output.status);
    Ok(())
}

/// Returns a cached directory, which `fill` populates on first use. The directory appears
/// atomically. A lock per `installer` makes tests take turns with it, without blocking tests that
/// need another installer.
fn cached_dir(
    installer: &str,
    name: &str,
    fill: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let parent = programs_dir().join("tools");
    let cached = parent.join(name);
    if cached.is_dir() {
        return Ok(cached);
    }
    std::fs::create_dir_all(&parent)?;
    let turn = File::create(parent.join(format!("{installer}.lock")))?;
    turn.lock()?;
    if !cached.is_dir() {
        let filled = tempfile::tempdir_in(&parent)?;
        fill(filled.path())?;
        std::fs::rename(filled.path(), &cached)?;
    }
    Ok(cached)
}

fn unpack(packages: &[&str], into: &Path) -> Result<()> {
    let downloads = tempfile::tempdir()?;
    let download =
        || run(Command::new("apt-get").arg("download").args(packages).current_dir(&downloads));
    // The download fails on a machine without package lists, so fetch them and retry.
    if download().is_err() {
        run(Command::new("apt-get").args(["update", "-qq"]))?;
        download()?;
    }
    for archive in std::fs::read_dir(&downloads)? {
        run(Command::new("dpkg-deb").arg("-x").arg(archive?.path()).arg(into))?;
    }
    Ok(())
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
