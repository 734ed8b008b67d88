//! The cases with `tidemark-client`, through typed topics and the group runner.

use std::{cell::Cell, collections::VecDeque};

use bytes::Bytes;
use tidemark_client::{BoxError, Client, ClientConfig, Json, Raw};
use tokio::sync::Notify;

use crate::{Case, Format, Order, handle};

/// Deliveries that a producer has not checked yet.
pub(crate) const UNCHECKED_MAX: usize = 50_000;

pub(crate) async fn produce(case: &Case) -> Result<(), BoxError> {
    match case.format {
        Format::Raw => send::<Raw>(case, &Bytes::from(vec![b'n'; case.bytes])).await,
        Format::Json => send::<Json<Order>>(case, &case.order()).await,
    }
}

pub(crate) async fn consume(case: &Case) -> Result<(), BoxError> {
    match case.format {
        Format::Raw => receive::<Raw>(case).await,
        Format::Json => receive::<Json<Order>>(case).await,
    }
}

async fn send<F: tidemark_client::Format>(case: &Case, value: &F::Value) -> Result<(), BoxError> {
    let client = Client::connect(ClientConfig::new(&case.brokers)).await?;
    let (topic, mut deliveries) = (client.topic::<F>(&*case.topic), VecDeque::new());
    for number in 0..case.records {
        deliveries.push_back(topic.enqueue(number.to_be_bytes(), value).await?);
        if deliveries.len() > UNCHECKED_MAX {
            deliveries.pop_front().expect("it is not empty").await?;
        }
    }
    for delivery in deliveries {
        delivery.await?;
    }
    Ok(())
}

async fn receive<F: tidemark_client::Format>(case: &Case) -> Result<(), BoxError> {
    let client = Client::connect(ClientConfig::new(&case.brokers)).await?;
    let (left, done) = (Cell::new(case.records), Notify::new());
    let group = client.topic::<F>(&*case.topic).group(&case.topic);
    let running = group.run(done.notified(), async |record| {
        handle(record.value);
        left.set(left.get() - 1);
        if left.get() == 0 {
            done.notify_one();
        }
        Ok(())
    });
    Ok(running.await?)
}
