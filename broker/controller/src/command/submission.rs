//! The submission that a node sends to the active controller, and its encoding.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    ErrorCode, Failure,
    limits::{REQUEST_PARTITIONS_MAX, TOPIC_PARTITIONS_MAX},
    messagepack::{self, MessageError},
};

use super::{Command, encode};
use crate::{
    ControllerMachine, Quorum, balancing::ChangeBalancing, election::ElectCompared,
    feature_level::FeatureLevel, group_settings::ChangeGroupSettings, listeners::SetListeners,
    mirror::ChangeMirror, moves::CompleteMoves, tiering::ChangeTiering,
    topic_defaults::ChangeTopicDefaults, upgrade::RaiseLevel,
};

/// Any request to the active controller. Variants are sent by name. Only a [`Command`] has a response;
/// the sender of any other reads the outcome from the metadata, and asks again if leadership changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Submission {
    Command(Command),
    RaiseFeatureLevel(RaiseLevel),
    SetListeners(SetListeners),
    ChangeTiering(ChangeTiering),
    ChangeMirror(ChangeMirror),
    ChangeGroupSettings(ChangeGroupSettings),
    ElectCompared(ElectCompared),
    ChangeTopicDefaults(ChangeTopicDefaults),
    ChangeBalancing(ChangeBalancing),
    CompleteMoves(CompleteMoves),
    /// Sets or removes the pin that keeps the feature level from rising by itself.
    PinFeatureLevel(bool),
}

/// A submission other than a command, on the wire. A controller below `level` refuses it.
#[derive(Serialize, Deserialize)]
struct Envelope<S> {
    level: FeatureLevel,
    submission: S,
}

impl Submission {
    /// The level that the active controller must support to understand the submission.
    pub fn controller_level(&self) -> FeatureLevel {
        match self {
            Self::RaiseFeatureLevel(raise) => raise.level,
            Self::PinFeatureLevel(_) => FeatureLevel::V6,
            _ => FeatureLevel::MINIMUM,
        }
    }

    /// Encodes the submission for other nodes.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Command(command) => encode(command),
            submission => encode(&Envelope { level: self.controller_level(), submission }),
        }
    }

    /// Decodes what [`Submission::encode`] wrote; refuses any other bytes, and a submission that
    /// needs a level which this build does not support.
    pub fn decode(bytes: &[u8]) -> Result<Self, MessageError> {
        let as_command = messagepack::decode(bytes, REQUEST_PARTITIONS_MAX);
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

impl<Q: Quorum> ControllerMachine<Q> {
    /// Proposes a submission whose outcome its sender reads from the metadata. A [`Command`] has a
    /// response, so it is passed to [`Self::step`] instead.
    pub fn submit(&mut self, now_ms: u64, submission: &Submission) -> Result<(), Failure> {
        match submission {
            Submission::RaiseFeatureLevel(raise) => self.raise_level(now_ms, raise.level),
            Submission::PinFeatureLevel(is_pinned) => {
                self.propose_decided(now_ms, |image| Ok(image.decide_pin(*is_pinned)))
            }
            Submission::SetListeners(command) => {
                self.propose_decided(now_ms, |image| image.decide_listeners(command))
            }
            Submission::ChangeTiering(change) => {
                self.propose_decided(now_ms, |image| image.decide_tiering(change))
            }
            Submission::ChangeMirror(change) => {
                self.propose_decided(now_ms, |image| image.decide_mirror(change))
            }
            Submission::ChangeGroupSettings(change) => {
                self.propose_decided(now_ms, |image| image.decide_group_settings(change))
            }
            Submission::ChangeTopicDefaults(change) => {
                self.propose_decided(now_ms, |image| image.decide_topic_defaults(change))
            }
            Submission::ChangeBalancing(change) => {
                self.propose_decided(now_ms, |image| image.decide_balancing(change))
            }
            Submission::ElectCompared(command) => {
                self.propose_decided(now_ms, |image| image.decide_compared(command))
            }
            Submission::CompleteMoves(command) => {
                self.propose_decided(now_ms, |image| image.decide_verified(command))
            }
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
        Submission::RaiseFeatureLevel(RaiseLevel::to(FeatureLevel::new(number).unwrap()))
    }

    #[test]
    fn a_command_is_sent_without_an_envelope() {
        let command = Command::ChangeAccess { changes: Vec::new() };
        let submission = Submission::Command(command.clone());
        assert_eq!(submission.encode(), encode(&command));
        assert_eq!(Submission::decode(&submission.encode()), Ok(submission));
    }

    #[test]
    fn a_controller_refuses_what_needs_a_higher_level() {
        let latest = raise(FeatureLevel::LATEST.number());
        assert_eq!(Submission::decode(&latest.encode()), Ok(latest));
        let refused = Submission::decode(&raise(200).encode()).unwrap_err();
        assert_eq!(refused.to_string(), "it needs feature level 200");
    }
}
