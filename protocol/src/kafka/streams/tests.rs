//! Tests that requests survive encoding, and that no length in them is believed.

use super::*;

/// A join with something in every field.
fn join() -> HeartbeatRequest {
    let topic = TopicInfo {
        replication_factor: 3,
        topic_configs: vec![KeyValue::new("cleanup.policy", "compact")],
        ..TopicInfo::new("app-store-changelog")
    };
    let group = CopartitionGroup {
        source_topics: vec![0],
        source_topic_regex: vec![0],
        repartition_source_topics: vec![0],
    };
    let subtopology = Subtopology {
        id: "0".to_owned(),
        source_topics: vec!["orders".to_owned()],
        source_topic_regex: vec!["x.*".to_owned()],
        state_changelog_topics: vec![topic],
        repartition_sink_topics: vec!["app-repartition".to_owned()],
        repartition_source_topics: vec![TopicInfo::new("app-repartition")],
        copartition_groups: vec![group],
    };
    HeartbeatRequest {
        group_id: "app".to_owned(),
        member_id: "member".to_owned(),
        instance_id: Some("instance".to_owned()),
        rebalance_timeout_ms: 300_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: Some(vec![TaskIds::new("0", vec![1, 2])]),
        standby_tasks: Some(Vec::new()),
        process_id: Some("process".to_owned()),
        user_endpoint: Some(Endpoint { host: "host".to_owned(), port: 65_000 }),
        client_tags: Some(vec![KeyValue::new("zone", "a")]),
        task_offsets: Some(vec![TaskOffset::new("0", 1, 42)]),
        shutdown_application: true,
        ..HeartbeatRequest::default()
    }
}

fn framed(request: &HeartbeatRequest, version: i16) -> BytesMut {
    encode_request((Api::StreamsGroupHeartbeat, version), 7, "cli", request).unwrap().into()
}

fn opened(mut frame: BytesMut) -> Request {
    decode_request(&mut frame, usize::MAX).unwrap().unwrap().unwrap()
}

#[test]
fn a_request_is_decoded_once_it_is_whole() {
    let whole = framed(&join(), 1);
    for end in 0..whole.len() {
        let cut = decode_request(&mut whole[..end].into(), 1000);
        assert!(matches!(cut, None | Some(Ok(None))), "{end} bytes: {cut:?}");
    }
    let request = opened(whole.clone());
    assert_eq!((request.version, request.correlation, request.wire_bytes), (1, 7, whole.len()));
    assert_eq!(request.client_id.as_deref(), Some("cli"));
    assert_eq!(request.decode(), Ok(join()));
    let error = decode_request(&mut framed(&join(), 2), 1000).unwrap().unwrap_err();
    assert!(error.to_string().contains("StreamsGroupHeartbeat version 2 is not"), "{error}");
}

#[test]
fn a_response_has_only_the_fields_of_its_version() {
    let response = HeartbeatResponse {
        acceptable_recovery_lag_legacy: 1,
        acceptable_recovery_lag: 2,
        ..HeartbeatResponse::default()
    };
    for (version, lags) in [(0, (1, 0)), (1, (0, 2))] {
        let bytes = encode_response(&response, version, 7).unwrap();
        let read: HeartbeatResponse = decode_response(&bytes[PREFIX_BYTES..], version).unwrap();
        assert_eq!((read.acceptable_recovery_lag_legacy, read.acceptable_recovery_lag), lags);
    }
}

#[test]
fn no_length_is_believed() {
    // 100, a million and two billion.
    const COUNTS: [&[u8]; 3] = [&[100], &[0x80, 0x80, 0x40], &[0xff, 0xff, 0xff, 0xff, 0x07]];
    let request = opened(framed(&join(), 1));
    for position in 0..request.body.len() {
        let truncated = Request { body: request.body.slice(..position), ..request.clone() };
        truncated.decode::<HeartbeatRequest>().unwrap_err();
        for count in COUNTS {
            let mut body = request.body.to_vec();
            body.splice(position..=position, count.iter().copied());
            let hostile = Request { body: body.into(), ..request.clone() };
            let allocated =
                allocation_counter::measure(|| drop(hostile.decode::<HeartbeatRequest>()));
            assert!(allocated.bytes_max < 16 << 10, "{count:x?} at {position}: {allocated:?}");
        }
    }
}

#[test]
fn too_many_elements_are_refused_before_they_are_read() {
    let active_tasks = Some(vec![TaskIds::new("0", vec![0; ELEMENTS_MAX])]);
    let request = opened(framed(&HeartbeatRequest { active_tasks, ..join() }, 0));
    let allocated = allocation_counter::measure(|| {
        assert_eq!(request.decode::<HeartbeatRequest>(), Err(DecodeError::TooLarge));
    });
    assert!(allocated.bytes_max < 16 << 10, "{allocated:?}");
}
