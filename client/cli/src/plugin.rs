//! Plugins: `tidemark foo` runs `tidemark-foo` from `PATH`, as cargo and git do.

use std::{
    env,
    ffi::{OsStr, OsString},
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::Command,
};

use clap::{
    Parser as _,
    error::{ContextKind, ContextValue, Error},
};
use tokio::runtime::Builder;

use crate::{args::Cli, exit::CliError, target};

/// Replaces this process by the plugin that the command line names. Returns if there is none.
///
/// The plugin gets the words after its name, and variables that name the cluster and the login that
/// this program would use.
pub(crate) fn run(error: &Error, words: &[OsString]) -> Result<(), CliError> {
    let Some(ContextValue::String(verb)) = error.get(ContextKind::InvalidSubcommand) else {
        return Ok(());
    };
    let at = words.iter().position(|word| word == OsStr::new(verb));
    let Some((at, program)) = at.zip(find(verb, &env::var_os("PATH").unwrap_or_default())) else {
        return Ok(());
    };
    // With a verb that exists, the words before it are the global flags alone.
    let globals = words[..at].iter().cloned().chain(["version".into()]);
    let Ok(Cli { globals, .. }) = Cli::try_parse_from(globals) else { return Ok(()) };
    let session = globals.session()?;
    if session.target.is_in_doubt() {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| CliError::error(format!("cannot start: {error}")))?;
        runtime.block_on(session.client())?;
    }
    let mut command = Command::new(&program);
    target::export(&session.target, &mut command);
    let failure = command.args(&words[at + 1..]).exec();
    Err(CliError::error(format!("cannot run {}: {failure}", program.display())))
}

/// The first program `tidemark-VERB` in these folders.
fn find(verb: &str, path: &OsStr) -> Option<PathBuf> {
    let is_name = verb.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let is_program = |path: &PathBuf| {
        Path::metadata(path).is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
    };
    let mut places = env::split_paths(path).map(|folder| folder.join(format!("tidemark-{verb}")));
    if is_name { places.find(is_program) } else { None }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_first_program_on_the_path_is_the_plugin() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let path = env::join_paths(dirs.iter().map(tempfile::TempDir::path)).unwrap();
        fs::write(dirs[0].path().join("tidemark-hello"), "no program").unwrap();
        assert_eq!(find("hello", &path), None);
        let program = dirs[1].path().join("tidemark-hello");
        fs::write(&program, "#!/bin/sh\n").unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(find("hello", &path), Some(program));
        assert_eq!(find("../hello", &path), None);
    }
}
