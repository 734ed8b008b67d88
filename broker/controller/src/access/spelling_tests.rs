//! ACLs and quotas apply to a certificate subject however they spell it.

use tidemark_protocol::messages::{Operation, Pattern, Permission, ResourceKind};

use super::*;
use crate::{Command, Image};

const CANONICAL: &str = "SERIALNUMBER=42,O=Mü";
const SPELLINGS: [&str; 3] = [CANONICAL, "serialNumber=42,O=M\\C3\\BC", "2.5.4.5=#13023432,O=Mü"];

fn rule(user: &str, permission: Permission) -> Rule {
    Rule {
        resource: ResourceKind::Topic,
        pattern: Pattern::Literal,
        name: "orders".to_owned(),
        user: user.to_owned(),
        host: ANY.to_owned(),
        operation: Operation::Write,
        permission,
    }
}

fn set_quota(user: &str, rate: Option<u64>) -> AccessChange {
    let entity = QuotaEntity { user: Some(user.to_owned()), ..QuotaEntity::default() };
    AccessChange::SetQuota { entity, quota: Quota { producer_byte_rate: rate, ..Quota::default() } }
}

/// Decides and applies each change, as the controller does.
fn after(changes: impl IntoIterator<Item = AccessChange>) -> Access {
    let mut image = Image::default();
    for (index, change) in (0..).zip(changes) {
        let (records, _) = image.decide(&Command::ChangeAccess { changes: vec![change] }).unwrap();
        image.apply(index, &records).unwrap();
    }
    Access::clone(image.access())
}

fn may_write(access: &Access) -> bool {
    let asker = Asker { user: Some(CANONICAL), address: [127, 0, 0, 1].into() };
    access.allows(asker, Operation::Write, ResourceKind::Topic, "orders")
}

fn rate(access: &Access) -> Option<u64> {
    access.quotas.rate((CANONICAL, "app"), |quota| quota.producer_byte_rate).map(|(_, rate)| rate)
}

#[test]
fn each_spelling_allows_and_denies_and_is_listed_as_written() {
    for spelling in SPELLINGS {
        let allow = rule(spelling, Permission::Allow);
        let access = after([AccessChange::AddRule(allow.clone())]);
        assert!(may_write(&access), "{spelling}");
        assert_eq!(access.rules.iter().collect::<Vec<_>>(), [allow]);
        let rules = [rule(ANY, Permission::Allow), rule(spelling, Permission::Deny)];
        assert!(!may_write(&after(rules.map(AccessChange::AddRule))), "{spelling}");
    }
}

#[test]
fn removing_an_acl_removes_each_of_its_spellings() {
    for spelling in SPELLINGS {
        let kept = [rule("O=Mü", Permission::Allow), rule(CANONICAL, Permission::Deny)];
        let added = SPELLINGS.map(|user| rule(user, Permission::Allow)).into_iter();
        let added = added.chain(kept.clone()).map(AccessChange::AddRule);
        let removed = AccessChange::RemoveRule(rule(spelling, Permission::Allow));
        assert_eq!(after(added.chain([removed])).rules.iter().collect::<Vec<_>>(), kept);
    }
}

#[test]
fn a_subject_has_one_quota() {
    for first in SPELLINGS {
        for second in SPELLINGS {
            let access = after([set_quota(first, Some(1)), set_quota(second, Some(2))]);
            assert_eq!((rate(&access), access.quotas.iter().count()), (Some(2), 1));
            let restored = Quotas::from(Vec::from(access.quotas.clone()));
            assert_eq!(restored, access.quotas);
            let access = after([set_quota(first, Some(1)), set_quota(second, None)]);
            assert_eq!(access, Access::default());
        }
    }
}

#[test]
fn of_several_stored_quotas_the_one_that_applied_before_has_precedence() {
    let mut access = Access::default();
    for (spelling, rate) in SPELLINGS.into_iter().zip(1..) {
        access.change(&set_quota(spelling, Some(rate))).unwrap();
    }
    assert_eq!(rate(&access), Some(1));
}
