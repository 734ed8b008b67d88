//! Decides whether a restore keeps `leader_racks`. The names belong to the source's racks, and this
//! cluster may be in another region.

use std::fmt::Display;

use tidemark_controller::{Image, LeaderRacks, names::quote, settings::LEADER_RACKS};
use tidemark_protocol::messages::TopicSettings;

use super::Restore;

/// Removes the setting, with a warning, if it cannot have an effect here. This cluster's default then
/// applies.
pub(super) fn adapt(
    restore: &Restore<'_>,
    image: &Image,
    owner: impl Display,
    settings: &mut TopicSettings,
) {
    let racks = LeaderRacks::of(settings);
    if racks.is_empty() || racks.names().any(|rack| image.has_rack(rack)) {
        return;
    }
    if let Some(value) = settings.remove(LEADER_RACKS) {
        let value = quote(&value);
        let why = "no broker here has one of these racks";
        restore.report.warn(format!("{owner} is restored without {LEADER_RACKS}={value}: {why}"));
    }
}
