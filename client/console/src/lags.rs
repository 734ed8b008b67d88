//! Time series of lag over the last hour, for each group that the serving broker coordinates.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::PoisonError,
};

use axum::extract::Query;
use serde::Serialize;
use tidemark_protocol::messages::{Operation, ResourceKind};

use crate::{
    failure::{Answer, answer},
    groups::Name,
    history::{INTERVAL, POINTS_MAX},
    session::Session,
};

/// Groups with a curve: 4 MiB at most. Further ones have none until others are gone for an hour.
const GROUPS_MAX: usize = 1_000;

/// Unread records of each group, oldest first. `None`: the group was not measured here.
#[derive(Debug, Default)]
pub(crate) struct Lags {
    groups: BTreeMap<String, VecDeque<Option<u64>>>,
}

impl Lags {
    pub(crate) fn record(&mut self, measured: impl Iterator<Item = (String, u64)>) {
        for points in self.groups.values_mut() {
            if points.len() == POINTS_MAX {
                points.pop_front();
            }
            points.push_back(None);
        }
        for (group, records) in measured {
            if let Some(points) = self.groups.get_mut(&group) {
                points.pop_back();
                points.push_back(Some(records));
            } else if self.groups.len() < GROUPS_MAX {
                self.groups.insert(group, [Some(records)].into());
            }
        }
        self.groups.retain(|_, points| points.iter().any(Option::is_some));
    }
}

#[derive(Serialize)]
struct Curve<'a> {
    interval_ms: u128,
    points: Option<&'a VecDeque<Option<u64>>>,
}

/// A curve adds up all topics of its group, also those that the user may not describe. So it needs the
/// right that shows the same numbers in `/metrics`, besides that to the group.
pub(crate) async fn show(session: Session, Query(query): Query<Name>) -> Answer {
    let lags = session.console.shared.lags.lock().unwrap_or_else(PoisonError::into_inner);
    let is_allowed = session.may_describe_cluster()
        && session.may(Operation::Describe, ResourceKind::Group, &query.name);
    let points = lags.groups.get(&query.name).filter(|_| is_allowed);
    answer(&Curve { interval_ms: INTERVAL.as_millis(), points })
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::ActForRequest;

    use super::*;
    use crate::{Access, Console, User};

    #[tokio::test]
    async fn a_curve_needs_the_rights_to_the_cluster_and_the_group() {
        use ResourceKind::{Cluster, Group};

        let console = Console::new(Access::Overview, 1, || None);
        console.record_lags([("hr".to_owned(), 7)].into_iter());
        for (allowed, points) in
            [(&[Cluster, Group][..], "[7]"), (&[Cluster], "null"), (&[Group], "null")]
        {
            let principal = ActForRequest::user("shop", [10, 0, 0, 1].into());
            let user = Some(User::new(principal, move |_, kind, _| allowed.contains(&kind)));
            let session = Session { console: console.clone(), user };
            let response = show(session, Query(Name { name: "hr".to_owned() })).await.unwrap();
            let body = axum::body::to_bytes(response.into_body(), 1024).await.unwrap();
            assert_eq!(
                body,
                format!(r#"{{"interval_ms":10000,"points":{points}}}"#),
                "{allowed:?}"
            );
        }
    }

    #[test]
    fn a_group_that_is_gone_for_an_hour_makes_room_for_another() {
        let name = |n: usize| format!("group-{n}");
        let mut lags = Lags::default();
        lags.record((0..=GROUPS_MAX).map(|n| (name(n), 7)));
        assert_eq!(lags.groups.len(), GROUPS_MAX);
        for n in 1..POINTS_MAX as u64 {
            lags.record([(name(1), n)].into_iter());
        }
        assert_eq!(lags.groups.len(), GROUPS_MAX);
        lags.record([(name(GROUPS_MAX), 5)].into_iter());
        assert_eq!(lags.groups.len(), 1, "the last point of the others has gone");
        let points = &lags.groups[&name(1)];
        assert_eq!((points.len(), points[0], points[POINTS_MAX - 1]), (POINTS_MAX, Some(1), None));
        lags.record([(name(GROUPS_MAX), 5)].into_iter());
        assert_eq!(lags.groups[&name(GROUPS_MAX)], [Some(5)]);
    }
}
