//! Checks that the listed brokers are in contact with the source's controller.
//!
//! Brokers that are cut off may list only each other, and then no witness contradicts them. But they
//! cannot forward a request. Kafka checks its ACL on the controller, so a denial proves the contact
//! too. Tidemark checks it first.

use std::time::Duration;

use tidemark_mirror::kafka::{DescribeQuorum, ReadState};
use tidemark_protocol::{kafka::ResponseError, messages::StateRequest};
use tokio::time::{Instant, timeout};

use super::Client;
use crate::mirror::connection::error_name;

const TIMEOUT: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(30);
/// The source may log each denial.
const INTERVAL_AFTER_DENIAL: Duration = Duration::from_mins(5);

impl Client {
    /// Like [`Self::confirm_controller`], for periodic work.
    pub(in crate::mirror) async fn watch_controller(&mut self) -> Result<(), String> {
        if Instant::now() >= self.controller_due {
            self.ask_controller().await?;
        }
        Ok(())
    }

    pub(in crate::mirror) async fn confirm_controller(&mut self) -> Result<(), String> {
        if self.ask_controller().await? {
            return Ok(());
        }
        Err("the source may be outdated, and its user is not allowed to check that; grant it \
             `describe cluster` there"
            .to_owned())
    }

    /// Returns `false` if the request was denied before it was forwarded.
    async fn ask_controller(&mut self) -> Result<bool, String> {
        let mut is_tidemark = false;
        let addresses = self.cluster.brokers.values();
        let address = addresses.clone().cycle().nth(self.turn % addresses.len().max(1));
        let address = address.ok_or("the source lists no broker")?;
        let asking = async {
            let mut connection = self.origin.connect(&self.node, address).await?;
            is_tidemark =
                connection.version(&ReadState::new(StateRequest::Users { known: None })).is_ok();
            match connection.version(&DescribeQuorum) {
                Ok(_) => connection.call(DescribeQuorum).await,
                // A source without KRaft forwards nothing.
                Err(_unsupported) => Ok(0),
            }
        };
        let outcome = timeout(TIMEOUT, asking).await;
        let why = match outcome {
            Ok(Ok(error))
                if ResponseError::try_from_code(error).is_some_and(|it| it.is_retriable()) =>
            {
                error_name(error)
            }
            Ok(Ok(error)) => {
                let interval = if error == 0 { INTERVAL } else { INTERVAL_AFTER_DENIAL };
                self.controller_due = Instant::now() + interval;
                return Ok(error == 0 || !is_tidemark);
            }
            Ok(Err(why)) => why,
            Err(_elapsed) => "no response".to_owned(),
        };
        let (host, port) = address;
        Err(format!(
            "the source's broker at {host}:{port} may be outdated, because it does not reach its \
             controller ({why}); repair the source, or add a bootstrap server that does"
        ))
    }
}
