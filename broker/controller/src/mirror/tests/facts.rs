//! The facts that the metadata stores of mirrors.

use tidemark_protocol::{
    LeaderEpoch, Offset,
    findings::{Findings, Report},
};

use super::*;
use crate::{
    command::AlterTopic,
    is_recovery_between,
    mirror::facts::{Clearance, EPOCH_MARGIN, FactChange, IdGuard, PromotedAt, Seal},
};

impl Standby {
    fn orders(&self) -> TopicPartition {
        TopicPartition { topic_id: self.image.topic("orders").unwrap().id, partition: 0 }
    }

    fn epoch(&self) -> LeaderEpoch {
        self.image.partition(self.orders()).unwrap().leader_epoch
    }

    fn note(&mut self, change: FactChange) {
        self.change(&ChangeMirror::Facts(change));
    }

    fn promote_orders(&mut self, users: &[&str], end: Offset) {
        let (topic, users) =
            (self.orders().topic_id, users.iter().map(|it| (*it).into()).collect());
        let (mirror, topics) = (EAST.to_owned(), Some(vec![topic]));
        self.note(FactChange::BeginPromotion { mirror, topics, users, now_ms: 0 });
        let seals = vec![Seal { leader_epoch: self.epoch(), end }];
        self.note(FactChange::EndPromotion { topic, seals });
    }
}

#[test]
fn a_promotion_begins_an_epoch_above_both_sides_that_is_no_recovery() {
    let mut standby = Standby::new(&[]);
    let id = standby.orders();
    for (source_epoch, end) in [(7, 0), (100_003, 12), (5, 40)] {
        let highest = standby.epoch().max(source_epoch);
        standby.follow("orders", true);
        standby.note(FactChange::SourceEpochs(vec![(id.topic_id, source_epoch)]));
        let recovered = standby.image.recovered(1, &[]);
        standby.promote_orders(&[], end);
        let epoch = standby.epoch();
        assert!(epoch >= highest + EPOCH_MARGIN, "{epoch} after {highest}");
        assert_eq!(standby.image.promoted_at(id), Some(PromotedAt { epoch, offset: end }));
        assert!(!is_recovery_between(standby.image.skipped_epochs(id), epoch));
        let after_loss = recovered.partition(id).unwrap().leader_epoch;
        assert!(
            after_loss > epoch && is_recovery_between(recovered.skipped_epochs(id), after_loss)
        );
    }
    standby.delete("orders");
    assert_eq!(standby.image.promoted_at(id), None);
}

#[test]
fn a_promotion_restores_the_writes_of_the_named_users_only() {
    let mut standby = Standby::new(&[WRITE, "allow eve all topic orders"]);
    standby.source_has(&[]);
    standby.promote_orders(&["shop"], 0);
    standby.assert_has(&[WRITE]);
}

#[test]
fn findings_stay_until_they_are_resolved_or_accepted() {
    let mut standby = Standby::new(&[]);
    let partition = standby.orders();
    let report = |leader_epoch, found, checked_to| FactChange::Report {
        partition,
        leader_epoch,
        report: Report { found, checked_to },
    };
    let found = Findings { missed: Some((3, 5)), suspect_to: Some(9), ..Findings::default() };
    standby.note(report(0, found, 0));
    standby.note(report(0, Findings::default(), 8));
    assert_eq!(standby.image.findings(partition), found);
    let replaced = ChangeMirror::Facts(report(1, Findings::default(), 9));
    assert_eq!(
        standby.image.decide_mirror(&replaced).unwrap_err().code,
        ErrorCode::FencedLeaderEpoch
    );

    standby.note(FactChange::UnreadSchemas { mirror: EAST.to_owned(), since_ms: Some(1) });
    standby.note(FactChange::Accept { mirror: EAST.to_owned(), topics: None });
    assert!(standby.image.unread_schemas(EAST).unwrap().is_accepted);
    assert_eq!(standby.image.findings(partition), Findings { missed: None, ..found });
    standby.note(report(0, Findings::default(), 9));
    assert_eq!(standby.image.findings_of_mirror(EAST).count(), 0);
}

#[test]
fn a_copy_that_is_replaced_keeps_its_own_settings() {
    let mut standby = Standby::new(&[]);
    let given = Some([("copy_to_bucket".to_owned(), Some("false".to_owned()))].into());
    let (name, set, unset) = ("orders".to_owned(), TopicSettings::new(), Vec::new());
    standby.run(&Command::AlterTopic(AlterTopic { name, set, unset, validate_only: false, given }));
    standby.delete("orders");
    standby.follow("orders", false);
    let given = &standby.image.topic("orders").unwrap().given;
    assert!(given.contains_key("copy_to_bucket"));
    assert_eq!(standby.image.mirrors.facts.all(), vec![]);
}

#[test]
fn an_adopted_topic_gets_its_retention_back_unless_it_has_caught_up() {
    for has_caught_up in [false, true] {
        let mut standby = Standby::new(&[]);
        standby.promote(Some("orders"), &[]);
        let given = Some([("retention_ms".to_owned(), Some("unlimited".to_owned()))].into());
        let (name, set, unset) = ("orders".to_owned(), TopicSettings::new(), Vec::new());
        standby.run(&Command::AlterTopic(AlterTopic {
            name,
            set,
            unset,
            validate_only: false,
            given,
        }));
        let retention =
            |it: &Standby| it.image.topic("orders").unwrap().given.get("retention_ms").cloned();
        standby.follow("orders", true);
        assert_eq!(retention(&standby), None);
        if has_caught_up {
            standby
                .change(&ChangeMirror::Complete { topics: vec![(standby.orders().topic_id, 1)] });
        }
        standby.promote(None, &[]);
        assert_eq!(retention(&standby).is_none(), has_caught_up);
        assert_eq!(standby.image.mirrors.facts.all(), vec![]);
    }
}

#[test]
fn the_guard_of_schema_ids_needs_level_6_and_survives_a_snapshot() {
    let mut standby = Standby::new(&[]);
    let withhold =
        || FactChange::Clearance { mirror: EAST.to_owned(), clearance: Clearance::Withheld };
    assert_eq!(standby.image.has_mirror_change(&ChangeMirror::Facts(withhold())), Ok(true));
    standby.commit(&[Record::LevelRaised { level: FeatureLevel::V6 }]);
    standby.note(FactChange::AllowIdOverlap { mirror: EAST.to_owned() });
    standby.note(withhold());
    let opened = Image::from_snapshot(&standby.image.to_snapshot()).unwrap();
    assert_eq!(
        opened.id_guard(EAST),
        IdGuard { clearance: Clearance::Withheld, allows_overlap: true }
    );
}
