//! How large a difference between two brokers must be to count, and whether a shift would cause one.

use super::model::{Model, Resource, Shift};

/// Smaller differences in bytes, and in bytes per second, are never worth a move.
const DIFFERENCE_MIN: f64 = 1_048_576.0;
/// A replica with less than this fraction of the average load counts as having none.
const NEGLIGIBLE: f64 = 0.01;

/// How even the brokers have to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Precision {
    /// For an operator's command: like `Close`, but counts may differ by only one.
    Exact,
    /// For a balancer that has begun to move partitions.
    Close,
    /// For a balancer at rest. The distance to `Close` keeps noise from starting it again.
    Loose,
}

impl Precision {
    /// The difference in level that two brokers may have.
    fn tolerance(self, resource: Resource, mean: f64) -> f64 {
        let (close, loose, least) = match resource {
            Resource::Disk => (0.05, 0.09, DIFFERENCE_MIN),
            Resource::Traffic => (0.15, 0.3, DIFFERENCE_MIN),
            Resource::Replicas | Resource::Leaders if self == Self::Exact => return 1.0,
            Resource::Replicas | Resource::Leaders => (0.1, 0.2, 1.0),
        };
        let tolerance = (close * mean).max(least);
        if self == Self::Loose { tolerance * loose / close } else { tolerance }
    }
}

/// The reference values of one resource.
#[derive(Debug)]
pub(super) struct Scale {
    resource: Resource,
    pub(super) mean: f64,
    /// Racks differ if every partition needs a replica in each, but they have unequal numbers of brokers.
    rack_means: Vec<f64>,
    pub(super) tolerance: f64,
    /// Half of the tolerance of [`Precision::Close`].
    margin: f64,
    /// How much less than the difference an overshoot must be. At rest, more than noise can explain.
    gain: f64,
    negligible: f64,
    is_worth_balancing: bool,
}

impl Scale {
    /// At rest, the tolerance for traffic is multiplied by `noise`; see `Rules::noise`.
    pub(super) fn of(
        model: &Model<'_>,
        resource: Resource,
        precision: Precision,
        noise: f64,
    ) -> Self {
        let mean = model.mean(resource, None);
        let racks = model.brokers.iter().map(|broker| broker.rack + 1).max().unwrap_or(0);
        let tolerance = precision.tolerance(resource, mean);
        let margin = tolerance.min(Precision::Close.tolerance(resource, mean)) / 2.0;
        let is_worth_balancing = mean > tolerance;
        let is_noisy = precision == Precision::Loose && resource == Resource::Traffic;
        let tolerance = if is_noisy { tolerance * noise } else { tolerance };
        Self {
            resource,
            mean,
            rack_means: (0..racks).map(|rack| model.mean(resource, Some(rack))).collect(),
            tolerance,
            margin,
            gain: if is_noisy { 2.0 * tolerance } else { margin },
            negligible: NEGLIGIBLE * mean / model.mean(Resource::Replicas, None).max(1.0),
            is_worth_balancing,
        }
    }

    /// The levels of the two brokers before and after a shift. `None`: it moves next to nothing.
    fn levels(&self, model: &Model<'_>, shift: Shift) -> Option<[(f64, f64); 2]> {
        let (resource, amount) = (self.resource, model.amount(shift, self.resource));
        if amount <= self.negligible {
            return None;
        }
        let (from, to) = (&model.brokers[shift.from], &model.brokers[shift.to]);
        let (gives, takes) = (from.level(resource), to.level(resource));
        let after = (gives - from.scaled(resource, amount), takes + to.scaled(resource, amount));
        Some([(gives, takes), after])
    }

    /// Whether the shift brings its brokers closer. If it overshoots, the remaining difference must be
    /// so much smaller that noise does not call for the opposite shift.
    pub(super) fn is_improved(&self, model: &Model<'_>, shift: Shift) -> bool {
        let Some([before, after]) = self.levels(model, shift) else { return false };
        after.1 - after.0 <= before.0 - before.1 - self.gain
    }

    /// Whether a shift for a later goal would give this one new work: it takes its brokers further apart,
    /// and one of them ends up away from the mean.
    pub(super) fn is_disturbed(&self, model: &Model<'_>, shift: Shift) -> bool {
        let Some([before, after]) = self.levels(model, shift) else { return false };
        let mean = self.mean_for(model, shift.from, shift.to);
        after.1 - after.0 > before.0 - before.1
            && (after.0 < mean - self.margin || after.1 > mean + self.margin)
    }

    /// Whether there is enough of the resource to balance, and the shift moves some.
    pub(super) fn is_affected(&self, model: &Model<'_>, shift: Shift) -> bool {
        self.is_worth_balancing && self.levels(model, shift).is_some()
    }

    /// The level that two brokers should approach.
    pub(super) fn mean_for(&self, model: &Model<'_>, one: usize, other: usize) -> f64 {
        let rack = model.brokers[one].rack;
        if rack == model.brokers[other].rack { self.rack_means[rack] } else { self.mean }
    }
}
