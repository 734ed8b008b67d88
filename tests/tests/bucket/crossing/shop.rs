//! An application that sells in transactions, and the history of its sales.
//!
//! A sale writes its number to `orders`, sets or deletes one of a few keys in `prices`, and moves the group
//! `billing` to its order. An aborted transaction precedes some sales.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context as _, Result};
use tidemark_client::{Client, ProducerRecord, TransactionalConfig, TransactionalProducer};
use tidemark_protocol::Offset;
use tidemark_tests::{cluster::Cluster, wait::eventually};
use tokio::runtime::Runtime;

pub(super) const TOPICS: [&str; 2] = ["orders", "prices"];
/// It bounds the load, and so the size of the topics.
const SALE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
pub(super) struct Sale {
    pub(super) order_offset: Offset,
    price_offset: Offset,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) offset: Offset,
    key: String,
    /// Empty for a tombstone.
    value: String,
}

impl Record {
    pub(super) fn parse(line: &str) -> Self {
        let fields: Vec<_> = line.split(' ').collect();
        let [offset, key, value] = fields[..] else { panic!("{line:?} is no record") };
        Self { offset: offset.parse().unwrap(), key: key.to_owned(), value: value.to_owned() }
    }

    fn order(number: usize, offset: Offset) -> Self {
        Self { offset, key: "order".to_owned(), value: number.to_string() }
    }

    fn price(number: usize, offset: Offset) -> Self {
        let value = if number % 7 == 6 { String::new() } else { number.to_string() };
        Self { offset, key: format!("item-{}", number % 5), value }
    }
}

#[derive(Debug, Default)]
struct Ledger {
    /// Those whose commit was requested, by number.
    sales: Vec<Sale>,
    acknowledged: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct History(Arc<Mutex<Ledger>>);

impl History {
    pub(super) fn sales(&self) -> Vec<Sale> {
        self.0.lock().unwrap().sales.clone()
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.0.lock().unwrap().acknowledged
    }

    pub(super) fn await_more(&self) -> Result<()> {
        let due = self.acknowledged() + 10;
        eventually("more sales", || Ok(self.acknowledged() >= due))
    }
}

/// Sells until it is dropped, or a request fails.
pub(super) struct Shop {
    _runtime: Runtime,
}

impl Shop {
    pub(super) fn open(cluster: &Cluster, history: &History) -> Result<Self> {
        let (runtime, history) = (Runtime::new()?, history.clone());
        let client = runtime.block_on(Client::connect(cluster.client_config()))?;
        let mut producer =
            runtime.block_on(client.transactional_producer(TransactionalConfig::new("shop")))?;
        assert_eq!(history.acknowledged(), history.sales().len(), "a sale is in doubt");
        runtime.spawn(async move {
            while sell(&mut producer, &history).await.inspect_err(|it| eprintln!("{it}")).is_ok() {
                tokio::time::sleep(SALE_INTERVAL).await;
            }
        });
        Ok(Self { _runtime: runtime })
    }
}

async fn sell(producer: &mut TransactionalProducer, history: &History) -> Result<()> {
    let number = history.acknowledged();
    if number % 3 == 2 {
        write(producer, usize::MAX - number).await?;
        producer.abort().await?;
    }
    let sale = write(producer, number).await?;
    history.0.lock().unwrap().sales.push(sale);
    producer.commit().await?;
    history.0.lock().unwrap().acknowledged += 1;
    Ok(())
}

/// Leaves the transaction open.
async fn write(producer: &mut TransactionalProducer, number: usize) -> Result<Sale> {
    producer.begin()?;
    let order_offset = send(producer, "orders", Record::order(number, 0)).await?;
    let price_offset = send(producer, "prices", Record::price(number, 0)).await?;
    producer.send_offsets("billing", None, [("orders", 0, order_offset)]).await?;
    Ok(Sale { order_offset, price_offset })
}

async fn send(producer: &mut TransactionalProducer, topic: &str, record: Record) -> Result<Offset> {
    let keyed = ProducerRecord::to(topic).key(record.key);
    let whole = if record.value.is_empty() { keyed } else { keyed.value(record.value) };
    producer.send(whole).await?.await?.offset.context("an acknowledgement has an offset")
}

/// Asserts that these are the orders of the first sales, and returns their number.
pub(super) fn count_orders(sales: &[Sale], read: &[Record]) -> usize {
    for (number, record) in read.iter().enumerate() {
        assert_eq!(*record, Record::order(number, sales[number].order_offset));
    }
    read.len()
}

/// Asserts that these prices, of which compaction may have removed some, are those after the first sales, and
/// returns their number.
pub(super) fn count_prices(sales: &[Sale], read: &[Record]) -> usize {
    let last = read.last().expect("there are prices").offset;
    let written =
        sales.iter().enumerate().map(|(number, it)| Record::price(number, it.price_offset));
    let written: Vec<_> = written.take_while(|it| it.offset <= last).collect();
    assert_eq!(read.iter().find(|it| !written.contains(it)), None, "it was not committed");
    assert_eq!(newest_by_key(read), newest_by_key(&written));
    written.len()
}

fn newest_by_key(records: &[Record]) -> BTreeMap<&str, &Record> {
    records.iter().map(|it| (it.key.as_str(), it)).collect()
}
