//! Fetches of records that are not in memory. After a restart, the first read of a segment is cold.

use std::{sync::mpsc, time::Duration};

use futures_util::FutureExt;
use tempfile::TempDir;
use tidemark_protocol::{
    ErrorCode, TopicId,
    messages::{FetchPartition, FetchRequest, Isolation},
};
use tidemark_runtime::metrics::Protocol;
use tidemark_security::access::{Caller, Identity};
use tidemark_service::{
    Guarded,
    fetch::{Fetched, ReadFrom, fetch},
    throttle::FetchThrottle,
};
use tokio::time::{sleep, timeout};

use crate::server::tests::harness::{TestBroker, WAIT_MAX, batch, values};

/// One more than a fetch reads concurrently.
const COLD: u32 = 17;
/// The last partition, which is written after the restart.
const HOT: u32 = COLD;

struct Rig {
    broker: TestBroker,
    topic_id: TopicId,
    _dir: TempDir,
}

impl Rig {
    /// Each partition has one record: its number. The broker has one thread for cold reads.
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let broker = TestBroker::start(dir.path()).await;
        let mut client = broker.connect().await;
        let topic_id = client.create_topic("orders", COLD + 1).await.topic_id;
        for index in 0..COLD {
            client.produce((topic_id, index).into(), batch(&[&index.to_string()])).await.unwrap();
        }
        broker.stop().await;
        let broker = TestBroker::start_with(dir.path(), &[("cold_read_threads", "1")]).await;
        let hot = batch(&[&HOT.to_string()]);
        broker.connect().await.produce((topic_id, HOT).into(), hot).await.unwrap();
        Self { broker, topic_id, _dir: dir }
    }

    /// Queues a read that occupies the thread until the result is dropped.
    fn stall_disk(&self) -> mpsc::Sender<()> {
        let ((release, released), broker) = (mpsc::channel(), self.broker.inner());
        let mut stalled =
            Box::pin(async move { broker.cold_reads.run(move || released.recv()).await });
        assert!(stalled.as_mut().now_or_never().is_none());
        self.broker.inner().tasks.spawn("stalled", stalled);
        release
    }

    fn fetch(&self, indexes: &[u32], max_bytes: u32) -> impl Future<Output = Fetched> + use<> {
        let wanted = |&index| {
            let partition = (self.topic_id, index).into();
            FetchPartition { partition, leader_epoch: None, offset: 0, max_bytes }
        };
        let partitions = indexes.iter().map(wanted).collect();
        let isolation = Isolation::ReadUncommitted;
        let request = FetchRequest {
            max_wait_ms: 0,
            min_bytes: 1,
            max_bytes,
            partitions,
            isolation,
            rack: None,
        };
        let (local_address, identity) = (self.broker.address, Identity::Anonymous);
        let caller = Caller { local_address, peer_ip: local_address.ip(), identity };
        let broker = Guarded::new(self.broker.inner(), caller);
        async move {
            fetch(
                &broker,
                &request,
                ReadFrom::Leader,
                Protocol::Kafka,
                &mut FetchThrottle::new(&broker, ""),
            )
            .await
        }
    }

    /// Waits until this many reads of fetches are queued or running.
    async fn has_cold_reads(&self, count: usize) {
        let tasks = self.broker.inner().tasks.clone();
        let reached = async {
            while tasks.running().0.get("cold-read").copied().unwrap_or(0) != count {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(WAIT_MAX, reached).await.expect("that many cold reads");
    }
}

fn served(fetched: Fetched) -> Vec<u32> {
    let all = fetched.payload.into_iter().flat_map(|records| values(records.into()));
    all.map(|value| value.parse().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn cold_reads_run_concurrently_and_keep_their_order() {
    let rig = Rig::start().await;
    let (stalled, order) = (rig.stall_disk(), [3, HOT, 1, 2]);
    let release = async {
        rig.has_cold_reads(3).await;
        drop(stalled);
    };
    let (fetched, ()) = tokio::join!(rig.fetch(&order, 1 << 20), release);
    assert!(fetched.response.partitions.iter().all(Result::is_ok));
    assert_eq!(served(fetched), order);

    // Only the first batch may exceed `max_bytes`, even if a later one is available sooner.
    assert_eq!(served(rig.fetch(&[4, HOT, 5], 1).await), [4]);
    rig.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_read_does_not_hold_back_the_other_partitions() {
    let rig = Rig::start().await;
    let all: Vec<_> = (0..=HOT).collect();
    let (stalled, mut fetching) = (rig.stall_disk(), Box::pin(rig.fetch(&all, 1 << 20)));
    // Starts all cold reads but the last, and lets them finish.
    assert!(fetching.as_mut().now_or_never().is_none());
    drop(stalled);
    rig.has_cold_reads(0).await;

    let stalled = rig.stall_disk();
    let fetched = fetching.await;
    assert!(fetched.response.partitions.iter().all(Result::is_ok));
    assert_eq!(served(fetched), (0..COLD - 1).chain([HOT]).collect::<Vec<_>>());
    // The abandoned read leaves the queue.
    rig.has_cold_reads(0).await;
    drop(stalled);
    rig.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_from_a_stalled_disk_times_out() {
    let rig = Rig::start().await;
    let (stalled, fetching) = (rig.stall_disk(), rig.fetch(&[0, HOT], 1 << 20));
    let in_paused_time = move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true).build().unwrap().block_on(fetching)
    };
    let fetched = tokio::task::spawn_blocking(in_paused_time).await.unwrap();
    assert_eq!(fetched.response.partitions[0].as_ref().unwrap_err().code, ErrorCode::Timeout);
    assert_eq!(served(fetched), [HOT]);
    drop(stalled);
    rig.broker.stop().await;
}
