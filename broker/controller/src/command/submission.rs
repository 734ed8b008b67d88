//! The submission that a node sends to the active controller. It is encoded so that an older
//! controller either understands all of it or rejects it.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    ErrorCode, Failure,
    limits::TOPIC_PARTITIONS_MAX,
    messagepack::{self, MessageError},
};

use super::{Command, encode};
use crate::{
    ControllerMachine, Quorum,
    balancing::{BALANCING, ChangeBalancing},
    election::ElectCompared,
    feature_level::{Feature, FeatureLevel},
    group_settings::{ChangeGroupSettings, SHARE_GROUPS},
    listeners::{LISTENERS, SetListeners},
    mirror::{ChangeMirror, MIRRORS},
    moves::CompleteMoves,
    tiering::{ChangeTiering, TIERING},
    topic_defaults::{ChangeTopicDefaults, TOPIC_DEFAULTS},
};

/// Any request to the active controller. New kinds of request become variants here, because the
/// variants of [`Command`] are a wire format that older controllers read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Submission {
    Command(Command),
    /// See [`ControllerMachine::raise_feature_level`](crate::ControllerMachine::raise_feature_level).
    RaiseFeatureLevel(Feature),
    /// See [`ControllerMachine::set_listeners`](crate::ControllerMachine::set_listeners).
    SetListeners(SetListeners),
    /// See [`ControllerMachine::change_tiering`](crate::ControllerMachine::change_tiering).
    ChangeTiering(ChangeTiering),
    /// See [`ControllerMachine::change_mirror`](crate::ControllerMachine::change_mirror).
    ChangeMirror(ChangeMirror),
    /// See [`ControllerMachine::change_group_settings`](crate::ControllerMachine::change_group_settings).
    ChangeGroupSettings(ChangeGroupSettings),
    /// See [`ControllerMachine::elect_compared`](crate::ControllerMachine::elect_compared). It needs no
    /// feature level, but controllers of earlier releases cannot decode it.
    #[doc(hidden)]
    ElectCompared(ElectCompared),
    /// See [`ControllerMachine::change_topic_defaults`](crate::ControllerMachine::change_topic_defaults).
    #[doc(hidden)]
    ChangeTopicDefaults(ChangeTopicDefaults),
    /// See [`ControllerMachine::change_balancing`](crate::ControllerMachine::change_balancing).
    #[doc(hidden)]
    ChangeBalancing(ChangeBalancing),
    /// See [`ControllerMachine::complete_moves`](crate::ControllerMachine::complete_moves). It needs no
    /// feature level, but controllers of earlier releases cannot decode it.
    #[doc(hidden)]
    CompleteMoves(CompleteMoves),
}

/// A submission that needs level 3 or later, on the wire. Controllers of lower levels cannot decode it.
#[derive(Serialize, Deserialize)]
struct Envelope<S> {
    level: FeatureLevel,
    submission: S,
}

impl Submission {
    /// The feature of level 3 or later that the submission needs, if any.
    pub fn gated_feature(&self) -> Option<Feature> {
        match self {
            Self::Command(command) => {
                command.required_feature().filter(|feature| feature.level() > FeatureLevel::V2)
            }
            Self::RaiseFeatureLevel(feature) => Some(feature.clone()),
            Self::SetListeners(_) => Some(LISTENERS),
            Self::ChangeTiering(_) => Some(TIERING),
            Self::ChangeMirror(_) => Some(MIRRORS),
            Self::ChangeGroupSettings(_) => Some(SHARE_GROUPS),
            Self::ChangeTopicDefaults(_) => Some(TOPIC_DEFAULTS),
            Self::ChangeBalancing(_) => Some(BALANCING),
            Self::ElectCompared(_) | Self::CompleteMoves(_) => None,
        }
    }

    /// Encodes the submission for other nodes: as a plain [`Command`] if level 2 suffices for it.
    pub fn encode(&self) -> Vec<u8> {
        match (self, self.gated_feature()) {
            (Self::Command(command), None) => command.encode(),
            (submission, feature) => {
                let level = feature.map_or(FeatureLevel::V3, |feature| feature.level());
                encode(&Envelope { level, submission })
            }
        }
    }

    /// Decodes what [`Submission::encode`] wrote; refuses any other bytes, and a submission that
    /// needs a level which this build does not support.
    pub fn decode(bytes: &[u8]) -> Result<Self, MessageError> {
        let as_command = Command::decode(bytes);
        let Err(error) = as_command else { return as_command.map(Self::Command) };
        match messagepack::decode(bytes, TOPIC_PARTITIONS_MAX as usize) {
            Ok(Envelope { level, submission }) if level <= FeatureLevel::LATEST => Ok(submission),
            Ok(Envelope { level, .. }) => {
                Err(MessageError::Malformed(format!("it needs feature level {level}")))
            }
            Err(_also) => Err(error),
        }
    }
}

#[doc(hidden)]
impl<Q: Quorum> ControllerMachine<Q> {
    /// Proposes a submission whose outcome its sender reads from the metadata. A [`Command`] has a
    /// response, so it is passed to [`Self::step`] instead.
    pub fn submit(&mut self, now_ms: u64, submission: &Submission) -> Result<(), Failure> {
        match submission {
            Submission::RaiseFeatureLevel(feature) => self.raise_feature_level(now_ms, feature),
            Submission::SetListeners(command) => self.set_listeners(now_ms, command),
            Submission::ChangeTiering(change) => self.change_tiering(now_ms, change),
            Submission::ChangeMirror(change) => self.change_mirror(now_ms, change),
            Submission::ChangeGroupSettings(change) => self.change_group_settings(now_ms, change),
            Submission::ChangeTopicDefaults(change) => self.change_topic_defaults(now_ms, change),
            Submission::ChangeBalancing(change) => self.change_balancing(now_ms, change),
            Submission::ElectCompared(command) => self.elect_compared(now_ms, command),
            Submission::CompleteMoves(command) => self.complete_moves(now_ms, command),
            Submission::Command(_) => {
                let message = format!("the controller does not handle {submission:?}");
                Err(Failure::new(ErrorCode::InvalidRequest, message))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raise(number: u8) -> Submission {
        Submission::RaiseFeatureLevel(Feature::new(FeatureLevel::new(number).unwrap(), "tests"))
    }

    #[test]
    fn older_controllers_read_what_needs_no_new_level() {
        let command = Command::ChangeAccess { changes: Vec::new() };
        let submission = Submission::Command(command.clone());
        assert_eq!(Command::decode(&submission.encode()), Ok(command));
        assert_eq!(Submission::decode(&submission.encode()), Ok(submission));
    }

    #[test]
    fn older_controllers_refuse_what_needs_a_new_level() {
        let latest = raise(FeatureLevel::LATEST.number());
        Command::decode(&latest.encode()).unwrap_err();
        assert_eq!(Submission::decode(&latest.encode()), Ok(latest));
        let refused = Submission::decode(&raise(200).encode()).unwrap_err();
        assert_eq!(refused.to_string(), "it needs feature level 200");
    }
}
