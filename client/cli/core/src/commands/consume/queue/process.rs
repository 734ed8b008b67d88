//! A command with all the processes that it starts.
//!
//! They get a process group of their own, so Ctrl-C does not reach them and one signal kills them all. A
//! second shell in the group kills it if the worker dies, which it learns from the end of its input.

use std::{
    io,
    process::{ExitStatus, Stdio},
};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, ChildStdin, Command};

/// It survives the signals that a script may send to its own group.
const GUARD: &str = "trap '' HUP INT QUIT TERM; read -r _; kill -s KILL 0";

/// Dropping it kills the group.
pub(super) struct ProcessGroup {
    /// Leads the group. Until it is reaped, no other group can get its id.
    guard: Child,
    command: Child,
}

impl ProcessGroup {
    /// Returns the group and the command's standard input.
    pub(super) fn spawn(command: &mut Command) -> io::Result<(Self, ChildStdin)> {
        let guard = Command::new("sh")
            .args(["-c", GUARD])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        let id = guard.id().expect("it was not reaped").cast_signed();
        let mut command = command.stdin(Stdio::piped()).process_group(id).spawn()?;
        let stdin = command.stdin.take().expect("it is piped");
        Ok((Self { guard, command }, stdin))
    }

    /// Waits for the command. Dropping the future loses nothing.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.command.wait().await
    }

    /// Lets the processes go on that the command has left behind.
    pub(super) async fn detach(mut self) {
        // It fails only if the guard has ended already.
        let _ended = self.guard.kill().await;
    }

    /// Kills all processes, and waits for the command.
    pub(super) async fn kill(mut self) {
        self.send_kill();
        let _ended = (self.command.wait().await, self.guard.wait().await);
    }

    fn send_kill(&self) {
        if let Some(id) = self.guard.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            // It fails only if no process is left that this user may kill.
            let _ended = kill_process_group(id, Signal::KILL);
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.send_kill();
    }
}
