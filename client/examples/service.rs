//! An HTTP service that writes orders to a topic.

use std::env;

use axum::{
    Router,
    extract::State,
    http::StatusCode,
    routing::{get, post},
};
use serde::{Deserialize, Serialize};
use tidemark_client::{BoxError, Client, Json, Topic, shutdown_signal};
use tokio::net::TcpListener;

#[derive(Serialize, Deserialize)]
struct Order {
    customer: String,
    cents: u64,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt::init();
    let client = Client::from_env().await?;
    let routes = Router::new()
        .route("/orders", post(place_order).with_state(client.topic("orders")))
        .route("/ready", get(ready).with_state(client));
    let listener = TcpListener::bind(env::var("LISTEN").unwrap_or("127.0.0.1:3000".into())).await?;
    tracing::info!("listening on {}", listener.local_addr()?);
    Ok(axum::serve(listener, routes).with_graceful_shutdown(shutdown_signal()).await?)
}

async fn place_order(
    State(orders): State<Topic<Json<Order>>>,
    axum::Json(order): axum::Json<Order>,
) -> (StatusCode, String) {
    match orders.send(&order.customer, &order).await {
        Ok(_) => (StatusCode::CREATED, String::new()),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

async fn ready(State(client): State<Client>) -> (StatusCode, String) {
    let status = client.status().await;
    let code = if status.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, status.to_string())
}
