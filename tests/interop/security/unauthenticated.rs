//! More connections that never log in than the usual limit on open files allows.

use anyhow::Result;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidemark_protocol::{
    frame::{FrameKind, encode_head},
    messages::MetadataRequest,
};
use tidemark_tests::{
    raw::Raw,
    rigs::unauthenticated::{CONNECTIONS_MAX, Fixture},
};
use tokio::task::block_in_place;

/// Opens more connections than the broker accepts, from the same address as the client that logs
/// in. Some leave requests unfinished.
#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_connections_use_bounded_memory_and_block_no_user() -> Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let fixture = Fixture::start().await?;
    let head = encode_head(FrameKind::Request, 20, 1, &MetadataRequest::default(), 60_000)?;
    let unfinished = [&head[..], &vec![1; 50_000]].concat();
    let open = |number| {
        let mut client = Raw::open(&fixture.broker)?;
        if number % 4 == 0 {
            client.send(&unfinished)?;
        }
        Ok(client)
    };
    let _unauthenticated = block_in_place(|| (0..10_000).map(open).collect::<Result<Vec<_>>>())?;
    fixture.check(CONNECTIONS_MAX * (96 << 10)).await
}
