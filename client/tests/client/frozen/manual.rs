//! The Rust snippets and names in the manual and the console of release 0.5.0.

use std::{error::Error, time::Duration};

use tidemark_client::{
    Client, ClientConfig, ConsumerConfig, GroupConfig, LoginFile, Position, ProducerRecord,
    QueueConfig, Security,
};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// `docs/operations/security.md`
async fn login_file() -> Outcome<Client> {
    Ok(LoginFile::read("shop/tidemark.toml")?.connect(ClientConfig::default()).await?)
}

/// `docs/operations/tls.md`
async fn tls(config: ClientConfig, ca: Vec<u8>) -> Outcome<Client> {
    Ok(Client::connect_with(config, Security::trusting(&ca)?).await?)
}

/// `docs/operations/racks.md`
async fn rack(client: Client) -> Outcome {
    let mut consumer = client.consumer(ConsumerConfig::default()).with_rack("zone-a");
    consumer.poll(Duration::from_secs(1)).await?;
    Ok(())
}

/// `docs/operations/problems/member-stuck.md`
fn poll_interval(config: &mut GroupConfig) {
    config.max_poll_interval = Duration::from_secs(300);
}

/// `docs/operations/queues.md`
async fn held_job(client: Client) -> Outcome {
    let queue = client.queue(QueueConfig::new("mailer", ["emails"]));
    for job in queue.receive(10, Duration::from_secs(30)).await? {
        let mut lock = queue.hold(&job).await?;
        println!("{}", lock.lost().await);
    }
    Ok(())
}

/// The quick start on the console's first page.
async fn console() -> Outcome {
    let client = Client::connect(ClientConfig::new("127.0.0.1:9092")).await?;
    client.send(ProducerRecord::to("greetings").value("hello")).await?;
    let mut greetings = client.read("greetings", Position::Earliest).await?;
    println!("{:?}", greetings.poll(Duration::from_secs(5)).await?);
    Ok(())
}
