//! Runs the command-line tool as a script would: arguments and input bytes in, exit code and output
//! bytes out.

use std::{
    fmt::Write as _,
    io::Write as _,
    process::{Command, Output, Stdio},
    thread,
};

use crate::{
    isolation::isolated,
    process::{Broker, program},
};

/// A command that runs for longer than this is considered hung. coreutils' `timeout` then ends it
/// with exit code 124.
const TIMEOUT_SECONDS: &str = "180";

/// Runs `tidemark` against a fixed list of brokers.
#[derive(Clone, Debug)]
pub struct Cli {
    brokers: String,
    variables: Vec<(String, String)>,
}

/// The result of a command.
#[derive(Debug)]
pub struct CommandResult {
    command: String,
    output: Output,
}

impl Cli {
    pub fn new(broker: &Broker) -> Self {
        Self::at(broker.address())
    }

    /// Uses these addresses, whether or not a broker listens there.
    pub fn at(brokers: impl Into<String>) -> Self {
        Self { brokers: brokers.into(), variables: Vec::new() }
    }

    /// Adds a variable to the environment.
    #[must_use]
    pub fn variable(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Builds the command. Its environment has the brokers and the added variables, but none of the
    /// caller's Tidemark settings.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = isolated("timeout");
        command.arg(TIMEOUT_SECONDS).arg(program("tidemark")).args(arguments);
        command.env("TIDEMARK_BROKERS", &self.brokers);
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command with an empty standard input that is not a terminal.
    pub fn run(&self, arguments: &[&str]) -> CommandResult {
        self.pipe(arguments, b"")
    }

    /// Runs a command that must succeed, with an empty standard input.
    #[track_caller]
    pub fn done(&self, arguments: &[&str]) -> CommandResult {
        let ran = self.run(arguments);
        ran.exits(0);
        ran
    }

    /// Runs a command with `input` on its standard input.
    pub fn pipe(&self, arguments: &[&str], input: &[u8]) -> CommandResult {
        let mut child = self
            .command(arguments)
            .stdin(Stdio::piped())
            .spawn()
            .expect("`timeout` of coreutils starts");
        let mut stdin = child.stdin.take().expect("piped");
        let output = thread::scope(|scope| {
            // The write may fail, because a command that exits without reading closes the pipe.
            scope.spawn(move || drop(stdin.write_all(input)));
            child.wait_with_output().expect("its output can be read")
        });
        CommandResult { command: format!("tidemark {}", arguments.join(" ")), output }
    }
}

impl CommandResult {
    /// Fails unless the command ended with this exit code.
    #[track_caller]
    pub fn exits(&self, code: i32) -> &Self {
        self.exits_among(&[code])
    }

    /// Fails unless the command ended with one of these exit codes.
    #[track_caller]
    pub fn exits_among(&self, codes: &[i32]) -> &Self {
        let is_among = self.output.status.code().is_some_and(|code| codes.contains(&code));
        assert!(is_among, "the exit code is not among {codes:?}.\n{}", self.describe());
        self
    }

    pub fn is_done(&self) -> bool {
        self.output.status.success()
    }

    /// Fails unless standard error contains each of `words`.
    #[track_caller]
    pub fn says(&self, words: &[&str]) -> &Self {
        let stderr = String::from_utf8_lossy(&self.output.stderr);
        for word in words {
            assert!(stderr.contains(word), "no `{word}` in standard error.\n{}", self.describe());
        }
        self
    }

    /// Fails unless standard error is empty.
    #[track_caller]
    pub fn says_nothing(&self) -> &Self {
        assert!(self.output.stderr.is_empty(), "{}", self.describe());
        self
    }

    /// Standard output, byte for byte.
    pub fn bytes(&self) -> &[u8] {
        &self.output.stdout
    }

    /// Standard output as text.
    #[track_caller]
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.output.stdout).expect("text")
    }

    /// Standard output as JSON.
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.output.stdout)
            .unwrap_or_else(|error| panic!("{error}\n{}", self.describe()))
    }

    pub fn describe(&self) -> String {
        let Output { status, stdout, stderr } = &self.output;
        let mut text = format!("$ {}\n[{status}]\n", self.command);
        for (name, bytes) in [("stdout", stdout), ("stderr", stderr)] {
            let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(4_000)]);
            writeln!(text, "{name}, {} bytes:\n{shown}", bytes.len())
                .expect("writing to a string cannot fail");
        }
        text
    }
}
