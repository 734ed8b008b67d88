//! Authenticates and lists topics:
//! `cargo run -p tidemark-client --example login -- 127.0.0.1:9092 shop < password`.
//!
//! Pass a CA certificate file as the third argument to connect with TLS.

use std::{env, error::Error, fs, io};

use tidemark_client::{Client, ClientConfig, Security};

#[tokio::main(flavor = "current_thread")]
#[expect(clippy::print_stdout, reason = "an example shows what it does")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let broker = arguments.next().unwrap_or("127.0.0.1:9092".to_owned());
    let user = arguments.next().ok_or("name a user")?;
    let security = match arguments.next() {
        Some(certificates) => Security::trusting(&fs::read(certificates)?)?,
        None => Security::default(),
    };
    let mut password = String::new();
    io::stdin().read_line(&mut password)?;
    let config = ClientConfig::new(broker);
    let client = Client::connect_as(config, security, user, password.trim_end()).await?;
    for topic in client.admin().metadata(None).await?.topics {
        println!("{}", topic.name);
    }
    Ok(())
}
