//! The addresses of brokers' additional listeners.
//!
//! A registration has room for one address, so the others follow in a record of their own.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{BrokerId, ErrorCode, Failure};

use crate::{command::BrokerRun, definitions::Listeners, image::Image, record::Record};

/// Most additional listeners of a broker.
pub const LISTENERS_MAX: usize = 8;
/// Longest name or address: a DNS name and a port.
const TEXT_BYTES_MAX: usize = 259;

/// Replaces all additional listeners of a broker. They outlive its process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetListeners {
    pub run: BrokerRun,
    pub listeners: Listeners,
}

impl SetListeners {
    pub fn new(run: BrokerRun, listeners: Listeners) -> Self {
        Self { run, listeners }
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
    ) -> Result<Vec<Record>, Failure> {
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
        let (broker_id, listeners) = (run.broker_id, listeners.clone());
        Ok(vec![Record::ListenersChanged { broker_id, listeners }])
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::DirectoryId;

    use super::*;
    use crate::IncarnationId;

    #[test]
    fn listeners_survive_a_snapshot_and_leave_with_their_broker() {
        let mut image = Image::default().raised_to_minimum();
        let registered = Record::BrokerRegistered {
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
        assert_eq!(Image::from_snapshot(&image.to_snapshot()).unwrap(), image);
        assert_eq!(image.decide_listeners(&set), Ok(vec![]));

        image.apply(2, &[Record::BrokerUnregistered { broker_id: 2 }]).unwrap();
        assert_eq!(image.listener(2, "outside"), None);
    }
}
