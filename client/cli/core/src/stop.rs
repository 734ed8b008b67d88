//! Termination signals: Ctrl-C, SIGTERM (`kill`, `docker stop`) and SIGHUP (a closed terminal).
//! Commands handle them all the same way, so a group member leaves its group immediately however it
//! is stopped.

use std::{future::pending, process::Command, time::Duration};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
    time::timeout,
};

use crate::exit::{CliError, Exit};

/// How long a command may take to react to a signal. It may be blocked on a full pipe or an unresponsive cluster.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// A further signal within this time is an echo: `timeout` sends one to the process and one to its group.
const ECHO: Duration = Duration::from_millis(500);

/// Watches for the signals from its creation on. If the command does not attend to one, the next one ends the process, or
/// [`GRACE_PERIOD`] does. That holds after this is dropped, too: the signals never get their usual effect back.
#[derive(Debug)]
pub struct Stop(mpsc::Receiver<Exit>);

impl Stop {
    #[expect(clippy::disallowed_methods, reason = "it ends with the process")]
    pub fn new() -> Result<Self, CliError> {
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(pass_on(Signals::new()?, sender));
        Ok(Self(receiver))
    }

    /// Waits for the next signal, and returns the exit code of a command that it interrupts.
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Exit {
        self.0.recv().await.expect("the task that sends never ends")
    }
}

async fn pass_on(mut signals: Signals, command: mpsc::Sender<Exit>) {
    loop {
        let exit = signals.next().await;
        let taken = async {
            // There is room again when the command has taken it.
            if command.send(exit).await.is_err() || command.reserve().await.is_err() {
                pending::<()>().await;
            }
        };
        let given_up = async {
            // An echo is left out.
            let _ended = timeout(ECHO, signals.next()).await;
            let _ended = timeout(GRACE_PERIOD, signals.next()).await;
        };
        tokio::select! {
            biased;
            () = taken => {}
            () = given_up => std::process::exit(exit as i32),
        }
    }
}

struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if the process ignores SIGHUP, as `nohup` has it.
    hangup: Option<Signal>,
}

impl Signals {
    fn new() -> Result<Self, CliError> {
        let watch = |kind| {
            signal(kind).map_err(|error| {
                CliError::error(format!("cannot install signal handlers: {error}"))
            })
        };
        Ok(Self {
            interrupt: watch(SignalKind::interrupt())?,
            terminate: watch(SignalKind::terminate())?,
            hangup: if ignores_hangup() { None } else { Some(watch(SignalKind::hangup())?) },
        })
    }

    async fn next(&mut self) -> Exit {
        let hung_up = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => Exit::Interrupted,
            _ = self.terminate.recv() => Exit::Terminated,
            _ = hung_up => Exit::HungUp,
        }
    }
}

/// Whether SIGHUP was ignored when the process started.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    // The first bit stands for signal 1.
    mask.map_or_else(|| survives_hangup(Command::new("/bin/sh")), |mask| mask & 1 != 0)
}

/// Finds that out without `/proc` and without unsafe code: a child inherits an ignored signal. If the
/// shell cannot run, the answer is yes, so that the signal keeps its usual effect.
fn survives_hangup(mut shell: Command) -> bool {
    let ended = shell.args(["-c", "kill -s HUP $$"]).output();
    ended.ok().is_none_or(|ended| ended.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_shows_whether_sighup_is_ignored() {
        let shell = |disposition: &str| {
            let mut command = Command::new("env");
            command.args([disposition, "/bin/sh"]);
            command
        };
        assert!(survives_hangup(shell("--ignore-signal=HUP")));
        assert!(!survives_hangup(shell("--default-signal=HUP")));
    }
}
