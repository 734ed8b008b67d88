//! The snapshots of producers whose records are offloaded.

use bytes::Bytes;
use tidemark_bucket::{BucketError, Sweeper, producers};

use crate::rig::{DIR, GRACE_MS, append, bucket, lead, pass, sweep_once, trim};

const FIXTURE: Bytes =
    Bytes::from_static(include_bytes!("../../../../tests/data/producers-1.batch"));

#[tokio::test(start_paused = true)]
async fn the_newest_snapshot_is_loaded_and_kept_until_its_records_are_deleted() {
    let (bucket, store) = bucket();
    producers::load(&bucket, DIR, 1).await.expect_err("an empty store proves nothing");
    let (mut writer, mut sweeper) = (lead(&bucket, DIR, 2).await, Sweeper::default());
    append(&bucket, &mut writer, 10).await;
    producers::store(&bucket, DIR, 1, 12, Bytes::from_static(b"rotten")).await.unwrap();
    producers::store(&bucket, DIR, 2, 8, FIXTURE).await.unwrap();
    assert_eq!(*producers::load(&bucket, DIR, 8).await.unwrap().unwrap().bytes(), FIXTURE);
    assert!(matches!(producers::load(&bucket, DIR, 9).await, Err(BucketError::Corrupt { .. })));
    assert!(producers::load(&bucket, DIR, 13).await.unwrap().is_none());

    for (start, kept) in [(7, 1), (8, 0)] {
        trim(&mut writer, start).await;
        for _ in 0..2 {
            pass(GRACE_MS).await;
            sweep_once(&mut sweeper, &bucket, &mut writer).await.unwrap();
        }
        assert_eq!(store.names(&format!("{DIR}/producers")).len(), kept);
    }
}
