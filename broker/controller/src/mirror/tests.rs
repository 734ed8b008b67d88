//! The decisions about promoted topics, ACLs and quotas.

mod facts;

use std::collections::BTreeMap;

use tidemark_protocol::{
    DirectoryId, TimestampMs,
    messages::{
        MirrorConfig, Operation, Pattern, Permission, QuotaEntity, ResourceKind, Rule,
        TopicSettings,
    },
};

use super::*;
use crate::FeatureLevel;
use crate::{
    IncarnationId,
    command::{Command, CreateTopic, DeleteTopic},
    record::Record,
};

const EAST: &str = "east";
const HOUR_MS: TimestampMs = 3_600_000;

/// A cluster with the mirror [`EAST`] of the topics `orders` and `other`, and its source's ACLs.
struct Standby {
    image: Image,
    rules: BTreeSet<Rule>,
    quotas: BTreeMap<QuotaEntity, Quota>,
    now_ms: TimestampMs,
}

/// Such as `allow shop write topic orders*`.
fn rule(text: &str) -> Rule {
    let [permission, user, operation, resource, name] = text.split(' ').collect::<Vec<_>>()[..]
    else {
        panic!("{text}")
    };
    let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
    Rule {
        resource: ResourceKind::ALL.into_iter().find(|it| it.name() == resource).unwrap(),
        pattern: if prefix.is_some() { Pattern::Prefixed } else { Pattern::Literal },
        name: prefix.unwrap_or(name).to_owned(),
        user: user.to_owned(),
        host: "*".to_owned(),
        operation: Operation::ALL.into_iter().find(|it| it.name() == operation).unwrap(),
        permission: if permission == "allow" { Permission::Allow } else { Permission::Deny },
    }
}

fn rules(texts: &[&str]) -> BTreeSet<Rule> {
    texts.iter().map(|text| rule(text)).collect()
}

impl Standby {
    fn new(acls: &[&str]) -> Self {
        let (image, quotas) = Default::default();
        let mut this = Self { image, rules: rules(acls), quotas, now_ms: 0 };
        let registered = Record::BrokerRegistered {
            broker_id: 1,
            incarnation: IncarnationId([1; 16]),
            directory: DirectoryId([1; 16]),
            host: "host".to_owned(),
            port: 9092,
            rack: None,
            supports_access: true,
        };
        let unfenced = Record::BrokerChanged {
            broker_id: 1,
            broker_epoch: 0,
            fenced: false,
            in_controlled_shutdown: false,
            draining: false,
            read_only: false,
            supports_access: true,
        };
        this.commit(&[Record::LevelRaised { level: FeatureLevel::MINIMUM }, registered, unfenced]);
        this.change(&Self::start(&Self::config()));
        this.follow("orders", false);
        this.follow("other", false);
        this.copy_access();
        this
    }

    fn config() -> MirrorConfig {
        let mut config = MirrorConfig::default();
        config.copies_access = true;
        config
    }

    fn start(config: &MirrorConfig) -> ChangeMirror {
        let (mirror, cluster_id) = (EAST.to_owned(), "id".to_owned());
        ChangeMirror::Start { mirror, config: config.clone(), cluster_id, now_ms: 0 }
    }

    fn commit(&mut self, records: &[Record]) {
        self.image.apply(self.image.metadata_index(), records).unwrap();
        assert_eq!(Image::from_snapshot(&self.image.to_snapshot()).unwrap(), self.image);
    }

    fn change(&mut self, change: &ChangeMirror) {
        self.commit(&self.image.decide_mirror(change).unwrap());
        assert_eq!(self.image.has_mirror_change(change), Ok(true));
    }

    fn run(&mut self, command: &Command) {
        self.commit(&self.image.decide(command).unwrap().0);
    }

    fn follow(&mut self, name: &str, adopts: bool) {
        let topic = CreateTopic {
            name: name.to_owned(),
            id: TopicId([self.image.metadata_index().try_into().unwrap(); 16]),
            partitions: 1,
            replication_factor: 1,
            settings: TopicSettings::new(),
            seed: 0,
            validate_only: false,
            given: Some(TopicSettings::new()),
            replicas: Vec::new(),
        };
        let follow = FollowTopic {
            mirror: EAST.to_owned(),
            topic,
            source_id: None,
            adopts,
            now_ms: self.now_ms,
            inherited: Vec::new(),
        };
        self.change(&ChangeMirror::Follow(follow));
    }

    fn plan(&self) -> AccessPlan {
        self.image.plan_access(EAST, (&self.rules, &self.quotas), |_| true)
    }

    fn copy_access(&mut self) {
        let (mirror, changes, now_ms) = (EAST.to_owned(), self.plan().changes, self.now_ms);
        self.change(&ChangeMirror::FollowAccess { mirror, changes, now_ms });
    }

    fn source_has(&mut self, acls: &[&str]) {
        self.rules = rules(acls);
        self.copy_access();
    }

    /// Without a name, all topics. It restores the writes of `users`.
    fn promote(&mut self, name: Option<&str>, users: &[&str]) {
        let topics = name.map(|name| vec![self.image.topic(name).unwrap().id]);
        let (mirror, now_ms) = (EAST.to_owned(), self.now_ms);
        let users = users.iter().map(|it| (*it).to_owned()).collect();
        let begin = super::facts::FactChange::BeginPromotion { mirror, topics, users, now_ms };
        self.change(&ChangeMirror::Facts(begin));
        let promoting = self.image.topics_of_mirror(EAST);
        let promoting = promoting.filter(|(_, it)| it.phase == MirrorPhase::Promoting);
        for topic in promoting.map(|(topic, _)| topic.id).collect::<Vec<_>>() {
            self.change(&ChangeMirror::EndPromotion { topic, epochs: vec![0] });
        }
        self.change(&ChangeMirror::Finish { mirror: EAST.to_owned() });
    }

    fn delete(&mut self, name: &str) {
        let name = name.to_owned();
        self.run(&Command::DeleteTopic(DeleteTopic {
            leaderships: None,
            name,
            id: None,
            known: None,
            is_repeated: false,
        }));
    }

    #[track_caller]
    fn assert_has(&self, acls: &[&str]) {
        assert_eq!(self.image.access().rules.iter().collect::<BTreeSet<_>>(), rules(acls));
    }
}

const WRITE: &str = "allow shop write topic orders";
const GROUP: &str = "allow shop read group shop";
const TRANSACT: &str = "allow shop write transactional-id shop*";
const OTHER: &str = "allow team write topic oth*";
const DENY_ALL: &str = "deny * write topic *";

#[test]
fn after_a_promotion_only_the_acls_of_the_other_topics_follow_the_source() {
    let mut standby = Standby::new(&[WRITE, GROUP, TRANSACT, OTHER]);
    let stale = standby.image.plan_access(EAST, (&rules(&[]), &standby.quotas), |_| true);
    standby.promote(Some("orders"), &[]);
    let new_group = "allow team read group team";
    standby.source_has(&[DENY_ALL, "allow eve read topic ord*", new_group]);
    standby.assert_has(&[WRITE, GROUP, TRANSACT, new_group]);
    assert_eq!(standby.plan().skipped.len(), 5);

    standby.change(&ChangeMirror::Access { mirror: EAST.to_owned(), changes: stale.changes });
    standby.assert_has(&[WRITE, GROUP, TRANSACT, new_group]);

    let revoked = [WRITE, GROUP].map(|it| AccessChange::RemoveRule(rule(it)));
    standby.run(&Command::ChangeAccess { changes: revoked.into() });
    standby.source_has(&[WRITE, GROUP, TRANSACT, new_group]);
    standby.assert_has(&[TRANSACT, new_group]);
}

#[test]
fn a_planned_promotion_reverts_the_fence_of_its_own_topics() {
    let mut standby = Standby::new(&[WRITE, GROUP, TRANSACT, OTHER]);
    standby.source_has(&[DENY_ALL]);
    standby.assert_has(&[DENY_ALL]);
    standby.promote(Some("orders"), &["*", "shop", "team"]);
    standby.copy_access();
    standby.assert_has(&[WRITE, TRANSACT]);
    standby.promote(None, &["team"]);
    standby.assert_has(&[WRITE, TRANSACT, OTHER]);
    assert!(standby.image.mirrors.history.is_empty());
}

#[test]
fn revocations_stay_if_they_are_old_or_their_user_is_not_named() {
    let denied = "deny eve write topic orders";
    for (users, age_ms) in [(&["*"][..], 0), (&["*", "eve", "shop"], 25 * HOUR_MS)] {
        let mut standby = Standby::new(&[WRITE]);
        standby.source_has(&[denied]);
        standby.now_ms += age_ms;
        standby.source_has(&[denied, DENY_ALL]);
        let fences = standby.image.restrictions(EAST, &["orders"].into(), &[], standby.now_ms);
        assert_eq!(fences.kept.len(), if age_ms == 0 { 3 } else { 1 });
        standby.promote(None, users);
        standby.assert_has(&[denied]);
    }
}

#[test]
fn a_promotion_by_a_broker_of_the_previous_release_reverts_nothing() {
    for is_forced in [false, true] {
        let mut standby = Standby::new(&[WRITE]);
        standby.source_has(&[DENY_ALL]);
        let (mirror, now_ms) = (EAST.to_owned(), standby.now_ms);
        standby.change(&ChangeMirror::Promote { mirror, topics: None, is_forced, now_ms });
        standby.assert_has(&[DENY_ALL]);
    }
}

#[test]
fn naming_a_user_restores_nothing_but_its_writes() {
    let (admin, ban) = ("allow shop all topic *", "deny shop all topic other");
    let mut standby = Standby::new(&[admin, GROUP, "allow eve all topic *"]);
    standby.source_has(&[ban, "deny shop write topic orders"]);
    standby.promote(None, &["shop"]);
    standby.assert_has(&["allow shop write topic *", ban]);
}

#[test]
fn an_allow_is_not_restored_without_the_deny_that_limited_it() {
    let unlimited = "allow eve write topic orders";
    for (allow, deny) in [
        ("allow shop write topic *", "deny shop write topic other"),
        ("allow shop write topic or*", "deny shop all topic o*"),
        ("allow shop write topic o*", "deny * write topic other"),
        ("allow shop write transactional-id *", "deny shop write transactional-id payroll"),
    ] {
        for (age_ms, is_removed_later) in [(0, false), (0, true), (48 * 60 * 60 * 1000, false)] {
            let mut standby = Standby::new(&[unlimited, allow, deny]);
            standby.now_ms += age_ms;
            if is_removed_later {
                standby.source_has(&[deny]);
            }
            standby.source_has(&[]);
            standby.promote(None, &["eve", "shop"]);
            standby.assert_has(&[unlimited]);
        }
    }
}

#[test]
fn a_later_mirror_does_not_fence_what_an_earlier_one_has_promoted() {
    let mut standby = Standby::new(&[WRITE]);
    standby.promote(None, &[]);
    standby.change(&Standby::start(&Standby::config()));
    standby.source_has(&["deny shop write topic orders", DENY_ALL, GROUP]);
    standby.assert_has(&[WRITE, GROUP]);
    assert_eq!(standby.plan().local_rules, [rule(WRITE)]);
}

#[test]
fn quotas_follow_the_source_until_a_promotion_and_local_ones_are_listed() {
    let mut standby = Standby::new(&[]);
    let of = |user: &str| QuotaEntity { user: Some(user.to_owned()), ..QuotaEntity::default() };
    let rate = |rate| Quota { producer_byte_rate: Some(rate), ..Quota::default() };
    let changes = vec![AccessChange::SetQuota { entity: of("own"), quota: rate(9) }];
    standby.run(&Command::ChangeAccess { changes });
    standby.quotas = [(of("own"), rate(5)), (of("shop"), rate(5))].into();
    standby.copy_access();
    assert_eq!(standby.plan().local_quotas, [of("own")]);
    standby.promote(Some("orders"), &[]);
    standby.quotas.insert(of("shop"), rate(1));
    standby.copy_access();
    assert_eq!(standby.image.access().quotas.get(&of("shop")), Some(&rate(5)));
}

#[test]
fn a_removal_keeps_what_promoted_topics_may_need() {
    let denied = "deny eve read group shop";
    let mut standby = Standby::new(&[WRITE, GROUP, OTHER, denied]);
    assert_eq!(standby.image.plan_access_removal(EAST).changes.len(), 4);
    standby.promote(Some("orders"), &[]);
    let removed = standby.image.plan_access_removal(EAST).changes;
    assert_eq!(removed, [AccessChange::RemoveRule(rule(OTHER))]);
}

#[test]
fn a_promoted_topic_stays_deleted() {
    let mut standby = Standby::new(&[]);
    standby.promote(Some("orders"), &[]);
    for name in ["orders", "other"] {
        standby.delete(name);
        standby.follow(name, false);
    }
    assert!(standby.image.topic("orders").is_none() && standby.image.topic("other").is_some());
    standby.change(&Standby::start(&Standby::config()));
    standby.follow("orders", false);
    assert!(standby.image.topic("orders").is_none());
    standby.follow("orders", true);
    assert!(!standby.image.is_deleted_after_promotion(EAST, "orders"));
    assert!(standby.image.topic("orders").is_some());
}
