//! What the fuzz target runs.

use bytes::Bytes;
use tidemark_mirror_core::{
    DeletedKeys, PartitionCopy, Standing, compare, convert, has_old_format,
    kafka::{
        ApiVersions, Call, DescribeAcls, DescribeConfigs, DescribeLogDirs, DescribeQuotas,
        EpochEnds, Fetch, FetchSession, Fetched, Limit, ListConfiguredGroups, ListGroups,
        ListOffsets, ListUsers, Metadata, OffsetFetch, ReadState, SaslHandshake, SaslStep,
        ShareStates, Wanted, decode,
    },
    parse,
};
use tidemark_protocol::messages::StateRequest;

/// Reads the bytes as the response to every request in every version, and copies what a fetch returns.
/// They are also read as records of any format. Appends must have no gap.
pub fn response(data: &[u8]) {
    let (frame, wanted) =
        (Bytes::copy_from_slice(data), [Wanted::new(("t".into(), None), 0, 0, 0)]);
    read(&ApiVersions, &frame);
    read(&SaslHandshake("PLAIN"), &frame);
    read(&SaslStep::new(String::new()), &frame);
    read(&Metadata::ALL, &frame);
    read(&DescribeConfigs::Broker(1), &frame);
    read(&DescribeLogDirs, &frame);
    read(&DescribeAcls, &frame);
    read(&DescribeQuotas, &frame);
    read(&ListGroups, &frame);
    read(&ReadState::new(StateRequest::Users { known: None }), &frame);
    read(&ShareStates::new(&[]), &frame);
    read(&EpochEnds::new(&[]), &frame);
    read(&ListUsers, &frame);
    read(&ListConfiguredGroups, &frame);
    read(&OffsetFetch::new("g", false), &frame);
    read(&ListOffsets(&wanted, Limit::Start), &frame);
    let responses = read(&Fetch::new(&wanted, 1, 0), &frame);
    for fetched in responses.into_iter().flat_map(|it| it.partitions).flat_map(|(_, it)| it) {
        copy(fetched);
    }
    for version in Fetch::VERSIONS {
        let mut session = FetchSession::default();
        // A full request, and an incremental one if the response has opened a session.
        for _ in 0..2 {
            let request = session.request(Fetch::new(&wanted, 1, 0), version);
            let Ok(response) = decode(&request, (version, 0), frame.clone()).0 else { break };
            let completed = session.complete(&request, response).ok().flatten();
            assert!(completed.is_none_or(|it| it.partitions.len() <= wanted.len()));
        }
    }
    copy(Fetched::new(0, 0, frame));
}

fn copy(mut fetched: Fetched) {
    if has_old_format(&fetched.records) {
        let Ok(records) = convert(&fetched.records, 0, 1 << 20) else { return };
        assert!(!has_old_format(&records));
        fetched.records = records;
    }
    let batches = parse(fetched.records.clone(), 0).unwrap_or_default();
    let (ours, theirs) = batches.split_at(batches.len() / 2);
    drop(compare::batches(ours, theirs, 0..u64::MAX));
    let mut keys = DeletedKeys::default();
    drop(ours.iter().try_for_each(|batch| keys.add(batch, Some(theirs))));
    for is_anonymous in [false, true] {
        let (mut copy, mut standing) = (PartitionCopy::new(0, None), Standing::new(Some(0), None));
        standing.is_anonymous = is_anonymous;
        // The second time, a new leader's response is compared with the first.
        for epoch in 0..2 {
            let Ok(Some(append)) = copy.fetched(epoch, fetched.clone(), (0, 0), standing) else {
                continue;
            };
            let end = append.batches.iter().fold(append.skip_to, |next, batch| {
                assert_eq!(batch.header.base_offset, next);
                batch.header.next_offset()
            });
            assert_eq!(end, copy.position());
        }
    }
}

fn read<C: Call>(call: &C, frame: &Bytes) -> Vec<C::Response> {
    C::VERSIONS.filter_map(|version| decode(call, (version, 0), frame.clone()).0.ok()).collect()
}
