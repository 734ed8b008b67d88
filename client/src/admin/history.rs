//! The samples that brokers keep of their last hour.

use std::sync::Arc;

use futures_util::future::{join_all, select_ok};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure,
    messages::{
        DescribeHistoryRequest, DescribeHistoryResponse, MetadataRequest, MetadataResponse,
    },
};

use super::Admin;
use crate::{
    cluster::Target,
    error::{AdminError, ConnectError, RequestError},
};

impl Admin {
    /// Asks all brokers concurrently for their samples of the last hour: those of a group's lag, or
    /// without `group` those of the traffic.
    ///
    /// A fenced broker is not asked, and is listed with the error `NotReady`.
    ///
    /// # Errors
    /// When no bootstrap broker responds.
    pub async fn describe_history(
        &self,
        group: Option<&str>,
    ) -> Result<Vec<(BrokerId, Result<DescribeHistoryResponse, AdminError>)>, AdminError> {
        let call = self.begin_call();
        let (bootstrap, metadata) = call.brokers_from_bootstrap().await?;
        let (brokers, responder) = (metadata.brokers.clone(), metadata.broker_id);
        let known = self.cluster.update_metadata(metadata, &[]);
        let request = DescribeHistoryRequest::new(group);
        let ask = async |id: BrokerId, is_fenced: bool| {
            let address = if id == responder {
                &bootstrap
            } else if is_fenced {
                let failure = Failure::new(ErrorCode::NotReady, format!("broker {id} is fenced"));
                return Err(RequestError::Refused(failure));
            } else {
                known.broker(id).ok_or(ConnectError::UnknownBroker { broker: id })?
            };
            self.cluster.ask_at(address, &request, call.deadline()).await
        };
        let asked = join_all(brokers.iter().map(|broker| ask(broker.id, broker.fenced))).await;
        let asked = asked.into_iter().map(|answer| answer.map_err(AdminError::from));
        Ok(brokers.iter().map(|broker| broker.id).zip(asked).collect())
    }

    /// The brokers, and the bootstrap address that listed them.
    async fn brokers_from_bootstrap(&self) -> Result<(Arc<str>, MetadataResponse), AdminError> {
        let ask = async |address: Arc<str>| {
            let request = MetadataRequest::NO_TOPICS;
            let metadata = self.read(&Target::Address(Arc::clone(&address)), &request).await?;
            Ok::<_, AdminError>((address, metadata))
        };
        // A connected client has at least one.
        let addresses = self.cluster.config().bootstrap.iter();
        let asking: Vec<_> = addresses.map(|it| Box::pin(ask(it.as_str().into()))).collect();
        Ok(select_ok(asking).await?.0)
    }
}
