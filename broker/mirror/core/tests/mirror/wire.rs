//! Requests and responses in all their versions, against `kafka-protocol`, and hostile responses.

#[expect(unreachable_pub, reason = "a library for the fuzz target")]
#[path = "../../fuzz/entry.rs"]
pub(crate) mod entry;

use bytes::{Buf as _, Bytes, BytesMut};
use kafka_protocol::{
    messages::{self, ResponseHeader, TopicName, fetch_response, metadata_response},
    protocol::{Decodable, Encodable, HeaderVersion, Message, Request, StrBytes},
};
use tidemark_mirror_core::kafka::{
    ApiVersions, CLIENT_ID, Call, DescribeAcls, DescribeConfigs, DescribeLogDirs, DescribeQuotas,
    Fetch, Fetched, Limit, ListConfiguredGroups, ListGroups, ListOffsets, ListUsers, Metadata,
    OffsetFetch, ResponseError, SaslAuthenticate, SaslHandshake, Wanted, decode, encode,
};
use tidemark_protocol::TopicId;

use crate::batch;

fn wanted() -> [Wanted; 1] {
    [Wanted::new(("t".into(), Some(TopicId([0; 16]))), 0, 5, 42)]
}

pub(crate) fn name() -> TopicName {
    TopicName(StrBytes::from_static_str("t"))
}

pub(crate) fn frame<R: Encodable + HeaderVersion>(response: &R, version: i16) -> Bytes {
    let mut out = BytesMut::new();
    ResponseHeader::default().encode(&mut out, R::header_version(version)).unwrap();
    response.encode(&mut out, version).unwrap();
    out.freeze()
}

/// The request as a broker reads it in each version. An empty response must be readable too.
fn sent<R: Request<Response: Default>, C: Call>(call: &C) -> Vec<R> {
    let in_version = |version| {
        let mut bytes = encode(CLIENT_ID, call, (version, 0));
        assert_eq!(bytes.get_u32() as usize, bytes.len());
        let header =
            messages::RequestHeader::decode(&mut bytes, R::header_version(version)).unwrap();
        let request = R::decode(&mut bytes, version).unwrap();
        assert_eq!((header.request_api_key, bytes.len()), (R::KEY, 0), "{} {version}", C::NAME);
        decode(call, (version, 0), frame(&R::Response::default(), version)).0.unwrap();
        request
    };
    // The crate lacks the versions that Kafka 4.0 has removed.
    C::VERSIONS.filter(|version| *version >= R::VERSIONS.min).map(in_version).collect()
}

#[test]
fn requests_are_those_of_kafka_in_every_version() {
    let fetches = sent::<messages::FetchRequest, _>(&Fetch::new(&wanted(), 1000, 7));
    for (fetch, version) in fetches.iter().zip(Fetch::VERSIONS) {
        let (partition, epoch) = (&fetch.topics[0].partitions[0], if version < 9 { -1 } else { 5 });
        assert_eq!((partition.current_leader_epoch, partition.fetch_offset), (epoch, 42));
        assert_eq!((fetch.isolation_level, fetch.session_epoch, fetch.max_wait_ms), (0, -1, 7));
    }
    for metadata in sent::<messages::MetadataRequest, _>(&Metadata::ALL) {
        assert_eq!((metadata.topics, metadata.allow_auto_topic_creation), (None, false));
    }
    let listed = sent::<messages::ListOffsetsRequest, _>(&ListOffsets(&wanted(), Limit::Start));
    assert_eq!(listed[0].topics[0].partitions[0].timestamp, -2);
    let offsets = sent::<messages::OffsetFetchRequest, _>(&OffsetFetch::new("g", true));
    assert!(offsets.last().unwrap().require_stable && offsets[0].topics.is_none());
    sent::<messages::ApiVersionsRequest, _>(&ApiVersions);
    sent::<messages::SaslHandshakeRequest, _>(&SaslHandshake("PLAIN"));
    sent::<messages::SaslAuthenticateRequest, _>(&SaslAuthenticate("n,,".to_owned()));
    sent::<messages::DescribeConfigsRequest, _>(&DescribeConfigs::Topics(&["t".into()]));
    sent::<messages::DescribeLogDirsRequest, _>(&DescribeLogDirs);
    sent::<messages::DescribeAclsRequest, _>(&DescribeAcls);
    sent::<messages::DescribeClientQuotasRequest, _>(&DescribeQuotas);
    sent::<messages::ListGroupsRequest, _>(&ListGroups);
    let users = sent::<messages::DescribeUserScramCredentialsRequest, _>(&ListUsers);
    assert_eq!(users[0].users, None);
    let groups = sent::<messages::ListConfigResourcesRequest, _>(&ListConfiguredGroups);
    assert_eq!(groups[0].resource_types, [32]);
}

fn fetch_frame(version: i16) -> Bytes {
    let partition = fetch_response::PartitionData::default()
        .with_log_start_offset(1)
        .with_high_watermark(9)
        .with_records(Some(batch(4, 1, "ab")));
    let topic = fetch_response::FetchableTopicResponse::default()
        .with_topic(name())
        .with_partitions(vec![partition]);
    frame(&messages::FetchResponse::default().with_responses(vec![topic]), version)
}

fn metadata_frame(version: i16) -> Bytes {
    let partition = metadata_response::MetadataResponsePartition::default()
        .with_leader_id(3.into())
        .with_leader_epoch(5)
        .with_replica_nodes(vec![3.into(), 4.into()]);
    let topic = metadata_response::MetadataResponseTopic::default()
        .with_name(Some(name()))
        .with_partitions(vec![partition]);
    frame(&messages::MetadataResponse::default().with_topics(vec![topic]), version)
}

#[test]
fn responses_are_read_in_every_version() {
    for version in Fetch::VERSIONS {
        let read =
            decode(&Fetch::new(&wanted(), 1, 0), (version, 0), fetch_frame(version)).0.unwrap();
        let start = Fetch::has_log_starts(version).into();
        assert_eq!(read.partitions, [(0, Ok(Fetched::new(start, 9, batch(4, 1, "ab"))))]);
    }
    for version in Metadata::VERSIONS {
        let read = decode(&Metadata::ALL, (version, 0), metadata_frame(version)).0.unwrap();
        let partition = read.topics["t"].partitions[0];
        assert_eq!(
            (partition.leader, partition.leader_epoch),
            (3, if version < 7 { -1 } else { 5 })
        );
    }
}

/// Reads a response with a throttle time of 7 ms in each version, and checks that they all agree.
fn received<R: Encodable + HeaderVersion + Message, C: Call>(
    call: &C,
    response: &R,
    throttled_from: i16,
) -> C::Response
where
    C::Response: std::fmt::Debug + PartialEq,
{
    let versions = C::VERSIONS.filter(|version| *version >= R::VERSIONS.min);
    let all = versions.map(|version| {
        let (read, throttle_ms) = decode(call, (version, 0), frame(response, version));
        assert_eq!(throttle_ms, if version < throttled_from { 0 } else { 7 }, "{version}");
        read.unwrap()
    });
    all.reduce(|one, next| {
        assert_eq!(one, next);
        next
    })
    .unwrap()
}

#[test]
fn offsets_and_groups_are_read_with_their_throttle_time_in_every_version() {
    use messages::{list_groups_response::*, list_offsets_response::*, offset_fetch_response::*};
    let partition = ListOffsetsPartitionResponse::default().with_offset(9);
    let topic =
        ListOffsetsTopicResponse::default().with_name(name()).with_partitions(vec![partition]);
    let response = ListOffsetsResponse::default().with_throttle_time_ms(7).with_topics(vec![topic]);
    assert_eq!(received(&ListOffsets(&wanted(), Limit::Start), &response, 2), [Ok(9)]);

    let partition = OffsetFetchResponsePartition::default().with_committed_offset(4);
    let topic = OffsetFetchResponseTopic::default().with_partitions(vec![partition; 2]);
    let response = OffsetFetchResponse::default().with_throttle_time_ms(7).with_topics(vec![topic]);
    let read = received(&OffsetFetch::new("g", false), &response, 3).unwrap();
    assert_eq!(read[0].1[1].offset, Some(4));

    let group = ListedGroup::default().with_group_state("Empty".into());
    let response =
        ListGroupsResponse::default().with_throttle_time_ms(7).with_groups(vec![group; 2]);
    assert_eq!(received(&ListGroups, &response, 1).len(), 2);
}

#[test]
fn settings_sizes_and_acls_are_read_with_their_throttle_time_in_every_version() {
    use messages::{
        describe_acls_response::*, describe_configs_response::*, describe_log_dirs_response::*,
    };
    let config = DescribeConfigsResourceResult::default().with_config_source(5);
    let result = DescribeConfigsResult::default().with_configs(vec![config; 2]);
    let response = DescribeConfigsResponse::default().with_throttle_time_ms(7);
    let read = received(&DescribeConfigs::Broker(1), &response.with_results(vec![result]), 0);
    assert!(read[0].1.as_ref().unwrap()[1].is_default);

    let partition = DescribeLogDirsPartition::default().with_partition_size(99);
    let topic = DescribeLogDirsTopic::default().with_name(name()).with_partitions(vec![partition]);
    let dir = DescribeLogDirsResult::default().with_topics(vec![topic]);
    let response = DescribeLogDirsResponse::default().with_throttle_time_ms(7);
    let read = received(&DescribeLogDirs, &response.with_results(vec![dir; 2]), 0);
    assert_eq!(read[1], ("t".to_owned(), vec![(0, 99)]));

    let acl = AclDescription::default().with_operation(4);
    let resource = DescribeAclsResource::default().with_acls(vec![acl; 2]);
    let response = DescribeAclsResponse::default().with_throttle_time_ms(7);
    assert_eq!(
        received(&DescribeAcls, &response.with_resources(vec![resource]), 0)[1].operation,
        4
    );
}

#[test]
fn versions_are_negotiated_and_a_missing_request_is_named() {
    use messages::api_versions_response::{ApiVersion, ApiVersionsResponse};
    let served = |error, apis: &[(i16, i16, i16)], version| {
        let api = |&(key, min, max): &(i16, i16, i16)| {
            ApiVersion::default().with_api_key(key).with_min_version(min).with_max_version(max)
        };
        let response = ApiVersionsResponse::default().with_error_code(error);
        let response = response.with_api_keys(apis.iter().map(api).collect());
        decode(&ApiVersions, (3, 0), frame(&response, version)).0.unwrap()
    };
    assert_eq!(served(35, &[(18, 0, 2)], 0).retry_in(3), Some(2));
    assert_eq!(served(35, &[], 0).retry_in(3), Some(0));
    let versions = served(0, &[(18, 2, 3), (3, 0, 5), (2, 0, 1)], 3);
    assert_eq!((versions.retry_in(3), versions.of(&Metadata::ALL)), (None, Some(5)));
    let call = ListOffsets(&[], Limit::Start);
    let lack =
        "supports versions 0 to 1 of the request ListOffsets, and a mirror uses versions 2 to 7";
    assert_eq!((versions.of(&call), &*versions.lack(&call)), (None, lack));
    assert!(
        versions.lack(&ListGroups).starts_with("supports no version of the request ListGroups")
    );
}

#[test]
fn a_huge_count_is_refused() {
    let claim = Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff]);
    let refused = ResponseError::Malformed("it has more than 1,048,576 elements");
    assert_eq!(decode(&ApiVersions, (0, 0), claim).0.unwrap_err(), refused);
}

#[test]
fn no_cut_and_no_changed_byte_of_a_response_panics() {
    let (fetches, metadata) = ([4, 7, 12].map(fetch_frame), [4, 8, 12].map(metadata_frame));
    for whole in fetches.into_iter().chain(metadata) {
        for at in 0..whole.len() {
            entry::response(&whole[..at]);
            for byte in [0, 1, 0x7f, 0x80, 0xff] {
                let mut changed = whole.to_vec();
                changed[at] = byte;
                entry::response(&changed);
            }
        }
    }
}
