//! Hints for users who type another tool's syntax: commands that have a different name here, and
//! `-o` used for an offset.

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

use crate::{exit::CliError, position::Range};

/// A command before the verb (empty: none), what people type after it, and what does that here.
type Translation = (&'static str, &'static [&'static str], &'static str);

const TRANSLATIONS: &[Translation] = &[
    ("", &["tail", "sub", "subscribe", "cat", "read", "get", "fetch"], "consume TOPIC"),
    ("", &["pub", "publish", "send", "write", "put"], "produce TOPIC"),
    ("", &["status", "health", "ping"], "cluster health"),
    ("", &["list", "ls", "topics", "streams"], "topic list"),
    ("", &["create", "add", "new"], "topic create TOPIC"),
    ("", &["describe", "show", "info"], "topic describe TOPIC"),
    ("", &["config", "configs", "alter"], "topic alter TOPIC"),
    ("", &["copy", "clone"], "topic copy FROM TO"),
    ("", &["export", "backup", "dump"], "topic export TOPIC FILE"),
    ("", &["import", "restore", "load"], "topic import FILE"),
    ("", &["groups", "consumers"], "group list"),
    ("", &["lag"], "group lag GROUP"),
    ("", &["top", "watch", "monitor"], "group list --watch"),
    ("", &["reset", "seek"], "group seek GROUP TOPIC"),
    ("", &["brokers", "nodes"], "broker list"),
    ("", &["decommission", "drain"], "broker drain BROKER"),
    ("", &["reassign", "reassign-partitions"], "partition move PARTITION"),
    ("", &["rebalance", "balance"], "partition balance"),
    ("", &["elect", "leader-election"], "partition elect"),
    ("", &["acl", "acls"], "user describe"),
    ("", &["sasl", "users"], "user --help"),
    ("", &["tls", "mtls", "ssl"], "cluster secure DIR"),
    ("", &["server", "start", "run"], "up"),
    ("", &["transaction", "transactions"], "txn list"),
    ("topic", &["show", "get", "info", "desc"], "topic describe TOPIC"),
    ("topic", &["purge", "clear", "truncate", "empty"], "topic trim TOPIC"),
    ("topic", &["config", "edit", "update", "set", "configure"], "topic alter TOPIC"),
    ("topic", &["add", "new"], "topic create TOPIC"),
    ("topic", &["remove", "destroy"], "topic delete TOPIC"),
    ("topic", &["clone", "mirror"], "topic copy FROM TO"),
    ("topic", &["backup", "dump"], "topic export TOPIC FILE"),
    ("topic", &["load"], "topic import FILE"),
    ("topic", &["consume", "tail", "read"], "consume TOPIC"),
    ("topic", &["produce", "send"], "produce TOPIC"),
    ("group", &["reset", "offsets", "rewind", "set"], "group seek GROUP TOPIC"),
    ("group", &["show", "get", "info", "members", "status"], "group describe GROUP"),
    ("group", &["remove"], "group delete GROUP"),
    ("group", &["top", "watch", "health"], "group list --watch"),
    ("broker", &["show", "get", "info", "config"], "broker describe BROKER"),
    ("broker", &["evacuate"], "broker drain BROKER"),
    ("broker", &["status", "health"], "cluster health"),
    ("cluster", &["status"], "cluster health"),
    ("cluster", &["show", "get", "describe", "metadata"], "cluster info"),
    ("partition", &["show", "get", "info"], "partition describe PARTITION"),
    ("partition", &["relocate"], "partition move PARTITION"),
    ("user", &["acl", "acls", "allow"], "user grant USER"),
    ("txn", &["show", "get", "info"], "txn describe ID"),
];

/// Verbs that destroy. The parser proposes whatever is spelt alike, and these never by chance.
const DESTRUCTIVE: &[&str] = &["delete", "remove", "trim", "abort", "kick", "drain", "seek"];

/// Most letters that a typing error changes.
const TYPO_MAX: usize = 2;

/// A better answer than the parser's own to a wrong command line, if there is one.
pub(crate) fn explain(error: &Error, words: &[String]) -> Option<CliError> {
    if let Some((output, position)) = position_as_output(words) {
        let hint =
            format!("`{output}` sets the output format; did you mean `--offset {position}`?");
        return Some(
            CliError::usage(format!("`{position}` is not an output format")).with_hint(hint),
        );
    }
    let Some(ContextValue::String(verb)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    if error.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let at = words.iter().position(|word| word == verb)?;
    let parents = || TRANSLATIONS.iter().map(|(parent, ..)| *parent).filter(|it| !it.is_empty());
    let parent = words[..at].iter().rev().find(|word| parents().any(|it| it == word.as_str()));
    let parent = parent.map_or("", String::as_str);
    let refusal =
        CliError::usage(format!("unknown command `{}`", format!("{parent} {verb}").trim()));
    let known =
        TRANSLATIONS.iter().find(|(of, words, _)| *of == parent && words.contains(&&**verb));
    if let Some((.., here)) = known {
        return Some(refusal.with_hint(format!("use `tidemark {here}`")));
    }
    let proposed = match error.get(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::String(one)) => std::slice::from_ref(one),
        Some(ContextValue::Strings(several)) => several,
        _ => &[],
    };
    let is_typo = |proposed: &str| strsim::damerau_levenshtein(verb, proposed) <= TYPO_MAX;
    let is_harmful = proposed.iter().any(|it| DESTRUCTIVE.contains(&it.as_str()) && !is_typo(it));
    let help = format!("`{} --help` lists the commands", format!("tidemark {parent}").trim());
    is_harmful.then(|| refusal.with_hint(help))
}

/// `consume … -o -3`, as kcat and rpk have it.
fn position_as_output(words: &[String]) -> Option<(&str, &str)> {
    if !words.iter().any(|word| word == "consume") {
        return None;
    }
    let pairs = words.iter().zip(words.iter().skip(1));
    let mut outputs = pairs.filter(|(flag, _)| ["-o", "--output"].contains(&flag.as_str()));
    let (flag, value) = outputs.find(|(_, value)| Range::parse(value, 0).is_ok())?;
    Some((flag, value))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    fn answer(line: &str) -> Option<String> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let error = Cli::try_parse_from(&words).expect_err(line);
        explain(&error, &words).map(|error| error.hint.unwrap_or_default())
    }

    #[test]
    fn foreign_verbs_are_translated() {
        for (line, says) in [
            ("tidemark group reset crew", "tidemark group seek"),
            ("tidemark topic truncate t", "tidemark topic trim"),
            ("tidemark list", "tidemark topic list"),
            ("tidemark tail t", "tidemark consume"),
            ("tidemark acl list", "tidemark user describe"),
            ("tidemark user acls", "tidemark user grant"),
            ("tidemark reassign t", "tidemark partition move"),
            ("tidemark -b a:1 broker evacuate 3", "tidemark broker drain"),
            ("tidemark consume t -o -3 -e", "--offset -3"),
            ("tidemark consume t -o earliest", "--offset earliest"),
        ] {
            let hint = answer(line).unwrap_or_default();
            assert!(hint.contains(says), "{line}: {hint:?}");
        }
    }

    #[test]
    fn nothing_that_destroys_is_proposed_by_chance() {
        assert!(answer("tidemark group select g").unwrap().contains("lists the commands"));
        assert_eq!(answer("tidemark group delte g"), None, "that is a typing error");
        assert_eq!(answer("tidemark tpoic"), None, "the parser's own answer is right");
    }

    /// Each translation is a command that exists, and no word is a verb of its own.
    #[test]
    fn every_translation_leads_somewhere() {
        for (parent, words, here) in TRANSLATIONS {
            let parsed = Cli::try_parse_from(format!("tidemark {here}").split_whitespace());
            if let Err(error) = parsed {
                let is_wrong = [ErrorKind::InvalidSubcommand, ErrorKind::UnknownArgument];
                assert!(!is_wrong.contains(&error.kind()), "{here}: {error}");
            }
            for word in *words {
                let line = format!("tidemark {parent} {word}");
                let error = Cli::try_parse_from(line.split_whitespace()).expect_err(&line);
                assert_eq!(error.kind(), ErrorKind::InvalidSubcommand, "{line}");
            }
        }
    }
}
