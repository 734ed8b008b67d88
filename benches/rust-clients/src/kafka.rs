//! The cases with rust-rdkafka's async clients, with the same guarantees: an idempotent producer, and offsets that are stored
//! after their record has been handled.

use std::{borrow::Cow, collections::VecDeque};

use rdkafka::{
    ClientConfig, Message as _,
    consumer::{Consumer as _, StreamConsumer},
    producer::{DeliveryFuture, FutureProducer, FutureRecord},
};
use tidemark_client::BoxError;

use crate::{Case, Format, Order, handle, native::UNCHECKED_MAX};

async fn check(delivery: DeliveryFuture) -> Result<(), BoxError> {
    delivery.await?.map(drop).map_err(|(error, _)| error.into())
}

pub(crate) async fn produce(case: &Case) -> Result<(), BoxError> {
    let producer: FutureProducer = ClientConfig::new()
        .set("bootstrap.servers", &case.brokers)
        .set("enable.idempotence", "true")
        .create()?;
    let (raw, order, mut deliveries) = (vec![b'n'; case.bytes], case.order(), VecDeque::new());
    for number in 0..case.records {
        let value = match case.format {
            Format::Raw => Cow::Borrowed(&raw[..]),
            Format::Json => Cow::Owned(serde_json::to_vec(&order)?),
        };
        let key = number.to_be_bytes();
        let record = FutureRecord::to(&case.topic).key(&key).payload(&*value);
        deliveries.push_back(producer.send_result(record).map_err(|(error, _)| error)?);
        if deliveries.len() > UNCHECKED_MAX {
            check(deliveries.pop_front().expect("it is not empty")).await?;
        }
    }
    for delivery in deliveries {
        check(delivery).await?;
    }
    Ok(())
}

pub(crate) async fn consume(case: &Case) -> Result<(), BoxError> {
    let consumer: StreamConsumer = ClientConfig::new()
        .set("bootstrap.servers", &case.brokers)
        .set("group.id", &case.topic)
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.offset.store", "false")
        .set("check.crcs", "true")
        .create()?;
    consumer.subscribe(&[&case.topic])?;
    for _ in 0..case.records {
        let message = consumer.recv().await?;
        let value = message.payload().ok_or("a record has no value")?;
        match case.format {
            Format::Raw => handle(value),
            Format::Json => handle(serde_json::from_slice::<Order>(value)?),
        }
        consumer.store_offset_from_message(&message)?;
    }
    Ok(())
}
