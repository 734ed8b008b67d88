//! Lets a user's previous password work for a limited time.
//!
//! Invariants:
//!
//! 1. A user has at most one old password. Its verifiers have the salts and iterations of the present ones, because a SCRAM
//!    client is told those before it shows which password it has.
//! 2. Any other change of the user's credentials ends the overlap, and no repeated request prolongs it.
//! 3. Old passwords are kept apart from [`Access::users`], which is all that backups and mirrors copy.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{ErrorCode, Failure, TimestampMs, messages::Verifier};

use super::Access;
use crate::names::quote;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldPassword {
    pub verifiers: Vec<Verifier>,
    /// By the wall clock. It is refused from then on.
    pub until_ms: TimestampMs,
}

impl Access {
    pub(super) fn rotate(
        &mut self,
        name: &str,
        verifiers: &[Verifier],
        until_ms: TimestampMs,
    ) -> Result<(), Failure> {
        let refuse = |why| {
            let message = format!("cannot keep the old password of user {}: {why}", quote(name));
            Failure::new(ErrorCode::InvalidRequest, message)
        };
        let user = self.users.get_mut(name).ok_or_else(|| refuse("it does not exist"))?;
        let challenge = |it: &Verifier| (it.mechanism, it.salt.clone(), it.iterations);
        if !user.verifiers.iter().map(challenge).eq(verifiers.iter().map(challenge)) {
            return Err(refuse("its password has changed meanwhile; run the command again"));
        }
        if user.verifiers != verifiers {
            let verifiers = std::mem::replace(&mut user.verifiers, verifiers.to_vec());
            self.old_passwords.insert(name.to_owned(), OldPassword { verifiers, until_ms });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::Mechanism;

    use super::*;
    use crate::{AccessChange, Command, Image};

    const FIXTURE: &str =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/level-6-old-password.snapshot");

    fn verifier(password: &str, salt: u8) -> Verifier {
        Verifier::of_password(Mechanism::ScramSha256, password, vec![salt; 16], 4096)
    }

    fn set(password: &str) -> AccessChange {
        AccessChange::SetVerifier { user: "shop".to_owned(), verifier: verifier(password, 1) }
    }

    fn rotate(password: &str, salt: u8, until_ms: TimestampMs) -> AccessChange {
        let verifiers = vec![verifier(password, salt)];
        AccessChange::RotatePassword { user: "shop".to_owned(), verifiers, until_ms }
    }

    fn after(changes: &[AccessChange]) -> Result<Access, Failure> {
        let mut access = Access::default();
        changes.iter().try_for_each(|change| access.change(change)).map(|()| access)
    }

    fn old(changes: &[AccessChange]) -> Option<OldPassword> {
        after(changes).unwrap().old_passwords.remove("shop")
    }

    #[test]
    fn only_the_last_password_is_kept_and_no_repetition_prolongs_it() {
        let kept = |password, until_ms| {
            Some(OldPassword { verifiers: vec![verifier(password, 1)], until_ms })
        };
        assert_eq!(old(&[set("a"), rotate("b", 1, 5), rotate("b", 1, 9)]), kept("a", 5));
        assert_eq!(old(&[set("a"), rotate("b", 1, 5), rotate("c", 1, 9)]), kept("b", 9));
    }

    #[test]
    fn any_other_change_of_the_credentials_ends_the_overlap() {
        let user = || "shop".to_owned();
        let removal =
            AccessChange::RemoveVerifier { user: user(), mechanism: Mechanism::ScramSha256 };
        for change in [set("b"), set("c"), removal, AccessChange::RemoveUser { user: user() }] {
            assert_eq!(old(&[set("a"), rotate("b", 1, 5), change]), None);
        }
    }

    #[test]
    fn a_rotation_needs_the_user_its_salt_and_level_6() {
        after(&[rotate("b", 1, 5)]).unwrap_err();
        after(&[set("a"), rotate("b", 2, 5)]).unwrap_err();
        let command = Command::ChangeAccess { changes: vec![set("a"), rotate("b", 1, 5)] };
        let (_, answer) = Image::default().raised_to_minimum().dispatch(&command).unwrap();
        assert!(format!("{answer:?}").contains("feature level 6"), "{answer:?}");
    }

    #[test]
    fn a_stored_overlap_opens_whole() {
        let access = after(&[set("a"), rotate("b", 1, 5)]).unwrap();
        let image = Image::from_snapshot(&std::fs::read(FIXTURE).unwrap()).unwrap();
        assert_eq!(**image.access(), access);
    }
}
