//! Ensures that no process and no file outlives the program that has started the cluster.
//!
//! The supervisor deletes the cluster when that program exits, however it does. If the supervisor is
//! killed, the standard input of each node closes, and the nodes delete the directory instead.
//! The kernel then resumes those that are paused: see [`follow_supervisor`].

use std::{
    fs,
    future::pending,
    io::{self, BufRead as _, Read as _, Write as _},
    path::Path,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result};
use rustix::{fs::FileType, process::getppid};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, oneshot},
    time::sleep,
};

use crate::node::WATCHING;

/// How the name of a cluster's directory begins.
pub(super) const DIR_PREFIX: &str = "tidemark-dev-";
/// No portable event reports the exit of the parent process.
const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A command has one topic name at most.
const LINE_BYTES_MAX: u64 = 1024;
const COMMANDS_QUEUED_MAX: usize = 64;
/// Running nodes may create a file while the directory is being deleted.
const DELETE_ATTEMPTS: usize = 100;

/// Returns the lines of standard input, and a future that completes when the cluster must end.
pub(super) fn watch() -> Result<(mpsc::Receiver<String>, impl Future<Output = ()>)> {
    let handle = |kind| signal(kind).context("cannot install a signal handler");
    let mut terminate = handle(SignalKind::terminate())?;
    let mut interrupt = handle(SignalKind::interrupt())?;
    let mut hangup = handle(SignalKind::hangup())?;
    let (lines_in, lines) = mpsc::channel(COMMANDS_QUEUED_MAX);
    let closed = read_input(lines_in).context("cannot watch standard input")?;
    let parent = getppid();
    let orphaned = async move {
        while getppid() == parent {
            sleep(PARENT_CHECK_INTERVAL).await;
        }
    };
    let ended = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = hangup.recv() => {}
            () = closed => {}
            () = orphaned => {}
        }
    };
    Ok((lines, ended))
}

/// Reads standard input if a program is at its other end, and returns a future of its end. The end
/// of `/dev/null` means nothing, and reading a terminal would suspend a background job.
fn read_input(lines: mpsc::Sender<String>) -> io::Result<impl Future<Output = ()>> {
    let kind = rustix::fs::fstat(io::stdin()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    let is_program = matches!(kind, Ok(FileType::Fifo | FileType::Socket));
    let (open, closed) = oneshot::channel::<()>();
    if is_program {
        thread::Builder::new().name("stdin".to_owned()).spawn(move || {
            let _open = open;
            while let Some(line) = next_line()
                && lines.blocking_send(line).is_ok()
            {}
        })?;
    }
    Ok(async move {
        if is_program {
            closed.await.ok();
        } else {
            pending::<()>().await;
        }
    })
}

/// The next line, without what exceeds [`LINE_BYTES_MAX`]. An unreadable input has ended, too.
fn next_line() -> Option<String> {
    let (mut input, mut line) = (io::stdin().lock(), Vec::new());
    input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).ok()?;
    if *line.last()? != b'\n' {
        input.skip_until(b'\n').ok()?;
    }
    Some(String::from_utf8_lossy(&line).into_owned())
}

/// Makes a paused node continue when its supervisor dies, so that it can see its standard input
/// close. Call it on the node's main thread, in a runtime.
///
/// The node is alone in its process group, which that death usually orphans. POSIX then has the
/// kernel send SIGHUP and SIGCONT. The group is not orphaned if the new parent is in the same
/// session, as the first process of a container may be. Linux can send SIGCONT in either case.
pub fn follow_supervisor() -> Result<()> {
    // The handler stays installed. By default, the signal would end the node before it has cleaned up.
    drop(signal(SignalKind::hangup()).context("cannot install the SIGHUP handler")?);
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::CONT))
        .context("cannot ask for a signal at the supervisor's exit")?;
    let mut output = io::stdout();
    // If the supervisor is gone already, standard input has closed too.
    output.write_all(&[WATCHING]).and_then(|()| output.flush()).ok();
    Ok(())
}

/// The directory of the cluster, if `data_dir` is that of one of its nodes.
pub fn cluster_dir(data_dir: &Path) -> Option<&Path> {
    let dir = data_dir.parent()?;
    dir.file_name()?.to_str()?.starts_with(DIR_PREFIX).then_some(dir)
}

/// Deletes the directory of a cluster whose nodes may still be running.
pub fn delete(dir: &Path) -> Result<()> {
    let mut outcome = Ok(());
    for _ in 0..DELETE_ATTEMPTS {
        outcome = fs::remove_dir_all(dir);
        if outcome.is_ok() || fs::exists(dir).is_ok_and(|exists| !exists) {
            return Ok(());
        }
    }
    outcome.with_context(|| format!("cannot delete {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_of_a_temporary_cluster_has_a_directory_to_delete() {
        let dir = |data_dir| cluster_dir(Path::new(data_dir)).and_then(Path::to_str);
        assert_eq!(dir("/tmp/tidemark-dev-x/node-1"), Some("/tmp/tidemark-dev-x"));
        for other in ["/var/lib/tidemark/data", "/tmp/tidemark-dev-x", "data", "/"] {
            assert_eq!(dir(other), None, "{other}");
        }
    }
}
