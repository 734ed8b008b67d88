//! Writes exactly one invoice for each order.

use serde::{Deserialize, Serialize};
use tidemark_client::{BoxError, Client, Json, shutdown_signal};

#[derive(Serialize, Deserialize)]
struct Order {
    customer: String,
    cents: u64,
}

#[derive(Serialize, Deserialize)]
struct Invoice {
    cents_with_tax: u64,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt::init();
    let client = Client::from_env().await?;
    let orders = client.topic::<Json<Order>>("orders");
    let invoices = client.topic::<Json<Invoice>>("invoices");
    let invoicing = orders.group("shop-invoicing").transform(shutdown_signal(), async |order| {
        let invoice = Invoice { cents_with_tax: order.value.cents * 6 / 5 };
        Ok([invoices.record(&order.value.customer, &invoice).await?])
    });
    Ok(invoicing.await?)
}
