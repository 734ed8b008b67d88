//! The damage that a broker has detected in its replicas.

use tidemark_protocol::{
    BrokerId,
    messages::{DescribeDamageRequest, DescribeDamageResponse},
};

use super::Admin;
use crate::error::{ConnectError, RequestError};

impl Admin {
    /// Asks a broker that is in the cached metadata.
    pub(crate) async fn describe_damage(
        &self,
        id: BrokerId,
    ) -> Result<DescribeDamageResponse, RequestError> {
        let known = self.cluster.metadata();
        let address = known.broker(id).ok_or(ConnectError::UnknownBroker { broker: id })?;
        self.cluster.ask_at(address, &DescribeDamageRequest::default(), self.deadline()).await
    }
}
