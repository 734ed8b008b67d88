//! Administration of topics, offsets, groups, transactions and brokers.
//!
//! Each method sends one kind of request and returns its response.

mod access;
mod audit;
mod balancing;
mod bucket;
mod definitions;
mod group_summaries;
mod groups;
mod history;
mod log_dirs;
mod mirror;
mod operations;
mod paged;
mod queues;
mod redrive;
mod registry;
mod topic_defaults;
mod transactions;
mod whole_cluster;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, PartitionIndex, TopicId, TopicPartition,
    api::Request,
    messages::{
        AddPartitionsRequest, AlterTopicRequest, AlterTopicResponse, CreateTopicRequest,
        CreateTopicResponse, DeleteRecordsPartition, DeleteRecordsRequest, DeleteTopicRequest,
        DeleteTopicResponse, DescribeBrokerRequest, DescribeBrokerResponse, DescribeHealthRequest,
        DescribeHealthResponse, DescribeTopicResponse, ListedOffset, MetadataRequest,
        MetadataResponse, TopicMetadata, TopicSettings,
    },
};
use tokio::time::{Instant, sleep_until};

use crate::{
    Isolation,
    cluster::{Cluster, Retry, Target},
    coordinator::Coordinator,
    error::{AdminError, RequestError},
    partitions::{self, LeaderRequests, OffsetSpec},
};

pub use self::{
    access::AccessChanges,
    bucket::Backup,
    groups::GroupList,
    operations::Reassignment,
    redrive::{Redrive, RedriveError, Redriven},
    topic_defaults::DefaultsMode,
    transactions::{OpenTransactions, TransactionList},
};
pub use audit::AuditResult;

/// How long a list waits for coordinators that are loading, as they are after a start. One without
/// enough in-sync replicas may be loading for hours.
const LOADING_PATIENCE: Duration = Duration::from_secs(2);
/// A quarter of a call's timeout, up to this, is left for connecting and for the response.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);

/// Each broker's response to a request, or why there is none.
type Answers<R> = Vec<(BrokerId, Result<<R as Request>::Response, AdminError>)>;

/// A topic to create. See [`Admin::create_topic`].
#[derive(Clone, Debug, Default)]
pub struct NewTopic {
    /// 1 to 249 bytes of ASCII letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// `None`: the broker's default.
    pub partitions: Option<u32>,
    /// `None`: the broker's default.
    pub replication_factor: Option<u16>,
    /// Settings that differ from the defaults.
    pub settings: TopicSettings,
    /// Check the request, but create nothing.
    pub validate_only: bool,
}

impl NewTopic {
    /// A topic with the broker's defaults.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Sets the partition count, 1 to 100,000.
    #[must_use]
    pub fn partitions(mut self, partitions: u32) -> Self {
        self.partitions = Some(partitions);
        self
    }

    /// Sets how many replicas each partition has, each on another broker.
    #[must_use]
    pub fn replication_factor(mut self, replicas: u16) -> Self {
        self.replication_factor = Some(replicas);
        self
    }

    /// Sets one of the topic's settings, such as `retention_ms`.
    #[must_use]
    pub fn setting(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.settings.insert(name.into(), value.into());
        self
    }

    /// Checks the request, but creates nothing.
    #[must_use]
    pub fn validate_only(mut self) -> Self {
        self.validate_only = true;
        self
    }
}

/// Changes to a topic's settings. They take effect together or not at all.
#[derive(Clone, Debug, Default)]
pub struct TopicChanges {
    /// Settings and their new values.
    pub set: TopicSettings,
    /// Settings to reset to their default.
    pub unset: Vec<String>,
    /// Check the request, but change nothing.
    pub validate_only: bool,
}

/// Administration of a cluster. Made by [`crate::Client::admin`]; cheap to clone.
///
/// # Errors
/// Every method retries failures that may pass, until its timeout ([`Admin::with_timeout`]). It
/// repeats a change that may already have happened only if that does no harm. If an attempt gets no
/// answer and no later one a final answer, [`AdminError::is_indeterminate`] is true, and the program
/// must look before it repeats the change. Methods that return a list of results return `Err` itself
/// only when no request could be made at all.
///
/// # Examples
///
/// ```
/// # use tidemark_client::{Client, ClientConfig, NewTopic};
/// # use tidemark_fake::FakeBroker;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let broker = FakeBroker::start().await?;
/// let client = Client::connect(ClientConfig::new(broker.address())).await?;
/// let admin = client.admin();
/// admin.create_topic(NewTopic::new("orders").partitions(3)).await?;
/// let topics = admin.list_topics().await?;
/// assert_eq!(topics[0].name, "orders");
/// assert_eq!(topics[0].partitions.len(), 3);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Admin {
    cluster: Arc<Cluster>,
    timeout: Duration,
    isolation: Isolation,
    /// Set in a copy that makes the requests of one call, so that they share its deadline.
    call_deadline: Option<Instant>,
    /// The coordinator of the last group used, so that repeated calls do not look it up again.
    coordinator: Arc<Mutex<Option<Arc<Coordinator>>>>,
}

impl Admin {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        let timeout = cluster.config().request_timeout;
        Self {
            cluster,
            timeout,
            isolation: Isolation::default(),
            call_deadline: None,
            coordinator: Arc::default(),
        }
    }

    /// The id of the cluster, as [`crate::Client::cluster_id`] returns it.
    pub fn cluster_id(&self) -> Arc<str> {
        self.cluster.metadata().cluster_id.clone()
    }

    /// Sets the time limit for each call, retries included. Default: the client's
    /// [`request_timeout`](crate::ClientConfig::request_timeout).
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Makes [`Self::list_offsets`] see a partition as a consumer with this isolation does. Default:
    /// [`Isolation::ReadUncommitted`].
    #[must_use]
    pub fn with_isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = isolation;
        self
    }

    /// Creates a topic. Producers can write to it as soon as this returns.
    ///
    /// # Errors
    /// `TopicExists`, `InvalidTopicName`, `InvalidPartitions` or `InvalidConfig`, see
    /// [`ErrorCode`].
    pub async fn create_topic(&self, topic: NewTopic) -> Result<CreateTopicResponse, AdminError> {
        let request = CreateTopicRequest {
            name: topic.name,
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            settings: topic.settings,
            validate_only: topic.validate_only,
            timeout_ms: self.timeout_ms(),
        };
        self.change(&request).await
    }

    /// Deletes a topic and its records. With an `id`, deletes the topic only if it still has that id. A cluster
    /// with a bucket uploads it first, for up to half of the timeout, and keeps it if that fails.
    pub async fn delete_topic(
        &self,
        name: &str,
        id: Option<TopicId>,
    ) -> Result<DeleteTopicResponse, AdminError> {
        let request = DeleteTopicRequest::new(name.to_owned(), id, self.timeout_ms());
        self.change(&request).await.map_err(|error| name_topic(error, name))
    }

    /// Like [`Self::delete_topic`], but a failed upload does not prevent the deletion. Check the response's
    /// `backup_problem`.
    pub async fn delete_topic_despite_backup(
        &self,
        name: &str,
        id: Option<TopicId>,
    ) -> Result<DeleteTopicResponse, AdminError> {
        let mut request = DeleteTopicRequest::new(name.to_owned(), id, self.timeout_ms());
        request.accepts_backup_problem = true;
        self.change(&request).await.map_err(|error| name_topic(error, name))
    }

    /// Changes settings of a topic. The answer has all settings that differ from the defaults
    /// afterwards.
    pub async fn alter_topic(
        &self,
        name: &str,
        changes: TopicChanges,
    ) -> Result<AlterTopicResponse, AdminError> {
        let request = AlterTopicRequest {
            name: name.to_owned(),
            set: changes.set,
            unset: changes.unset,
            validate_only: changes.validate_only,
            timeout_ms: self.timeout_ms(),
        };
        self.change(&request).await.map_err(|error| name_topic(error, name))
    }

    /// Raises a topic's partition count to `partitions` and returns the new count. From then on
    /// most keys map to other partitions than before.
    ///
    /// With `validate_only`, checks the request but changes nothing.
    pub async fn add_partitions(
        &self,
        name: &str,
        partitions: u32,
        validate_only: bool,
    ) -> Result<u32, AdminError> {
        let timeout_ms = self.timeout_ms();
        let request =
            AddPartitionsRequest { name: name.to_owned(), partitions, validate_only, timeout_ms };
        let answer = self.change(&request).await.map_err(|error| name_topic(error, name))?;
        Ok(answer.partitions)
    }

    /// Describes a topic: partitions, effective settings, and the logs on the broker that answers.
    pub async fn describe_topic(&self, name: &str) -> Result<DescribeTopicResponse, AdminError> {
        self.read_topic(&Target::Any, name).await.map_err(|error| name_topic(error, name))
    }

    /// Describes a topic as one broker knows it, with the logs that this broker holds.
    pub async fn describe_topic_on(
        &self,
        broker: BrokerId,
        name: &str,
    ) -> Result<DescribeTopicResponse, AdminError> {
        self.read_topic(&Target::Broker(broker), name)
            .await
            .map_err(|error| name_topic(error, name))
    }

    /// Lists all topics, sorted by name.
    pub async fn list_topics(&self) -> Result<Vec<TopicMetadata>, AdminError> {
        Ok(self.metadata(None).await?.topics)
    }

    /// Returns the cluster's id, its brokers, and the topics with these names; `None`: all topics.
    /// Topics that do not exist are missing from the answer.
    ///
    /// Any broker may answer, and it may not know the latest changes yet: see
    /// [`Admin::newest_metadata`].
    pub async fn metadata(
        &self,
        topics: Option<Vec<String>>,
    ) -> Result<MetadataResponse, AdminError> {
        self.metadata_from(&Target::Any, topics).await
    }

    /// Like [`Admin::metadata`], but from the controller: the answer includes every change that
    /// this client made and got an answer to.
    pub async fn newest_metadata(
        &self,
        topics: Option<Vec<String>>,
    ) -> Result<MetadataResponse, AdminError> {
        self.metadata_from(&Target::Controller, topics).await
    }

    async fn metadata_from(
        &self,
        target: &Target,
        topics: Option<Vec<String>>,
    ) -> Result<MetadataResponse, AdminError> {
        let request = MetadataRequest::named(topics);
        let answer = self.read_metadata(target, request).await?;
        self.cluster.update_metadata(answer.clone(), &[]);
        Ok(answer)
    }

    /// Describes a broker, with its settings if `include_settings`. `None`: any broker.
    pub async fn describe_broker(
        &self,
        broker: Option<BrokerId>,
        include_settings: bool,
    ) -> Result<DescribeBrokerResponse, AdminError> {
        let request = DescribeBrokerRequest { include_settings };
        self.ask_about_itself(broker, &request).await
    }

    /// One broker's verdict on the whole cluster. The verdict of a 0.5.0 broker has no names and no
    /// advice, so it is taken only if no other broker gives a better one.
    pub(crate) async fn describe_health(
        &self,
        metadata: &MetadataResponse,
    ) -> Result<DescribeHealthResponse, AdminError> {
        let first = self.first_verdict(metadata).await?;
        if first.advice.is_some() {
            return Ok(first);
        }
        let mut asking = FuturesUnordered::new();
        for broker in &metadata.brokers {
            if !broker.fenced && broker.id != metadata.broker_id {
                let target = Target::Broker(broker.id);
                let request = DescribeHealthRequest::default();
                asking.push(async move { self.read(&target, &request).await });
            }
        }
        while let Some(outcome) = asking.next().await {
            if let Ok(response) = outcome
                && response.advice.is_some()
            {
                return Ok(response);
            }
        }
        Ok(first)
    }

    /// The verdict of the broker that has sent `metadata`, which has thereby shown that it responds and
    /// knows the cluster. If it has gone since, that of any other.
    async fn first_verdict(
        &self,
        metadata: &MetadataResponse,
    ) -> Result<DescribeHealthResponse, AdminError> {
        let request = DescribeHealthRequest::default();
        let sender = metadata.brokers.iter().find(|broker| broker.id == metadata.broker_id);
        if let Some(sender) = sender.filter(|broker| !broker.fenced) {
            let target = Target::Broker(sender.id);
            match self.cluster.ask(&target, &request, Retry::Read, self.deadline()).await {
                Err(RequestError::Connect(_)) => {}
                outcome => return Ok(outcome?),
            }
        }
        self.read(&Target::Any, &request).await
    }

    /// Describes the node at `address`, which may be a controller that is no broker.
    pub async fn describe_node_at(
        &self,
        address: &str,
    ) -> Result<DescribeBrokerResponse, AdminError> {
        let request = DescribeBrokerRequest { include_settings: false };
        self.read(&Target::Address(address.into()), &request).await
    }

    /// Looks up offsets of partitions by position or time. The outcomes are in the order of
    /// `questions`.
    pub async fn list_offsets<T: AsRef<str>>(
        &self,
        questions: &[(T, PartitionIndex, OffsetSpec)],
    ) -> Result<Vec<Result<ListedOffset, AdminError>>, AdminError> {
        partitions::list_offsets(&self.cluster, questions, self.isolation, self.deadline()).await
    }

    /// Like [`Self::list_offsets`], but refreshes the metadata and then asks each leader only once.
    pub async fn list_offsets_once<T: AsRef<str>>(
        &self,
        questions: &[(T, PartitionIndex, OffsetSpec)],
    ) -> Result<Vec<Result<ListedOffset, AdminError>>, AdminError> {
        let deadline = self.deadline();
        let mut topics: Vec<Arc<str>> = questions.iter().map(|it| it.0.as_ref().into()).collect();
        topics.dedup();
        self.cluster.refresh(&topics, deadline).await?;
        partitions::list_offsets_once(&self.cluster, questions, self.isolation, deadline).await
    }

    /// Deletes, for good, the records of each partition below an offset; `None`: all records below
    /// the high watermark. Returns each partition's log start offset afterwards, in the order of
    /// `partitions`.
    pub async fn delete_records<T: AsRef<str>>(
        &self,
        partitions: &[(T, PartitionIndex, Option<Offset>)],
    ) -> Result<Vec<Result<Offset, AdminError>>, AdminError> {
        self.trim(partitions, false).await
    }

    /// Like [`Self::delete_records`]. Where a forced recovery has left it unclear whether the later
    /// records were deleted or offloaded, it also declares them offloaded, so that they are served again.
    pub async fn delete_records_keeping_offloaded<T: AsRef<str>>(
        &self,
        partitions: &[(T, PartitionIndex, Option<Offset>)],
    ) -> Result<Vec<Result<Offset, AdminError>>, AdminError> {
        self.trim(partitions, true).await
    }

    async fn trim<T: AsRef<str>>(
        &self,
        partitions: &[(T, PartitionIndex, Option<Offset>)],
        keeps_offloaded: bool,
    ) -> Result<Vec<Result<Offset, AdminError>>, AdminError> {
        let timeout_ms = self.timeout_ms();
        let named: Vec<_> = partitions.iter().map(|(topic, index, _)| (topic, *index)).collect();
        let request = |chosen: &[(usize, TopicPartition, u32)]| DeleteRecordsRequest {
            timeout_ms,
            partitions: chosen
                .iter()
                .map(|(at, partition, _)| DeleteRecordsPartition {
                    partition: *partition,
                    before_offset: partitions[*at].2,
                })
                .collect(),
            keeps_offloaded,
        };
        let deadline = self.deadline();
        let leaders = LeaderRequests { cluster: &self.cluster, retry: Retry::Idempotent, deadline };
        leaders.ask(&named, request, |answer| answer.partitions).await
    }

    async fn ask_about_itself<R: Request>(
        &self,
        broker: Option<BrokerId>,
        request: &R,
    ) -> Result<R::Response, AdminError> {
        let call = self.begin_call();
        call.read(&call.locate(broker).await?, request).await
    }

    /// Where to ask a broker about itself. A broker that waits for the cluster's metadata names no
    /// broker, not even itself, and that is when an operator asks.
    async fn locate(&self, broker: Option<BrokerId>) -> Result<Target, AdminError> {
        let Some(id) = broker else { return Ok(Target::Any) };
        if self.cluster.metadata().addresses().next().is_some() {
            return Ok(Target::Broker(id));
        }
        let ask = async |address: &String| {
            let target = Target::Address(address.as_str().into());
            let found =
                self.read(&target, &DescribeBrokerRequest { include_settings: false }).await;
            found.is_ok_and(|found| found.id == id).then_some(target)
        };
        let mut asking: FuturesUnordered<_> =
            self.cluster.config().bootstrap.iter().map(ask).collect();
        while let Some(found) = asking.next().await {
            if let Some(target) = found {
                return Ok(target);
            }
        }
        // Fails with the reason if the brokers still wait.
        self.whole_cluster_once().await?;
        Ok(Target::Broker(id))
    }

    async fn read<R: Request>(
        &self,
        target: &Target,
        request: &R,
    ) -> Result<R::Response, AdminError> {
        Ok(self.cluster.ask(target, request, Retry::Read, self.deadline()).await?)
    }

    /// Asks every broker that is not fenced, concurrently.
    async fn ask_all<R: Request>(&self, request: &R) -> Result<Answers<R>, AdminError> {
        let call = &self.begin_call();
        let ask = |broker| async move { call.read(&Target::Broker(broker), request).await };
        Ok(call.ask_all_with_topics(Vec::new(), ask).await?.1)
    }

    /// Runs `ask` for every broker that is not fenced, and returns the metadata of these topics. It is
    /// fetched first, because a silent broker uses up the rest of the call's time.
    async fn ask_all_with_topics<F: Future>(
        &self,
        topics: Vec<String>,
        ask: impl Fn(BrokerId) -> F,
    ) -> Result<(Vec<TopicMetadata>, Vec<(BrokerId, F::Output)>), AdminError> {
        let metadata = self.read_with_hidden(&Target::Any, Some(topics)).await?;
        let serving = metadata.brokers.iter().filter(|broker| !broker.fenced).map(|it| it.id);
        let serving: Vec<_> = serving.collect();
        let answers = join_all(serving.iter().copied().map(ask)).await;
        Ok((metadata.topics, serving.into_iter().zip(answers).collect()))
    }

    /// Lists again while coordinators are loading, as they are after a start, for two seconds at
    /// most. `list` gets the [`Admin`] of this call.
    async fn when_loaded<L, F: Future<Output = Result<L, AdminError>>>(
        &self,
        list: impl Fn(Self) -> F,
        is_loading: impl Fn(&L) -> bool,
    ) -> Result<L, AdminError> {
        let call = self.begin_call();
        // The last attempt needs time, too.
        let until = Instant::now() + LOADING_PATIENCE.min(self.timeout / 2);
        let mut backoff = self.cluster.backoff();
        loop {
            let listed = list(call.clone()).await?;
            let next = Instant::now() + backoff.after_failure();
            if next >= until || !is_loading(&listed) {
                return Ok(listed);
            }
            sleep_until(next).await;
        }
    }

    async fn change<R: Request>(&self, request: &R) -> Result<R::Response, AdminError> {
        let target = Target::Controller;
        Ok(self.cluster.ask(&target, request, Retry::UnlessDone, self.deadline()).await?)
    }

    /// Makes an idempotent change: it may be sent again even if it may have taken effect.
    async fn change_idempotent<R: Request>(&self, request: &R) -> Result<R::Response, AdminError> {
        let target = Target::Controller;
        Ok(self.cluster.ask(&target, request, Retry::Idempotent, self.deadline()).await?)
    }

    /// A copy for a call that takes several requests: all of them end at one deadline.
    pub(crate) fn begin_call(&self) -> Self {
        Self { call_deadline: Some(self.deadline()), ..self.clone() }
    }

    /// A copy for a step of a call that may take `limit` at most.
    fn begin_step(&self, limit: Duration) -> Self {
        Self { call_deadline: Some(self.deadline().min(Instant::now() + limit)), ..self.clone() }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.call_deadline.unwrap_or_else(|| Instant::now() + self.timeout)
    }

    /// How long a broker may wait. It ends before the call does, so that the broker can say what it has waited for.
    fn timeout_ms(&self) -> u32 {
        let wait = self.timeout.saturating_sub((self.timeout / 4).min(RESPONSE_TIME_MAX));
        u32::try_from(wait.as_millis()).unwrap_or(u32::MAX)
    }
}

/// The partitions of an internal topic that no coordinator answered for (they are not in
/// `answered`): a partition without a leader has no coordinator, nor does one whose leader is just
/// changing.
fn without_coordinator(
    topic: Option<&TopicMetadata>,
    answered: &BTreeSet<PartitionIndex>,
) -> impl Iterator<Item = (TopicPartition, Failure)> {
    topic.into_iter().flat_map(move |topic| {
        let all = (0..).zip(&topic.partitions).map(|(partition, _)| partition);
        all.filter(|partition| !answered.contains(partition)).map(move |partition| {
            let failure = Failure::new(ErrorCode::NotCoordinator, "no coordinator is available");
            (TopicPartition { topic_id: topic.id, partition }, failure)
        })
    })
}

/// Turns `UnknownTopicOrPartition` into an error that names the topic.
fn name_topic(error: AdminError, name: &str) -> AdminError {
    match error {
        AdminError::Request(RequestError::Refused(failure))
            if failure.code == ErrorCode::UnknownTopicOrPartition =>
        {
            AdminError::UnknownTopic { topic: name.into() }
        }
        other => other,
    }
}
