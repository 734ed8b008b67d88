//! The requests that a mirror sends to its source. None of them changes anything there.
//!
//! The decoders of `kafka-protocol` can allocate many times a response's size for what an array
//! claims, so responses are read here, in the versions that Kafka has served since 0.11. The tests
//! check them against that crate.

mod access;
mod cluster;
mod groups;
mod inventory;
mod records;
mod sasl;
mod session;
mod standby;
mod wire;

use std::ops::RangeInclusive;

use bytes::{BufMut as _, Bytes};

pub use self::{
    access::{Acl, DescribeAcls, DescribeQuotas, SourceQuota},
    cluster::{
        ApiVersions, Config, DescribeConfigs, DescribeLogDirs, DescribeQuorum, Metadata,
        SaslAuthenticate, SaslHandshake, SourceCluster, SourcePartition, SourceTopic, Versions,
    },
    groups::{GroupOffset, ListGroups, OffsetFetch, SourceGroup},
    inventory::{ListConfiguredGroups, ListUsers},
    records::{Fetch, FetchEach, FetchResponse, Fetched, Limit, ListOffsets, Wanted},
    sasl::SaslStep,
    session::{FetchSession, SessionFetch, SessionResponse},
    standby::{EpochEnds, GroupConfigs, GroupStates, ReadState, Refusable, ShareStates},
    wire::{Reader, ResponseError, Writer},
};

/// The default client id, and the name of the software.
pub const CLIENT_ID: &str = "tidemark-mirror";

/// The error codes that a mirror tells apart.
pub mod code {
    pub const OFFSET_OUT_OF_RANGE: i16 = 1;
    pub const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
    pub const GROUP_AUTHORIZATION_FAILED: i16 = 30;
    pub const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
    pub const SECURITY_DISABLED: i16 = 54;
    pub const UNSTABLE_OFFSET_COMMIT: i16 = 88;
}

/// A request, and how to read its response.
pub trait Call {
    const NAME: &'static str;
    const KEY: i16;
    const VERSIONS: RangeInclusive<i16>;
    /// The first version with compact lengths and tagged fields (KIP-482).
    const FLEXIBLE_FROM: i16 = i16::MAX;
    type Response;

    /// The highest version that this request can be sent in.
    fn version_max(&self) -> i16 {
        *Self::VERSIONS.end()
    }

    fn write(&self, out: &mut Writer);

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError>;
}

/// A request with its length in front.
pub fn encode<C: Call>(client_id: &str, call: &C, (version, correlation): (i16, i32)) -> Bytes {
    let mut out = Writer::new(version, false);
    out.put_i32(0);
    out.put_i16(C::KEY);
    out.put_i16(version);
    out.put_i32(correlation);
    out.string(client_id);
    out.fields.is_flexible = version >= C::FLEXIBLE_FROM;
    out.end();
    call.write(&mut out);
    out.end();
    let length = u32::try_from(out.len() - 4).expect("a request is far below 4 GiB");
    out[..4].copy_from_slice(&length.to_be_bytes());
    out.finish()
}

/// Reads a response without its length. Fields after those that the call needs are ignored. Also returns
/// the throttle time in milliseconds, which a refusal has too.
pub fn decode<C: Call>(
    call: &C,
    (version, correlation): (i16, i32),
    frame: Bytes,
) -> (Result<C::Response, ResponseError>, u32) {
    let mut response = Reader::new(frame, version, version >= C::FLEXIBLE_FROM);
    let mut read = || {
        if response.i32()? != correlation {
            return Err(ResponseError::Malformed("it belongs to a different request"));
        }
        // The header of ApiVersions has no tagged fields, so that every client can read it.
        if C::KEY != ApiVersions::KEY {
            response.end()?;
        }
        call.read(&mut response)
    };
    (read(), response.throttle_ms)
}
