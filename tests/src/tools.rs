//! Third-party programs that suites need: Debian packages, and Python scripts with `PyPI`
//! dependencies.
//!
//! Missing tools are installed under the build's target directory and nowhere else.

use std::{
    env,
    fs::File,
    path::{Path, PathBuf},
    process::{Command, Output},
    thread,
};

use anyhow::{Context, Result, ensure};

use crate::process::programs_dir;

/// A program of Debian's.
#[derive(Debug)]
pub struct Program {
    path: PathBuf,
    /// Where the libraries are that it needs, when they are not installed.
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

/// A program of that name: from the `PATH`, or else unpacked from the Debian packages that have it and the libraries that it
/// needs. They are downloaded but not installed, so that no service of their own starts.
pub fn debian_program(packages: &[&str], program: &str) -> Result<Program> {
    if let Some(path) = on_path(program) {
        return Ok(Program { path, libraries: None });
    }
    let unpacked = bring("apt", &packages.join("+"), |into| unpack(packages, into));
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
    let test = thread::current().name().unwrap_or("NAME").to_owned();
    format!("this test needs {tool}; to skip it, run `cargo test --workspace -- --skip {test}`")
}

/// A script of `tests/python`, with these packages of `PyPI`, each as `name==version`, and what they depend on.
pub fn python(script: &str, packages: &[&str]) -> Result<Command> {
    on_path("python3").with_context(|| needs("Python 3.11 or later"))?;
    let mut command = Command::new("python3");
    // -B: no compiled files next to the source.
    command.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("python").join(script));
    if !packages.is_empty() {
        let installed = bring("pip", &packages.join("+"), |into| {
            let install = ["-m", "pip", "install", "--quiet", "--only-binary=:all:", "--target"];
            run(Command::new("python3").args(install).arg(into).args(packages))
        });
        command.env("PYTHONPATH", installed.with_context(|| needs("pip and access to PyPI"))?);
    }
    Ok(command)
}

/// A scenario of `tests/java`, compiled and with the jars that its `pom.xml` names.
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
    // For programs that run for seconds.
    command.args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx256m"]);
    command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
    command.arg("-cp").arg(format!("{}:{}", built.join("classes").display(), jars.trim()));
    command.args(["tidemark.Main", scenario]);
    Ok(command)
}

/// The class path of the jars that a `pom.xml` in a folder of `tests/java` names.
pub fn jars(project: &str) -> Result<String> {
    let pom = Path::new(env!("CARGO_MANIFEST_DIR")).join("java").join(project).join("pom.xml");
    let built = maven(&pom, vec![pom.clone()], &[])?;
    Ok(std::fs::read_to_string(built.join("classpath"))?.trim().to_owned())
}

/// The folder of JSON files with which Kafka describes its messages, out of its jar of clients.
pub fn kafka_messages() -> Result<PathBuf> {
    let jars = jars("kafka")?;
    let clients = jars.split(':').find(|jar| jar.contains("/kafka-clients-"));
    let clients = clients.context("kafka has its clients")?;
    let name = Path::new(clients).file_stem().unwrap_or_default().to_string_lossy();
    let unpacked = bring("jar", &format!("messages-{name}"), |into| {
        run(Command::new("jar").args(["xf", clients, "common/message"]).current_dir(into))
    })?;
    Ok(unpacked.join("common/message"))
}

/// What Maven makes of a project, with a file `classpath` that names its jars. Done once for each
/// state of the sources.
fn maven(pom: &Path, mut sources: Vec<PathBuf>, goals: &[&str]) -> Result<PathBuf> {
    sources.sort();
    let mut version = crc32fast::Hasher::new();
    for path in sources {
        version.update(&std::fs::read(path)?);
    }
    let repository = programs_dir().join("tools").join("maven");
    let built = bring("maven", &format!("java-{:08x}", version.finalize()), |into| {
        let define = |name: &str, path: &Path| format!("-D{name}={}", path.display());
        let mut maven = Command::new("mvn");
        maven.args(["--quiet", "--batch-mode"]).args(goals);
        run(maven.args(["dependency:build-classpath", "--file"]).arg(pom).args([
            define("maven.repo.local", &repository),
            define("output", into),
            define("mdep.outputFile", &into.join("classpath")),
        ]))
    });
    built.with_context(|| needs("Java 17, Maven and access to Maven Central"))
}

/// Whether a script or a scenario came to its end, where it says `ok`.
pub fn check_script(output: &Output) -> Result<()> {
    let (said, complained) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let is_ok = output.status.success() && said.lines().last() == Some("ok");
    ensure!(is_ok, "{}\n{said}{complained}", output.status);
    Ok(())
}

/// A folder that `fill` has filled, now or once before: whole, or not there. Each `installer` runs
/// for one test at a time, and holds up no test that needs another.
fn bring(installer: &str, name: &str, fill: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let parent = programs_dir().join("tools");
    let brought = parent.join(name);
    if brought.is_dir() {
        return Ok(brought);
    }
    std::fs::create_dir_all(&parent)?;
    let turn = File::create(parent.join(format!("{installer}.lock")))?;
    turn.lock()?;
    if !brought.is_dir() {
        let filled = tempfile::tempdir_in(&parent)?;
        fill(filled.path())?;
        std::fs::rename(filled.path(), &brought)?;
    }
    Ok(brought)
}

fn unpack(packages: &[&str], into: &Path) -> Result<()> {
    let downloads = tempfile::tempdir()?;
    let download =
        || run(Command::new("apt-get").arg("download").args(packages).current_dir(&downloads));
    // Without package lists, as on a new machine, they are fetched first.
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
