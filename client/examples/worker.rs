//! Bills each order at least once.

use serde::{Deserialize, Serialize};
use tidemark_client::{BoxError, Client, Json, shutdown_signal};

#[derive(Serialize, Deserialize)]
struct Order {
    customer: String,
    cents: u64,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt::init();
    let client = Client::from_env().await?;
    let orders = client.topic::<Json<Order>>("orders");
    let billing = orders.group("shop-billing").run(shutdown_signal(), async |order| {
        tracing::info!("billing {} for {} cents", order.value.customer, order.value.cents);
        Ok(())
    });
    Ok(billing.await?)
}
