//! Every `tidemark` command line in the manual is one that the program accepts.

use clap::error::ErrorKind;
use tidemark_tidy::{
    manual::{Mention, mentions},
    repository::{read, tracked_in},
};

/// The words at which the shell ends a command.
const OPERATORS: [&str; 9] = ["|", "||", "&&", "&", ";", ">", ">>", "2>", "<"];

/// Why the program refuses one of the line's commands.
fn refusal(Mention { line, is_complete }: &Mention) -> Option<String> {
    let Some(words) = shlex::split(line) else { return Some("a quote is not closed".to_owned()) };
    let commands = words.split(|word| OPERATORS.contains(&word.as_str()));
    let mut own = commands.filter(|words| words.first().is_some_and(|name| name == "tidemark"));
    own.find_map(|words| {
        let error = tidemark_cli::command().try_get_matches_from(words).err()?;
        let is_unknown =
            matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand);
        let is_help = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
        (is_unknown || (*is_complete && !is_help)).then(|| error.to_string())
    })
}

#[test]
fn every_command_line_in_the_manual_parses() {
    let (mut refused, mut count) = (Vec::new(), 0);
    for path in tracked_in("docs/", ".md").into_iter().chain(["README.md".to_owned()]) {
        for mention in mentions(&read(&path)) {
            count += 1;
            refused.extend(refusal(&mention).map(|why| format!("{path}: {}\n{why}", mention.line)));
        }
    }
    assert!(count > 300, "only {count} command lines were found");
    assert!(refused.is_empty(), "{}", refused.join("\n"));
}

#[test]
fn a_wrong_command_line_is_found() {
    let page = "Run `tidemark topic alter`, not `tidemark topic list --nope`.\n\
                ```console\n$ tidemark topic list | wc\n$ echo | tidemark topic alter\n```";
    let refused: Vec<_> = mentions(page).iter().map(|it| refusal(it).is_some()).collect();
    assert_eq!(refused, [false, true, false, true]);
}
