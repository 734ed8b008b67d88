//! A program that runs a broker in its own process, written against the crates of the first release.
//! `tests/python/api.py` compares the whole API.

use std::panic::{RefUnwindSafe, UnwindSafe};

use anyhow::{Context, Result, ensure};
use tidemark_broker::{
    clock::Clock,
    config::Config,
    health::Health,
    http::HttpServer,
    metrics::Metrics,
    server,
    tasks::{Shutdown, Tasks},
};
use tidemark_client::{Client, ClientConfig, NewTopic, ProducerConfig, ProducerRecord};
use tidemark_tests::http;
use tokio::task::block_in_place;

fn unwind_safe<T: UnwindSafe + RefUnwindSafe>(value: T) -> T {
    value
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_the_first_release_runs_a_broker() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data_dir = dir.path().join("data").display().to_string();
    let config = Config::with(&[("data_dir", &data_dir), ("listen", "127.0.0.1:0")])?;
    let (health, shutdown) = (Health::starting(), Shutdown::new());
    let metrics = Metrics::new(Clock::start(), health.clone());
    let tasks = unwind_safe(Tasks::new(shutdown.clone()));
    let port = HttpServer::bind("127.0.0.1:0", health.clone(), metrics.clone()).await?;
    tasks.spawn("http", port.run(shutdown.clone()));

    let using = async {
        let state = health.ready().await;
        let (data, web) = state.data_address.zip(state.http_address).context("no address")?;
        let client = unwind_safe(Client::connect(ClientConfig::new(data.to_string())).await?);
        unwind_safe(client.admin()).create_topic(NewTopic::new("embedded")).await?;
        let producer = client.producer(ProducerConfig::default());
        producer.send(ProducerRecord::to("embedded").value("x")).await?.await?;
        let scraped = block_in_place(|| http::get(web, "/metrics"))?;
        ensure!(scraped.body.contains("embedded"), "no metric of the topic: {}", scraped.body);
        shutdown.start();
        Ok(())
    };
    let serving = server::run(config, metrics, health.clone(), shutdown.clone());
    tokio::try_join!(async { Ok::<_, anyhow::Error>(serving.await?) }, using)?;
    ensure!(dir.path().join("data/clean").exists(), "the broker did not stop cleanly");
    Ok(())
}
