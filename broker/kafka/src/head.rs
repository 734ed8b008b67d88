//! Inspects a request's header before the body is read, to find out whether a quota applies and
//! whether the response may be large.

use tidemark_connection::Inspection;
use tidemark_protocol::{kafka::messages::ApiKey, messages::STATE_API_KEY};
use tidemark_service::throttle::reserve_produce;

use crate::KafkaHandler;

/// Length, API key, version, correlation id, and the length of the client id: the same in every header version.
const FIXED_BYTES: usize = 14;

pub(super) fn inspect(handler: &mut KafkaHandler, head: &[u8], frame_bytes: usize) -> Inspection {
    let Some((&[_, _, _, _, key_high, key_low, .., id_high, id_low], rest)) =
        head.split_first_chunk::<FIXED_BYTES>()
    else {
        return Inspection::Incomplete;
    };
    let key = i16::from_be_bytes([key_high, key_low]);
    match ApiKey::try_from(key) {
        Ok(ApiKey::Produce) if handler.broker.has_quotas() => {
            // A length of -1 means that there is no client id.
            let id_bytes = usize::try_from(i16::from_be_bytes([id_high, id_low])).unwrap_or(0);
            let Some(client_id) = rest.get(..id_bytes) else { return Inspection::Incomplete };
            let client_id = String::from_utf8_lossy(client_id);
            reserve_produce(&handler.broker, &client_id, frame_bytes, &mut handler.reservation)
                .map_or(Inspection::Plain, Inspection::Throttled)
        }
        Ok(
            ApiKey::Metadata
            | ApiKey::DescribeTopicPartitions
            | ApiKey::DescribeConfigs
            | ApiKey::ListConfigResources
            | ApiKey::DescribeLogDirs
            | ApiKey::ListPartitionReassignments
            | ApiKey::DescribeAcls
            | ApiKey::DescribeClientQuotas
            | ApiKey::DescribeUserScramCredentials
            | ApiKey::ListGroups
            | ApiKey::DescribeGroups
            | ApiKey::ConsumerGroupDescribe
            | ApiKey::ShareGroupDescribe
            | ApiKey::StreamsGroupDescribe
            | ApiKey::DescribeShareGroupOffsets
            | ApiKey::OffsetFetch
            | ApiKey::ListTransactions
            | ApiKey::DescribeTransactions
            | ApiKey::DescribeProducers,
        ) => Inspection::LargeResponse,
        Err(()) if key == STATE_API_KEY => Inspection::LargeResponse,
        _ => Inspection::Plain,
    }
}
