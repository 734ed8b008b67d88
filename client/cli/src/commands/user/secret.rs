//! Generates a password, prompts for it, or reads it from standard input. Passwords are never taken
//! from arguments, which every local user can see.

use std::io::{self, BufRead as _, BufReader, IsTerminal, Read, Write};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use tidemark_protocol::{
    messages::{Mechanism, UserDescription, Verifier},
    scram::{self, ITERATIONS_MAX, ITERATIONS_MIN},
};
use tidemark_text::{FILE_BYTES_MAX, Mark, Reader};
use uuid::Uuid;

use crate::{exit::CliError, format::output};

/// Digits and small letters, as Kafka's tools make salts of them.
const LETTERS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
/// 165 random bits.
const PASSWORD_CHARS: usize = 32;
const SALT_CHARS: usize = 26;
/// Fewest characters of a password that a person has chosen.
const CHOSEN_CHARS_MIN: usize = 12;

/// Where the password comes from.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct PasswordSource {
    /// Prompt for the password, or read it from standard input, instead of generating one
    #[arg(long = "password")]
    is_given: bool,

    /// Accept a password below 12 characters, as to keep an existing one in a migration
    #[arg(long, requires = "is_given")]
    allow_short: bool,
}

/// A password. Those that people choose are easier to guess, so each guess takes longer.
pub(crate) struct Secret {
    pub(super) password: String,
    /// Whether a person has chosen it, and knows it.
    pub(super) is_chosen: bool,
}

impl Secret {
    pub(super) fn obtain(source: PasswordSource) -> Result<Self, CliError> {
        if !source.is_given {
            let password = random_text(PASSWORD_CHARS);
            return Ok(Self { password, is_chosen: false });
        }
        let is_terminal = io::stdin().is_terminal();
        let password = read("Password: ")?;
        if is_terminal && read("Again: ")? != password {
            return Err(CliError::usage("the passwords do not match; nothing was changed"));
        }
        Self::chosen(password, source.allow_short)
    }

    pub(crate) fn chosen(password: String, allows_short: bool) -> Result<Self, CliError> {
        let is_short = password.chars().count() < CHOSEN_CHARS_MIN;
        if password.is_empty() || (is_short && !allows_short) {
            let message = format!("the password must have at least {CHOSEN_CHARS_MIN} characters");
            return Err(
                CliError::usage(message).with_hint("omit --password to generate a strong one, or add --allow-short to keep an existing one")
            );
        }
        if password.chars().any(char::is_control) {
            return Err(CliError::usage("the password must not contain control characters"));
        }
        if is_short {
            output::note(
                "warning: the password is short; replace it with `tidemark user password`",
            );
        }
        Ok(Self { password, is_chosen: true })
    }

    /// What brokers check the password with, for each mechanism.
    pub(crate) fn verifiers(&self, user: &str) -> Vec<(String, Verifier)> {
        let iterations = if self.is_chosen { ITERATIONS_MAX } else { ITERATIONS_MIN };
        let of = |mechanism| {
            let salt = random_text(SALT_CHARS).into_bytes();
            Verifier::of_password(mechanism, &self.password, salt, iterations)
        };
        Mechanism::ALL.map(|mechanism| (user.to_owned(), of(mechanism))).into()
    }

    /// Verifiers with the salts and iterations that the user has. `None`: the broker has not told those.
    pub(super) fn verifiers_like(&self, user: &UserDescription) -> Option<Vec<Verifier>> {
        let like = |(at, &(mechanism, iterations)): (usize, &(Mechanism, u32))| {
            let salt = scram::from_text(user.salts.get(at)?)?;
            Some(Verifier::of_password(mechanism, &self.password, salt, iterations))
        };
        user.verifiers.iter().enumerate().map(like).collect()
    }
}

fn random_text(chars: usize) -> String {
    // Two bytes of such an id are not random as a whole.
    let random = || Uuid::new_v4().into_bytes().into_iter().enumerate();
    let bytes = std::iter::repeat_with(random).flatten().filter(|(at, _)| !matches!(at, 6 | 8));
    bytes.take(chars).map(|(_, byte)| char::from(LETTERS[usize::from(byte) % 36])).collect()
}

/// Reads a line. On a terminal it asks, and does not show what is typed.
pub(crate) fn read(question: &str) -> Result<String, CliError> {
    let failed = |error: io::Error| CliError::error(format!("cannot read the password: {error}"));
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        let mut input = stdin.lock();
        if Mark::of(input.fill_buf().map_err(failed)?).is_some() {
            output::note(
                "note: the file's byte-order mark is not part of the password; save the file as \
                 UTF-8 without a mark for clients that send its bytes as they are",
            );
        }
        return first_line(input).map_err(failed);
    }
    let mut stderr = io::stderr();
    write!(stderr, "{question}").and_then(|()| stderr.flush()).map_err(failed)?;
    let shown = tcgetattr(&stdin).map_err(|error| failed(error.into()))?;
    let mut hidden = shown.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&stdin, OptionalActions::Flush, &hidden).map_err(|error| failed(error.into()))?;
    let read = first_line(stdin.lock());
    tcsetattr(&stdin, OptionalActions::Now, &shown).map_err(|error| failed(error.into()))?;
    writeln!(stderr).map_err(failed)?;
    read.map_err(failed)
}

/// Decodes the first line, without waiting for the end of the input.
fn first_line(input: impl Read) -> io::Result<String> {
    let mut line = String::new();
    BufReader::new(Reader::new(input).take(FILE_BYTES_MAX as u64 + 1)).read_line(&mut line)?;
    if line.len() > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it is longer than {FILE_BYTES_MAX} bytes")));
    }
    tidemark_text::refuse_nul(line.as_bytes())?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_long_and_never_the_same() {
        let source = PasswordSource { is_given: false, allow_short: false };
        let one = Secret::obtain(source).unwrap();
        let other = Secret::obtain(source).unwrap();
        assert_eq!(one.password.len(), PASSWORD_CHARS);
        assert_ne!(one.password, other.password);
        assert!(one.password.bytes().all(|byte| LETTERS.contains(&byte)));
        for (_, verifier) in one.verifiers("shop") {
            assert!(verifier.accepts_password(one.password.as_bytes()));
            assert!(!verifier.accepts_password(other.password.as_bytes()));
        }
    }

    #[test]
    fn a_password_file_is_decoded_by_its_byte_order_mark() {
        for file in [&b"ab\n"[..], b"\xef\xbb\xbfab\r\nc", b"\xff\xfea\0b\0\r\0\n\0"] {
            assert_eq!(first_line(file).unwrap(), "ab");
        }
        assert!(first_line(&b"caf\xe9\n"[..]).is_err());
        assert!(first_line(io::repeat(b'a')).unwrap_err().to_string().contains("longer than"));
    }

    #[test]
    fn short_passwords_are_refused() {
        assert!(Secret::chosen("elf zeichen".to_owned(), false).is_err());
        assert!(Secret::chosen("elf zeichen".to_owned(), true).is_ok());
        assert!(Secret::chosen(String::new(), true).is_err());
        assert!(Secret::chosen("zw\u{f6}lf zeichen".to_owned(), false).is_ok());
        assert!(Secret::chosen("with a\ttabulator".to_owned(), true).is_err());
    }
}
