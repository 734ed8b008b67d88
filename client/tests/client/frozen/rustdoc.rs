//! The examples in the API reference of release 0.5.0, with their hidden lines. Each module is named
//! after the item that it documented. Those that need no real broker run as tests.

mod crate_root {
    use std::time::Duration;
    use tidemark_client::{
        Client, ClientConfig, ConsumerConfig, NewTopic, Position, ProducerConfig, ProducerRecord,
    };

    #[tokio::test]
    async fn runs() -> Result<(), Box<dyn std::error::Error>> {
        let broker = tidemark_fake::FakeBroker::start().await?;
        let address = broker.address();
        // `address` is any broker of the cluster, such as "127.0.0.1:9092".
        let client = Client::connect(ClientConfig::new(address)).await?;
        client.admin().create_topic(NewTopic::new("orders")).await?;

        let producer = client.producer(ProducerConfig::default());
        producer.send(ProducerRecord::to("orders").value("two teas")).await?;
        producer.close().await?; // waits until every record is acknowledged

        let mut consumer = client.consumer(ConsumerConfig::default());
        consumer.assign_topic("orders", Position::Earliest).await?;
        let records = consumer.poll(Duration::from_secs(5)).await?;
        assert_eq!(records[0].value.as_deref(), Some(&b"two teas"[..]));
        Ok(())
    }
}

mod admin {
    use tidemark_client::{Client, ClientConfig, NewTopic};
    use tidemark_fake::FakeBroker;

    #[tokio::test]
    async fn runs() -> Result<(), Box<dyn std::error::Error>> {
        let broker = FakeBroker::start().await?;
        let client = Client::connect(ClientConfig::new(broker.address())).await?;
        let admin = client.admin();
        admin.create_topic(NewTopic::new("orders").partitions(3)).await?;
        let topics = admin.list_topics().await?;
        assert_eq!(topics[0].name, "orders");
        assert_eq!(topics[0].partitions.len(), 3);
        Ok(())
    }
}

mod client {
    use tidemark_client::{Client, ClientConfig};
    use tidemark_fake::FakeBroker;

    #[tokio::test]
    async fn runs() -> Result<(), Box<dyn std::error::Error>> {
        let broker = FakeBroker::start().await?;
        let address = broker.address();
        let client = Client::connect(ClientConfig::new(address)).await?;
        println!("connected to cluster {}", client.cluster_id());
        Ok(())
    }
}

mod client_send {
    use std::time::Duration;
    use tidemark_client::{Client, ClientConfig, NewTopic, Position, ProducerRecord};
    use tidemark_fake::FakeBroker;

    #[tokio::test]
    async fn runs() -> Result<(), Box<dyn std::error::Error>> {
        let broker = FakeBroker::start().await?;
        let client = Client::connect(ClientConfig::new(broker.address())).await?;
        client.admin().create_topic(NewTopic::new("hello")).await?;
        client.send(ProducerRecord::to("hello").value("from Rust")).await?;
        let records =
            client.read("hello", Position::Earliest).await?.poll(Duration::from_secs(5)).await?;
        assert_eq!(records[0].value.as_deref(), Some(&b"from Rust"[..]));
        Ok(())
    }
}

mod consumer {
    use std::time::Duration;
    use tidemark_client::{Client, ClientConfig, NewTopic, ProducerConfig};
    use tidemark_client::{ConsumerConfig, Position, ProducerRecord};
    use tidemark_fake::FakeBroker;

    #[tokio::test]
    async fn runs() -> Result<(), Box<dyn std::error::Error>> {
        let broker = FakeBroker::start().await?;
        let client = Client::connect(ClientConfig::new(broker.address())).await?;
        client.admin().create_topic(NewTopic::new("orders")).await?;
        let producer = client.producer(ProducerConfig::default());
        producer.send(ProducerRecord::to("orders").value("two teas")).await?.await?;
        let mut consumer = client.consumer(ConsumerConfig::default());
        consumer.assign_topic("orders", Position::Earliest).await?;
        for record in consumer.poll(Duration::from_secs(5)).await? {
            assert_eq!(record.value.as_deref(), Some(&b"two teas"[..]));
        }
        assert_eq!(consumer.position("orders", 0), Some(1));
        Ok(())
    }
}

mod group_consumer {
    use std::time::Duration;
    use tidemark_client::{Client, GroupConfig};

    async fn work(client: &Client) -> Result<(), Box<dyn std::error::Error>> {
        let mut worker = client.group_consumer(GroupConfig::new("workers").topic("jobs"));
        loop {
            for job in worker.poll(Duration::from_secs(1)).await? {
                println!("{}/{}: {:?}", job.partition, job.offset, job.value);
            }
            worker.commit().await?;
        }
    }
}

mod login_file {
    async fn run() -> Result<(), Box<dyn std::error::Error>> {
        use tidemark_client::{ClientConfig, LoginFile};

        let client =
            LoginFile::read("shop/tidemark.toml")?.connect(ClientConfig::default()).await?;
        Ok(())
    }
}

mod producer {
    use tidemark_client::{Client, ClientConfig, NewTopic};
    use tidemark_client::{ProducerConfig, ProducerRecord};
    use tidemark_fake::FakeBroker;

    #[tokio::test]
    async fn runs() -> Result<(), Box<dyn std::error::Error>> {
        let broker = FakeBroker::start().await?;
        let client = Client::connect(ClientConfig::new(broker.address())).await?;
        client.admin().create_topic(NewTopic::new("orders")).await?;
        let producer = client.producer(ProducerConfig::default());
        // `send` returns when the record is in the buffer; what it returns resolves when it is safe.
        let delivery =
            producer.send(ProducerRecord::to("orders").key("42").value("two teas")).await?;
        let delivered = delivery.await?;
        assert_eq!(delivered.offset, Some(0));
        producer.close().await?;
        Ok(())
    }
}

mod transactional_producer {
    use tidemark_client::{Client, ClientConfig};
    use tidemark_client::{ProducerRecord, TransactionalConfig};

    async fn transfer(client: &Client) -> Result<(), Box<dyn std::error::Error>> {
        let config = TransactionalConfig::new("bank-1");
        let mut producer = client.transactional_producer(config).await?;
        producer.begin()?;
        producer.send(ProducerRecord::to("accounts").key("alice").value("-5")).await?;
        producer.send(ProducerRecord::to("accounts").key("bob").value("+5")).await?;
        if let Err(error) = producer.commit().await {
            producer.abort().await?;
            return Err(error.into());
        }
        Ok(())
    }
}

mod queue {
    use std::time::Duration;
    use tidemark_client::{Client, ClientConfig, QueueConfig};

    async fn work(client: Client) -> Result<(), Box<dyn std::error::Error>> {
        let queue = client.queue(QueueConfig::new("mailer", ["emails"]));
        loop {
            for job in queue.receive(10, Duration::from_secs(30)).await? {
                println!("attempt {}: {:?}", job.delivery_count, job.record.value);
                queue.accept(job.receipt).await?;
            }
        }
    }
}

mod fake_broker {
    use tidemark_client::protocol::message::Api;
    use tidemark_client::{Client, ClientConfig, ErrorCode, NewTopic};
    use tidemark_fake::{FakeBroker, Fault};

    #[tokio::test]
    async fn runs() -> Result<(), Box<dyn std::error::Error>> {
        let broker = FakeBroker::start().await?;
        let client = Client::connect(ClientConfig::new(broker.address())).await?;

        broker.inject(Api::CreateTopic, Fault::Refuse(ErrorCode::DiskFull));
        client.admin().create_topic(NewTopic::new("orders")).await?; // retried
        assert_eq!(broker.requests(Api::CreateTopic), 2);
        Ok(())
    }
}
