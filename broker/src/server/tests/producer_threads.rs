//! Busy producers whose batches cannot stay in the write cache get a thread of their own.

use tidemark_protocol::messages::{Acks, ProduceRequest};
use tokio::time::timeout;

use super::harness::{TestBroker, WAIT_MAX, produce_request, recent};

const PIPELINED: usize = 50;

#[tokio::test]
async fn records_keep_their_order_while_their_connection_moves_between_threads() {
    for (acks, durability) in [(Acks::Leader, "disk"), (Acks::All, "memory")] {
        let dir = tempfile::tempdir().unwrap();
        let broker = TestBroker::start(dir.path()).await;
        let has_thread = || broker.inner().tasks.running().0.contains_key("producer");
        let mut client = broker.connect().await;
        let partition = client.create_topic_with("busy", 1, &[("durability", durability)]).await;
        let mut sent = Vec::new();
        let producing = async {
            let mut rounds_on_thread = 0;
            while rounds_on_thread < 3 {
                for _ in 0..PIPELINED {
                    let value = sent.len().to_string();
                    let payload = recent(&[&value]);
                    client.send(&produce_request(partition, acks, &payload), payload).await;
                    sent.push(value);
                }
                for _ in 0..PIPELINED {
                    let (response, _) = client.receive::<ProduceRequest>().await;
                    response.unwrap().partitions.remove(0).unwrap();
                }
                rounds_on_thread += usize::from(has_thread());
            }
        };
        timeout(WAIT_MAX, producing).await.expect("the producer gets a thread");
        // With `acks=1`, only this makes the records readable.
        client.produce(partition, recent(&["last"])).await.unwrap();
        sent.push("last".to_owned());
        assert_eq!(client.read_all(partition, 0).await, sent);
        broker.stop().await;
    }
}
