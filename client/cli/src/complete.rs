//! Tab completion. The shell calls back into this program, which also completes topic and group
//! names.

use std::{env, ffi::OsStr, path::PathBuf, time::Duration};

use clap::{Command, CommandFactory as _, builder::StyledStr};
use clap_complete::{ArgValueCompleter, CompleteEnv, CompletionCandidate, Shell, env::Shells};
use tidemark_client::{Admin, AdminError};
use tidemark_protocol::is_internal_topic;

use crate::{
    args::Cli,
    exit::CliError,
    format::output::{Color, Format, Output},
    target::{self, Environment, FlagNames, Flags, IdentityFiles},
};

/// The shell's script sets it when it asks for completions.
const VARIABLE: &str = "TIDEMARK_COMPLETE";
/// Longest wait for a cluster after Tab.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(800);

/// Answers the shell and exits, if it is the shell that has started this program.
pub(crate) fn answer_shell() {
    CompleteEnv::with_factory(|| with_names(Cli::command())).var(VARIABLE).complete();
}

/// The script that makes a shell ask this program.
pub(crate) fn script(shell: Shell) -> Result<Vec<u8>, CliError> {
    let failed = |error: String| CliError::error(format!("cannot write the script: {error}"));
    let shells = Shells::builtins();
    let name = shell.to_string();
    let completer = shells.completer(&name).ok_or_else(|| failed(format!("{name} is unknown")))?;
    let mut script = Vec::new();
    completer
        .write_registration(VARIABLE, "tidemark", "tidemark", "tidemark", &mut script)
        .map_err(|error| failed(error.to_string()))?;
    if shell == Shell::Zsh {
        // Zsh reads the file when Tab is pressed for the first time, and wants an answer then.
        script.extend_from_slice(
            b"\nif [ \"$funcstack[1]\" = \"_tidemark\" ]; then\n    \
              _clap_dynamic_completer_tidemark \"$@\"\nfi\n",
        );
    }
    Ok(script)
}

/// Completes each argument that takes a topic or a group, in all verbs.
fn with_names(command: Command) -> Command {
    let is_new = command.get_name() == "create";
    let command = command.mut_args(|arg| {
        let takes = |name: &str| arg.get_value_names().is_some_and(|names| names[0] == name);
        let id = arg.get_id().as_str();
        if !is_new && (takes("TOPIC") || takes("FROM") || id == "topic") {
            arg.add(ArgValueCompleter::new(|begun: &OsStr| matching(begun, topics)))
        } else if takes("GROUP") {
            arg.add(ArgValueCompleter::new(|begun: &OsStr| matching(begun, groups)))
        } else {
            arg
        }
    });
    command.mut_subcommands(with_names)
}

async fn topics(admin: Admin) -> Result<Vec<String>, AdminError> {
    let names = admin.list_topics().await?.into_iter().map(|topic| topic.name);
    Ok(names.filter(|name| !is_internal_topic(name)).collect())
}

async fn groups(admin: Admin) -> Result<Vec<String>, AdminError> {
    Ok(admin.list_groups().await?.groups.into_iter().map(|group| group.group).collect())
}

/// The names that begin with `begun`. Without an answer in time there are none.
fn matching(
    begun: &OsStr,
    list: impl AsyncFn(Admin) -> Result<Vec<String>, AdminError>,
) -> Vec<CompletionCandidate> {
    let fetch = async {
        let flags = flags_in(&env::args().collect::<Vec<_>>());
        let output = Output::new(Format::Table, true, Color::Never);
        let chosen = target::choose(&flags, &Environment::read(), Some(LOOKUP_TIMEOUT), output);
        list(chosen.ok()?.session.admin().await.ok()?).await.ok()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let Ok(runtime) = runtime else { return Vec::new() };
    let names = runtime.block_on(async { tokio::time::timeout(LOOKUP_TIMEOUT, fetch).await });
    let names = names.ok().flatten().unwrap_or_default();
    let begun = begun.to_string_lossy();
    let named = names.into_iter().filter(|name| name.starts_with(&*begun));
    named.map(|name| CompletionCandidate::new(name).help(None::<StyledStr>)).collect()
}

/// The flags that choose a cluster, on the line that is being completed.
fn flags_in(words: &[String]) -> Flags {
    let value = |flag: &str| {
        words.iter().enumerate().find_map(|(at, word)| match word.strip_prefix(flag)? {
            "" => words.get(at + 1).map(String::as_str),
            rest => rest.strip_prefix('='),
        })
    };
    let path = |flag| value(flag).map(PathBuf::from);
    let brokers = value("--brokers").or_else(|| value("-b"));
    Flags {
        brokers: brokers.into_iter().flat_map(|list| list.split(',')).map(str::to_owned).collect(),
        profile: value("--profile").map(str::to_owned),
        login: path("--login"),
        ca: path("--ca"),
        identity: IdentityFiles {
            cert: path("--cert"),
            cert_key: path("--cert-key"),
            token_file: path("--token-file"),
        },
        names: FlagNames::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_and_groups_are_completed_wherever_they_stand() {
        let command = with_names(Cli::command());
        let completed = |path: &[&str], id: &str| {
            let find = |command: &Command, name: &&str| command.find_subcommand(name).cloned();
            let verb = path.iter().try_fold(command.clone(), |at, name| find(&at, name)).unwrap();
            let arg = verb.get_arguments().find(|arg| arg.get_id() == id).unwrap().clone();
            arg.get::<ArgValueCompleter>().is_some()
        };
        assert!(completed(&["consume"], "topics") && completed(&["produce"], "topic"));
        assert!(
            completed(&["topic", "describe"], "names") && completed(&["topic", "copy"], "from")
        );
        assert!(completed(&["group", "lag"], "group") && completed(&["consume"], "group"));
        assert!(!completed(&["topic", "create"], "names"));
    }

    #[test]
    fn the_cluster_of_the_line_is_asked() {
        let words: Vec<String> = "tidemark -- tidemark -b a:1,b:1 --login=l topic describe o"
            .split(' ')
            .map(str::to_owned)
            .collect();
        let flags = flags_in(&words);
        assert_eq!(flags.brokers, ["a:1", "b:1"]);
        assert_eq!(flags.login, Some("l".into()));
        assert_eq!(flags.profile, None);
    }
}
