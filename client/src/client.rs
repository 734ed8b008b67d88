//! A connected client, which creates producers, consumers and admin clients.

use std::sync::{Arc, OnceLock};

use tidemark_protocol::messages::{ActForRequest, AuditActor, DeclareActorRequest};

use crate::{
    admin::Admin,
    cluster::Cluster,
    config::{ClientConfig, Settings},
    consumer::{Consumer, ConsumerConfig, Position},
    error::{ConnectError, ConsumeError, ProduceError},
    group::{GroupConfig, GroupConsumer},
    producer::{
        Producer, ProducerConfig, TransactionError, TransactionalConfig, TransactionalProducer,
    },
    queue::{Queue, QueueConfig},
    record::{Delivered, ProducerRecord},
    security::Security,
    send_all::send_all,
    status::Status,
    topic::{Format, Topic},
};
#[cfg(feature = "login")]
use crate::{
    login::{Credential, Credentials, Login},
    target::{self, TargetError},
};

/// A connection to a cluster. Clones share connections and metadata.
///
/// Needs a Tokio runtime; use its producers and consumers in that same runtime. Connections close
/// when the client and everything made from it are dropped.
///
/// ```
/// # use tidemark_client::{Client, ClientConfig};
/// # use tidemark_fake::FakeBroker;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let broker = FakeBroker::start().await?;
/// # let address = broker.address();
/// let client = Client::connect(ClientConfig::new(address)).await?;
/// println!("connected to cluster {}", client.cluster_id());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) cluster: Arc<Cluster>,
    /// Serves [`Self::send`] and all [`Topic`]s.
    producer: Arc<OnceLock<Producer>>,
}

// Programs use a `Client` inside of `catch_unwind`. The producer's locks ignore poisoning.
impl std::panic::RefUnwindSafe for Client {}
impl std::panic::UnwindSafe for Client {}

impl Client {
    async fn open(settings: Settings) -> Result<Self, ConnectError> {
        Ok(Self { cluster: Arc::new(Cluster::connect(settings).await?), producer: Arc::default() })
    }

    /// Connects to the cluster that the environment names, as `tidemark` does, but without its profiles.
    ///
    /// | Variable | Meaning |
    /// |---|---|
    /// | `TIDEMARK_LOGIN` | A [`LoginFile`](crate::LoginFile), with brokers, CA certificates, user and password |
    /// | `TIDEMARK_BROKERS` | Addresses, separated by commas. Default: those of the login, or `127.0.0.1:9092` |
    /// | `TIDEMARK_CA` | A file with the CA certificates to trust, or `system` |
    /// | `TIDEMARK_CERT`, `TIDEMARK_CERT_KEY` | A client certificate, and its key if that has its own file |
    /// | `TIDEMARK_TOKEN_FILE` | A file with an OAuth token |
    /// | `TIDEMARK_SECURITY_DIR` | The administrator's directory, with the feature `administrator` |
    ///
    /// # Errors
    /// If the variables name different clusters, if a broker refuses the client, or if none has answered for 30 s.
    #[cfg(feature = "login")]
    pub async fn from_env() -> Result<Self, TargetError> {
        Self::from_env_with(ClientConfig::default()).await
    }

    /// Like [`Self::from_env`], with these settings except for their addresses. It waits for `request_timeout`.
    #[cfg(feature = "login")]
    pub async fn from_env_with(config: ClientConfig) -> Result<Self, TargetError> {
        Box::pin(target::connect_from(&target::Environment::read(), config)).await
    }

    /// Connects to the first bootstrap broker that answers, and fetches the cluster's metadata from
    /// it.
    ///
    /// # Errors
    /// Each bootstrap broker is tried once. To wait for a cluster that is starting, call again
    /// while [`ConnectError::is_retriable`].
    pub async fn connect(config: ClientConfig) -> Result<Self, ConnectError> {
        Self::connect_with(config, Security::default()).await
    }

    /// Connects as [`Self::connect`] does, with protection. All connections of the client have it.
    ///
    /// # Errors
    /// [`ConnectError::Insecure`]: a broker does not speak TLS, or is not one that the client trusts.
    pub async fn connect_with(
        config: ClientConfig,
        security: Security,
    ) -> Result<Self, ConnectError> {
        Self::open(Settings { config, security, ..Settings::default() }).await
    }

    /// Connects as [`Self::connect_with`] does, and logs in on each connection, with SCRAM-SHA-256: the password is not
    /// sent, and the broker has to prove that it knows the user.
    ///
    /// # Errors
    /// [`ConnectError::LoginRefused`]: the user does not exist, or the password is wrong.
    #[cfg(feature = "login")]
    pub async fn connect_as(
        config: ClientConfig,
        security: Security,
        user: impl Into<String>,
        password: impl Into<String>,
    ) -> Result<Self, ConnectError> {
        let credential = Credential::Password { user: user.into(), password: password.into() };
        Self::connect_using(config, security, credential).await
    }

    /// Like [`Self::connect_as`], with a token, or with credentials that can change.
    #[cfg(feature = "login")]
    pub async fn connect_using(
        config: ClientConfig,
        security: Security,
        credentials: impl Into<Credentials>,
    ) -> Result<Self, ConnectError> {
        let login = Some(Arc::new(Login::new(credentials.into())));
        Self::open(Settings { config, security, login, ..Settings::default() }).await
    }

    /// Connects on behalf of a caller, as a gateway does. The audit log names `actor` as the sender of the client's requests.
    ///
    /// With a `user`, whom the gateway has authenticated, that user's ACLs and quotas apply to every request. `security` must
    /// then be `Security::administrator`. Drop the client when the user's credentials expire or change.
    ///
    /// # Errors
    /// [`ConnectError::LoginRefused`], now or with any later request: a broker does not know the user. No request is sent to
    /// that broker.
    pub async fn connect_for(
        config: ClientConfig,
        security: Security,
        user: Option<ActForRequest>,
        actor: Option<AuditActor>,
    ) -> Result<Self, ConnectError> {
        let act_for = user.map(Arc::new);
        let actor = actor.map(DeclareActorRequest::new);
        let actor = actor.map(Arc::new);
        Self::open(Settings { config, security, act_for, actor, ..Settings::default() }).await
    }

    /// The cluster's id, generated when the cluster was first started.
    pub fn cluster_id(&self) -> Arc<str> {
        self.cluster.metadata().cluster_id.clone()
    }

    /// Checks that at least one broker can be reached at the address that it advertises, or through
    /// a relay. Producers and consumers need that, and would retry until their timeout.
    ///
    /// # Errors
    /// [`ConnectError::Unadvertised`]: the broker's `advertised_address` is wrong, at least from
    /// here.
    pub async fn check_advertised(&self) -> Result<(), ConnectError> {
        self.cluster.check_advertised().await
    }

    /// Asks whether a broker serves this client, as a readiness probe needs to. It takes less than a second.
    pub async fn status(&self) -> Status {
        Status::probe(&self.cluster).await
    }

    /// A topic whose values have a type, as in `client.topic::<Json<Order>>("orders")`. This sends nothing yet.
    pub fn topic<F: Format>(&self, name: impl Into<Arc<str>>) -> Topic<F> {
        Topic::new(self.clone(), name.into())
    }

    /// Administration of topics, groups, transactions and brokers.
    pub fn admin(&self) -> Admin {
        Admin::new(self.cluster.clone())
    }

    /// Writes one record, and waits until it is acknowledged. Concurrent calls share batches. To write many
    /// records from one task, a [`Self::producer`] is much faster.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use tidemark_client::{Client, ClientConfig, NewTopic, Position, ProducerRecord};
    /// # use tidemark_fake::FakeBroker;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let broker = FakeBroker::start().await?;
    /// # let client = Client::connect(ClientConfig::new(broker.address())).await?;
    /// # client.admin().create_topic(NewTopic::new("hello")).await?;
    /// client.send(ProducerRecord::to("hello").value("from Rust")).await?;
    /// let records = client.read("hello", Position::Earliest).await?.poll(Duration::from_secs(5)).await?;
    /// assert_eq!(records[0].value.as_deref(), Some(&b"from Rust"[..]));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ProduceError`].
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivered, ProduceError> {
        self.shared_producer().send(record).await?.await
    }

    pub(crate) fn shared_producer(&self) -> &Producer {
        self.producer.get_or_init(|| self.producer(ProducerConfig::default()))
    }

    /// Writes the records in batches that no other call shares, and returns the outcome of each. It is
    /// meant for gateways: one caller's invalid record fails no other caller's. The records' `acks` and
    /// `durability` are ignored.
    ///
    /// `idempotency_key` is a hash of whatever identifies the write, including its records. A write that
    /// is repeated with the same key, by any client, appends nothing and returns the first offsets, as
    /// long as the partition count is unchanged and the partition remembers the key. Without a key, an
    /// attempt whose outcome is unknown is not retried.
    ///
    /// # Errors
    /// `Err` itself only if nothing was sent. The call takes at most
    /// [`request_timeout`](ClientConfig::request_timeout).
    pub async fn send_all(
        &self,
        records: &[ProducerRecord],
        idempotency_key: Option<u64>,
    ) -> Result<Vec<Result<Delivered, ProduceError>>, ProduceError> {
        send_all(&self.cluster, records, idempotency_key).await
    }

    /// A consumer of all partitions that the topic has now.
    ///
    /// # Errors
    /// As [`Consumer::assign_topic`].
    pub async fn read(&self, topic: &str, from: Position) -> Result<Consumer, ConsumeError> {
        let mut consumer = self.consumer(ConsumerConfig::default());
        consumer.assign_topic(topic, from).await?;
        Ok(consumer)
    }

    /// A producer with a buffer and a sending task of its own.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn producer(&self, config: ProducerConfig) -> Producer {
        Producer::start(self.cluster.clone(), config)
    }

    /// A producer that writes in transactions: readers with
    /// [`Isolation::ReadCommitted`](crate::Isolation) see all records of a transaction or none.
    ///
    /// Before this returns, the cluster fences any earlier producer with the same transactional id
    /// and aborts the transaction that it left open.
    ///
    /// # Errors
    /// See [`TransactionError`]. Fails after [`TransactionalConfig::timeout`] without an answer.
    pub async fn transactional_producer(
        &self,
        config: TransactionalConfig,
    ) -> Result<TransactionalProducer, TransactionError> {
        TransactionalProducer::start(self.cluster.clone(), config).await
    }

    /// A member of a consumer group, with connections of its own. It joins at once, and reads while
    /// the program polls it.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn group_consumer(&self, config: GroupConfig) -> GroupConsumer {
        GroupConsumer::start(&self.cluster, config)
    }

    /// A queue: the records of some topics, as one share group processes them. This sends nothing yet.
    pub fn queue(&self, config: QueueConfig) -> Queue {
        Queue::new(self.cluster.clone(), config)
    }

    /// A consumer with connections of its own. Assign partitions to it before you poll.
    pub fn consumer(&self, config: ConsumerConfig) -> Consumer {
        Consumer::new(self.cluster.clone(), config)
    }
}
