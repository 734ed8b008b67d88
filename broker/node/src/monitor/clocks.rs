//! Finds the time on which the nodes agree.
//!
//! Invariant: the agreed time never rests on one clock. Either most of the compared clocks are near it,
//! and as many have reached it, or it is that of a peer with which other clocks have agreed earlier.

use tidemark_protocol::TimestampMs;
use tidemark_runtime::clock::OFFSET_MS_MAX;

use super::peers::Report;

/// The time at `now_ms`, when this node's system clock shows `own_ms`. `None`: the clocks decide
/// nothing, so an earlier agreement stays.
pub(crate) fn agreed_time<'a>(
    now_ms: u64,
    own_ms: TimestampMs,
    reports: impl Iterator<Item = &'a Report>,
) -> Option<TimestampMs> {
    let reports: Vec<_> = reports.collect();
    let time = |it: &&Report| it.time_ms(now_ms);
    let mut times: Vec<_> = reports.iter().map(time).chain([own_ms]).collect();
    times.sort_unstable();
    let median = times[(times.len() - 1) / 2];
    let near = times.iter().filter(|it| it.abs_diff(median) <= OFFSET_MS_MAX).count();
    if near > 1 && 2 * near > times.len() {
        return Some(median);
    }
    reports.iter().filter(|it| it.status.is_time_confirmed).map(time).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    fn agreed(own_ms: i64, others: &[i64], are_confirmed: bool) -> Option<i64> {
        let report = |ms: &i64| {
            let mut report = Report::default();
            (report.status.system_time_ms, report.status.is_time_confirmed) = (*ms, are_confirmed);
            report
        };
        agreed_time(0, own_ms, others.iter().map(report).collect::<Vec<_>>().iter())
    }

    #[test]
    fn a_minority_of_clocks_decides_nothing() {
        assert_eq!(agreed(8 * DAY, &[5, 7], false), Some(7));
        assert_eq!(agreed(-8 * DAY, &[5, 7], false), Some(5));
        assert_eq!(agreed(DAY, &[DAY, 5, 6, 7], false), Some(7));
        assert_eq!(agreed(7, &[5], false), Some(5));
        assert_eq!(agreed(5, &[], false), None);
    }

    #[test]
    fn of_two_different_clocks_only_a_confirmed_one_counts() {
        assert_eq!(agreed(DAY, &[5], false), None);
        assert_eq!(agreed(DAY, &[5], true), Some(5));
    }
}
