//! Lag over the last hour: samples of the groups that the serving broker coordinates, and the chart
//! of a group across all its coordinators.

use std::collections::{BTreeMap, VecDeque};

use axum::extract::Query;
use tidemark_protocol::messages::{LagSample, Operation, ResourceKind};
use tokio::time::Instant;

use crate::{
    failure::{Outcome, respond},
    groups::Name,
    samples::{Chart, POINTS_MAX, Samples, latest_at, millis, point_ages},
    session::Session,
};

/// Groups with a curve: 4 MiB at most. Further ones have none until others are gone for an hour.
const GROUPS_MAX: usize = 1_000;

/// Unread records of each group, oldest first. `None`: the group was not measured here.
#[derive(Debug, Default)]
pub(crate) struct Lags {
    groups: BTreeMap<String, VecDeque<Option<u64>>>,
    /// When the points were recorded. Every group's last point belongs to the last time.
    times: VecDeque<Instant>,
}

/// The unread records of one group.
pub(crate) struct GroupLag {
    pub(crate) group: String,
    pub(crate) records: u64,
}

impl Lags {
    pub(crate) fn record(&mut self, measured: impl Iterator<Item = GroupLag>) {
        if self.times.len() == POINTS_MAX {
            self.times.pop_front();
        }
        self.times.push_back(Instant::now());
        for points in self.groups.values_mut() {
            if points.len() == POINTS_MAX {
                points.pop_front();
            }
            points.push_back(None);
        }
        for GroupLag { group, records } in measured {
            if let Some(points) = self.groups.get_mut(&group) {
                points.pop_back();
                points.push_back(Some(records));
            } else if self.groups.len() < GROUPS_MAX {
                self.groups.insert(group, [Some(records)].into());
            }
        }
        self.groups.retain(|_, points| points.iter().any(Option::is_some));
    }

    pub(crate) fn samples(&self, group: &str) -> Vec<LagSample> {
        let Some(points) = self.groups.get(group) else { return Vec::new() };
        let (now, times) = (Instant::now(), self.times.range(self.times.len() - points.len()..));
        let ages = times.map(|at| millis(now.duration_since(*at)));
        ages.zip(points)
            .filter_map(|(age, records)| Some(LagSample::new(age, (*records)?)))
            .collect()
    }
}

/// Joins the samples of successive coordinators. Where two overlap, the newer sample counts.
fn merge(Samples { brokers, .. }: &Samples) -> Vec<Option<u64>> {
    let ages = brokers.iter().flat_map(|(_, it)| &it.lag).map(|sample| sample.age_ms);
    let point = |age_ms| {
        let each = brokers.iter().filter_map(|(_, it)| latest_at(&it.lag, |it| it.age_ms, age_ms));
        each.min_by_key(|sample| sample.age_ms).map(|sample| sample.records)
    };
    point_ages(ages).map(point).collect()
}

/// A curve adds up all topics of its group, also those that the user may not describe. So it needs the
/// right that shows the same numbers in `/metrics`, besides that to the group.
pub(crate) async fn show(session: Session, Query(query): Query<Name>) -> Outcome {
    let is_allowed = session.may_describe_cluster()
        && session.may(Operation::Describe, ResourceKind::Group, &query.name);
    let samples = if is_allowed {
        Samples::collect(&session, Some(&query.name)).await
    } else {
        Samples::default()
    };
    let points = Some(merge(&samples)).filter(|points| !points.is_empty());
    respond(&Chart::new(points, samples.notes))
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::ActForRequest;

    use super::*;
    use crate::{Console, Level, User};

    #[tokio::test]
    async fn a_curve_needs_the_rights_to_the_cluster_and_the_group() {
        use ResourceKind::{Cluster, Group};

        let console = Console::new(Level::Overview, 1, || None, None);
        console.record_lags([("hr".to_owned(), 7)].into_iter());
        for (allowed, points) in
            [(&[Cluster, Group][..], "[7]"), (&[Cluster], "null"), (&[Group], "null")]
        {
            let principal = ActForRequest::user("shop", [10, 0, 0, 1].into());
            let user = Some(User::new(principal, move |_, kind, _| allowed.contains(&kind)));
            let session = Session { console: console.clone(), user, actor: None };
            let response = show(session, Query(Name { name: "hr".to_owned() })).await.unwrap();
            let body = axum::body::to_bytes(response.into_body(), 1024).await.unwrap();
            let chart: serde_json::Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(chart["points"].to_string(), points, "{allowed:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_curve_follows_its_group_from_one_coordinator_to_the_next() {
        let consoles = [1, 2].map(|id| (id, Console::new(Level::Overview, id, || None, None)));
        for (records, coordinator) in (10..).zip([1, 1, 2, 2, 0, 0, 0, 1]) {
            tokio::time::advance(Console::record_interval()).await;
            for (id, console) in &consoles {
                let measured = (*id == coordinator).then(|| ("hr".to_owned(), records));
                console.record_lags(measured.into_iter());
            }
        }
        let brokers = consoles.map(|(id, console)| (id, console.samples(Some("hr")))).into();
        let points = merge(&Samples { brokers, notes: Vec::new() });
        assert_eq!(points[..5], [10, 11, 12, 13, 13].map(Some));
        assert_eq!(points[5..], [None, None, Some(17)]);
    }

    #[test]
    fn a_group_that_is_gone_for_an_hour_makes_room_for_another() {
        let name = |n: usize| format!("group-{n}");
        let mut lags = Lags::default();
        lags.record((0..=GROUPS_MAX).map(|n| GroupLag { group: name(n), records: 7 }));
        assert_eq!(lags.groups.len(), GROUPS_MAX);
        for n in 1..POINTS_MAX as u64 {
            lags.record([GroupLag { group: name(1), records: n }].into_iter());
        }
        assert_eq!(lags.groups.len(), GROUPS_MAX);
        lags.record([GroupLag { group: name(GROUPS_MAX), records: 5 }].into_iter());
        assert_eq!(lags.groups.len(), 1, "the last point of the others has gone");
        let points = &lags.groups[&name(1)];
        assert_eq!((points.len(), points[0], points[POINTS_MAX - 1]), (POINTS_MAX, Some(1), None));
        lags.record([GroupLag { group: name(GROUPS_MAX), records: 5 }].into_iter());
        assert_eq!(lags.groups[&name(GROUPS_MAX)], [Some(5)]);
    }
}
