//! The users that mirrors have copied. A mirror changes no others.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_protocol::{
    Failure,
    messages::{Verifier, state_digest},
};

use crate::{
    access::AccessChange,
    command::{Answer, Command},
    image::Image,
    record::{MirrorRecord, Record},
};

impl Image {
    /// Whether a topic of this mirror is promoted, or being promoted. Applications may then use this
    /// cluster, and the source may have dropped what they needed there.
    pub fn is_partly_promoted(&self, mirror: &str) -> bool {
        !self.promoted_topics(mirror).is_empty()
    }

    /// The users that this mirror has created. Some may have been changed here since.
    pub fn copied_users<'a>(&'a self, mirror: &'a str) -> impl Iterator<Item = &'a str> {
        let own = self.mirrors.users.iter().filter(move |(_, (its, _))| its == mirror);
        own.map(|(user, _)| user.as_str())
    }

    /// Whether a mirror may set or remove a user's credentials. Once it [has promoted](Self::is_partly_promoted)
    /// a topic, it only adds users.
    pub fn may_copy_user(&self, (mirror, has_promoted): (&str, bool), user: &str) -> bool {
        let copied = self.mirrors.users.get(user).filter(|(its, _)| its == mirror);
        match self.access().users.get(user) {
            None => !has_promoted || copied.is_none(),
            Some(present) => {
                !has_promoted
                    && copied.is_some_and(|(_, it)| *it == state_digest(&present.verifiers))
            }
        }
    }

    /// Whether a user with the source's credentials has yet to be marked as a copy. Equal salts show that
    /// one cluster has copied them from the other, as before a fail-back.
    pub fn may_adopt_user(&self, (mirror, has_promoted): (&str, bool), user: &str) -> bool {
        let is_free = self.mirrors.users.get(user).is_none_or(|(its, _)| its == mirror);
        is_free && !has_promoted && !self.may_copy_user((mirror, false), user)
    }

    pub(super) fn copy_users(
        &self,
        mirror: &str,
        users: &[(String, Vec<Verifier>)],
    ) -> Result<Vec<Record>, Failure> {
        if self.require_mirror(mirror)?.is_ending {
            return Ok(Vec::new());
        }
        let (mut changes, mut notes, copier) =
            (Vec::new(), Vec::new(), (mirror, self.is_partly_promoted(mirror)));
        for (user, wanted) in users {
            let by_mechanism: BTreeMap<_, _> = wanted.iter().map(|it| (it.mechanism, it)).collect();
            let wanted: Vec<_> = by_mechanism.values().copied().cloned().collect();
            let present = self.access().users.get(user).map_or(&[][..], |it| &it.verifiers);
            if present == wanted && self.may_adopt_user(copier, user) {
                notes.push((user.clone(), Some(state_digest(&wanted))));
            }
            if present == wanted || !self.may_copy_user(copier, user) {
                continue;
            }
            notes.push((user.clone(), (!wanted.is_empty()).then(|| state_digest(&wanted))));
            // Not `RemoveUser`, which would also remove ACLs that were added here.
            let dropped = present.iter().map(|it| it.mechanism);
            let dropped = dropped.filter(|it| !by_mechanism.contains_key(it));
            let remove = |mechanism| AccessChange::RemoveVerifier { user: user.clone(), mechanism };
            let set = |verifier| AccessChange::SetVerifier { user: user.clone(), verifier };
            changes.extend(wanted.into_iter().map(set).chain(dropped.map(remove)));
        }
        if notes.is_empty() {
            return Ok(Vec::new());
        }
        let mut records = Vec::new();
        if !changes.is_empty() {
            let (decided, answer) = self.dispatch(&Command::ChangeAccess { changes })?;
            if let Answer::AccessChanged(outcomes) = answer {
                outcomes.into_iter().collect::<Result<(), _>>()?;
            }
            records = decided;
        }
        records.push(Record::MirrorChanged(MirrorRecord::Users(mirror.to_owned(), notes)));
        Ok(records)
    }

    pub(super) fn note_copied_users(&mut self, mirror: &str, notes: Vec<(String, Option<u64>)>) {
        let users = Arc::make_mut(&mut self.mirrors.users);
        for (user, digest) in notes {
            match digest {
                Some(digest) => users.insert(user, (mirror.to_owned(), digest)),
                None => users.remove(&user),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::{Mechanism, MirrorConfig};

    use super::*;
    use crate::ChangeMirror;

    fn verifier(password: &str) -> Verifier {
        Verifier::of_password(Mechanism::ScramSha256, password, vec![7; 16], 4096)
    }

    fn commit(image: &mut Image, records: &[Record]) {
        image.apply(image.metadata_index(), records).unwrap();
        assert_eq!(&Image::from_snapshot(&image.to_snapshot()).unwrap(), image);
    }

    fn copy(image: &mut Image, user: &str, password: Option<&str>) -> Result<(), Failure> {
        let users = vec![(user.to_owned(), password.map(verifier).into_iter().collect())];
        let change = ChangeMirror::Users { mirror: "east".to_owned(), users };
        commit(image, &image.decide_mirror(&change)?);
        assert_eq!(image.has_mirror_change(&change), Ok(true));
        Ok(())
    }

    fn set_here(image: &mut Image, user: &str, password: &str) {
        let change =
            AccessChange::SetVerifier { user: user.to_owned(), verifier: verifier(password) };
        commit(image, &[Record::AccessChanged { changes: vec![change] }]);
    }

    #[test]
    fn a_mirror_changes_only_the_users_that_it_has_created() {
        let (mut image, mirror) = (Image::default().raised_to_minimum(), "east".to_owned());
        let (config, cluster_id) = (MirrorConfig::default(), "c".to_owned());
        let start = ChangeMirror::Start { mirror, config, cluster_id, now_ms: 1 };
        let started = image.decide_mirror(&start).unwrap();
        commit(&mut image, &started);
        let has = |image: &Image, user: &str, password: &str| {
            image.access().users.get(user).is_some_and(|it| it.verifiers == [verifier(password)])
        };

        set_here(&mut image, "admin", "own");
        for password in [Some("theirs"), None] {
            copy(&mut image, "admin", password).unwrap();
            assert!(has(&image, "admin", "own"));
        }
        for password in ["one", "two"] {
            copy(&mut image, "shop", Some(password)).unwrap();
            assert!(has(&image, "shop", password));
        }
        copy(&mut image, "shop", None).unwrap();
        assert!(!image.access().users.contains_key("shop"));

        set_here(&mut image, "returned", "same");
        for password in ["same", "new"] {
            copy(&mut image, "returned", Some(password)).unwrap();
            assert!(has(&image, "returned", password));
        }

        copy(&mut image, "shop", Some("three")).unwrap();
        set_here(&mut image, "shop", "own");
        copy(&mut image, "shop", None).unwrap();
        assert!(has(&image, "shop", "own"));
    }
}
