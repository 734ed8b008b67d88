//! The addresses of brokers' additional listeners.
//!
//! A registration has room for one address, so the others follow in a record of their own. Like the
//! feature level, it is stored as settings of the metadata log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{BrokerId, ErrorCode, Failure, messages::TopicSettings};

use crate::{
    command::BrokerRun,
    definitions::METADATA_TOPIC_ID,
    feature_level::{Feature, FeatureLevel},
    image::Image,
    record::MetadataRecord,
};

/// Most additional listeners of a broker.
pub const LISTENERS_MAX: usize = 8;
/// Longest name or address: a DNS name and a port.
const TEXT_BYTES_MAX: usize = 259;
pub(crate) const LISTENERS: Feature = Feature::new(FeatureLevel::V3, "additional listeners");
/// The setting that names the broker, and the prefix of those that name its listeners.
const BROKER_SETTING: &str = "listeners_of";
const LISTENER_PREFIX: &str = "listener.";

/// Advertised addresses (`host:port`) by listener name.
pub type Listeners = BTreeMap<String, String>;

/// Replaces all additional listeners of a broker. They outlive its process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SetListeners {
    pub run: BrokerRun,
    pub listeners: Listeners,
}

impl SetListeners {
    pub fn new(run: BrokerRun, listeners: Listeners) -> Self {
        Self { run, listeners }
    }
}

impl MetadataRecord {
    /// The broker whose listeners this record replaces, and the new ones.
    pub(crate) fn listeners(&self) -> Option<(BrokerId, Listeners)> {
        let Self::TopicSettingsChanged { topic_id: METADATA_TOPIC_ID, settings, .. } = self else {
            return None;
        };
        let listeners = settings.iter().filter_map(|(key, address)| {
            Some((key.strip_prefix(LISTENER_PREFIX)?.to_owned(), address.clone()))
        });
        Some((settings.get(BROKER_SETTING)?.parse().ok()?, listeners.collect()))
    }
}

impl Image {
    /// The advertised address of a broker's listener, if it has one of that name.
    pub fn listener(&self, broker: BrokerId, name: &str) -> Option<&str> {
        self.listeners.get(&broker)?.get(name).map(String::as_str)
    }

    /// Whether exactly these are the broker's additional listeners.
    pub fn has_listeners(&self, broker: BrokerId, listeners: &Listeners) -> bool {
        self.listeners.get(&broker).map_or(listeners.is_empty(), |known| known == listeners)
    }

    pub(crate) fn decide_listeners(
        &self,
        SetListeners { run, listeners }: &SetListeners,
    ) -> Result<Vec<MetadataRecord>, Failure> {
        self.require_run(run.broker_id, run.broker_epoch)?;
        let mut texts = listeners.keys().chain(listeners.values());
        if listeners.len() > LISTENERS_MAX || texts.any(|text| text.len() > TEXT_BYTES_MAX) {
            let message = format!(
                "a broker can have {LISTENERS_MAX} additional listeners, whose names and addresses \
                 have at most {TEXT_BYTES_MAX} bytes; check `listeners` and `advertised_listeners`"
            );
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        if self.has_listeners(run.broker_id, listeners) {
            return Ok(Vec::new());
        }
        let named =
            listeners.iter().map(|(name, at)| (format!("{LISTENER_PREFIX}{name}"), at.clone()));
        let mut settings: TopicSettings = named.collect();
        settings.insert(BROKER_SETTING.to_owned(), run.broker_id.to_string());
        let topic_id = METADATA_TOPIC_ID;
        let mut records =
            vec![MetadataRecord::TopicSettingsChanged { topic_id, settings, given: None }];
        self.raise_level_for(&mut records);
        Ok(records)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::DirectoryId;

    use super::*;
    use crate::IncarnationId;

    #[test]
    fn listeners_raise_the_level_survive_a_snapshot_and_leave_with_their_broker() {
        let mut image = Image::default();
        let registered = MetadataRecord::BrokerRegistered {
            broker_id: 2,
            incarnation: IncarnationId([2; 16]),
            directory: DirectoryId([2; 16]),
            host: "inside".to_owned(),
            port: 1,
            rack: None,
            supports_access: true,
        };
        image.apply(0, &[registered]).unwrap();
        let run = BrokerRun { broker_id: 2, broker_epoch: 0 };
        assert_eq!(image.decide_listeners(&SetListeners::new(run, Listeners::new())), Ok(vec![]));

        let set = SetListeners::new(run, [("outside".to_owned(), "lb:2".to_owned())].into());
        image.apply(1, &image.decide_listeners(&set).unwrap()).unwrap();
        assert_eq!(image.listener(2, "outside"), Some("lb:2"));
        assert_eq!(image.feature_level(), FeatureLevel::V3);
        assert_eq!(Image::from_snapshot(&image.to_snapshot()).unwrap(), image);
        assert_eq!(image.decide_listeners(&set), Ok(vec![]));

        image.apply(2, &[MetadataRecord::BrokerUnregistered { broker_id: 2 }]).unwrap();
        assert_eq!(image.listener(2, "outside"), None);
    }
}
