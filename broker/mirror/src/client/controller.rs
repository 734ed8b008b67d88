//! Checks that the listed brokers are in contact with the source's controller.
//!
//! Brokers that are cut off may list only each other, and then no witness contradicts them. But they
//! cannot forward a request. Only a response that comes from the controller confirms the contact.
//! Kafka checks the ACL on its controller, so its denial is one. Tidemark checks the ACL first.

use std::time::Duration;

use tidemark_mirror_core::{
    kafka::DescribeQuorum,
    verdict::{Finding, Kind},
};
use tidemark_protocol::kafka::ResponseError;
use tokio::time::{Instant, timeout};

use super::Client;
use crate::connection::error_name;

const TIMEOUT: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(10);
/// The source may log each denial.
const INTERVAL_AFTER_DENIAL: Duration = Duration::from_secs(30);

const DENIED: &str = "the lag is unconfirmed, because the source's user may not check whether \
                      its brokers are cut off; grant it `describe cluster` there";

/// What a response says of a broker's contact with its controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    Confirmed,
    /// The broker has denied the request without forwarding it.
    Denied,
    /// The source forwards nothing, because it is older than that request.
    Unsupported,
}

/// The last check that got a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct ControllerCheck {
    contact: Contact,
    expires: Instant,
}

impl Client {
    /// Repeats the check if it has expired. Returns a finding for the mirror's status.
    pub(crate) async fn watch_controller(&mut self) -> Result<Option<Finding>, String> {
        let contact = match self.controller_check.filter(|it| Instant::now() < it.expires) {
            Some(check) => check.contact,
            None => self.ask_controller().await?,
        };
        Ok((contact == Contact::Denied).then(|| Kind::RightMissing.of_mirror(DENIED)))
    }

    /// Checks before a planned promotion.
    pub(crate) async fn confirm_controller(&mut self) -> Option<Finding> {
        match self.ask_controller().await {
            Err(why) => Some(Kind::Unavailable.of_mirror(why)),
            Ok(Contact::Confirmed) => None,
            Ok(Contact::Denied) => Some(Kind::RightMissing.of_mirror(DENIED)),
            Ok(Contact::Unsupported) => Some(Kind::Caveat.of_mirror(format!(
                "the source is too old to confirm that its brokers are not cut off; records may \
                 be missing if it has more running brokers than the {} that it lists",
                self.cluster.brokers.len()
            ))),
        }
    }

    async fn ask_controller(&mut self) -> Result<Contact, String> {
        let addresses = self.cluster.brokers.values();
        let address = addresses.clone().cycle().nth(self.turn % addresses.len().max(1));
        let address = address.ok_or("the source lists no broker")?;
        let valid_for =
            |interval, contact| Ok(ControllerCheck { contact, expires: Instant::now() + interval });
        let asking = async {
            let mut connection = self.origin.connect(&self.node, address).await?;
            if connection.version(&DescribeQuorum).is_err() {
                return valid_for(INTERVAL, Contact::Unsupported);
            }
            let code = connection.call(DescribeQuorum).await?;
            match ResponseError::try_from_code(code) {
                None => valid_for(INTERVAL, Contact::Confirmed),
                Some(error) if error.is_retriable() => Err(error_name(code)),
                Some(_) if connection.is_tidemark() => {
                    valid_for(INTERVAL_AFTER_DENIAL, Contact::Denied)
                }
                Some(_) => valid_for(INTERVAL_AFTER_DENIAL, Contact::Confirmed),
            }
        };
        let outcome = timeout(TIMEOUT, asking).await;
        let check = outcome.unwrap_or_else(|_| Err("no response".to_owned())).map_err(|why| {
            let (host, port) = address;
            format!(
                "the source's broker at {host}:{port} may be outdated, because it does not reach \
                 its controller ({why}); repair the source, or add a bootstrap server that does"
            )
        })?;
        Ok(self.controller_check.insert(check).contact)
    }
}
