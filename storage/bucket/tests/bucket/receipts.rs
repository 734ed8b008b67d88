//! The receipts of restores.

use bytes::Bytes;
use tidemark_bucket::receipts::Receipts;

use crate::rig::bucket;

#[tokio::test(start_paused = true)]
async fn receipts_keep_their_format_and_add_up() {
    let (bucket, memory) = bucket();
    let fixture = Bytes::from_static(include_bytes!("../../../../tests/data/receipt-1.json"));
    let dir = "new/restored/old/access";
    bucket.store().create(format!("{dir}/1.json"), fixture).await.unwrap();
    for item in ["group mailer", "group mailer", "enforcement"] {
        let mut receipts = Receipts::new("new", "old", "access");
        receipts.load(&bucket).await.unwrap();
        receipts.add(item.to_owned());
        receipts.store(&bucket).await.unwrap();
    }
    assert_eq!(memory.names(dir).len(), 2, "only one item was new");
    let mut receipts = Receipts::new("new", "old", "access");
    receipts.load(&bucket).await.unwrap();
    assert!(
        receipts.has(r#"user "shop""#) && receipts.has("group mailer") && !receipts.has("group")
    );
}
