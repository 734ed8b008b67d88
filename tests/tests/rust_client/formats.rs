//! Typed topics, as the CLI reads and writes them.

use apache_avro::AvroSchema;
use serde::{Deserialize, Serialize};
use tidemark_client::{
    Avro, Client, Format, FormatError, Json, MessagePack, Nullable, Position, ProducerRecord,
};

use super::{Outcome, single};

#[derive(Debug, PartialEq, Serialize, Deserialize, AvroSchema)]
struct Order {
    cents: i32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, AvroSchema)]
#[serde(rename = "Order")]
struct LaterOrder {
    #[avro(default = r#""EUR""#)]
    currency: String,
    cents: i64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, AvroSchema)]
struct Refund {
    reason: String,
}

async fn value_at<F: Format>(client: &Client, offset: u64) -> Result<F::Value, FormatError> {
    let mut reader = client.read("numbers", Position::Offset(offset)).await.unwrap();
    Ok(client.topic::<F>("numbers").decode(&reader.next().await.unwrap()).await?.value)
}

#[tokio::test]
async fn avro_registers_its_schema_and_reads_earlier_ones() -> Outcome {
    let (cluster, client, _) = single(1).await?;
    client.topic::<Avro<Order>>("numbers").send("k", &Order { cents: 5 }).await?;
    let later = LaterOrder { currency: "CHF".to_owned(), cents: 7 };
    client.topic::<Avro<LaterOrder>>("numbers").send("k", &later).await?;
    let decoded = cluster.cli(["consume", "numbers", "-e", "--decode"]).await?;
    assert_eq!(decoded, "{\"cents\":5}\n{\"currency\":\"CHF\",\"cents\":7}\n");
    let resolved = LaterOrder { currency: "EUR".to_owned(), cents: 5 };
    assert_eq!(value_at::<Avro<LaterOrder>>(&client, 0).await?, resolved);
    assert_eq!(value_at::<Avro<LaterOrder>>(&client, 1).await?, later);

    let refund = Refund { reason: "late".to_owned() };
    let refused = client.topic::<Avro<Refund>>("numbers").send("k", &refund).await.unwrap_err();
    assert!(!refused.is_retriable() && refused.code().is_some(), "{refused}");
    client.send(ProducerRecord::to("numbers").value(&b"\0\0\0\0\x63"[..])).await?;
    for offset in [0, 2] {
        let misfit = value_at::<Avro<Refund>>(&client, offset).await;
        assert!(matches!(misfit, Err(FormatError::Invalid(_))), "{misfit:?}");
    }
    Ok(())
}

#[tokio::test]
async fn message_pack_and_tombstones_return_as_they_were_sent() -> Outcome {
    type Orders = Nullable<MessagePack<Order>>;
    let (_cluster, client, _) = single(1).await?;
    let orders = client.topic::<Orders>("numbers");
    orders.send_unkeyed(&Some(Order { cents: 5 })).await?;
    orders.send("k", &None).await?;
    client.send(ProducerRecord::to("numbers").value("text")).await?;
    assert_eq!(value_at::<Orders>(&client, 0).await?, Some(Order { cents: 5 }));
    assert_eq!(value_at::<Orders>(&client, 1).await?, None);
    let tombstone = value_at::<Json<Order>>(&client, 1).await.unwrap_err();
    assert!(tombstone.to_string().contains("Nullable"), "{tombstone}");
    assert!(value_at::<MessagePack<u8>>(&client, 2).await.is_err());
    Ok(())
}
