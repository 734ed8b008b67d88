//! Administration of transactions: list, describe and abort them.

use std::collections::BTreeSet;

use tidemark_protocol::{
    BrokerId,
    messages::{
        AbortTransactionRequest, AbortTransactionResponse, CoordinatorKind,
        DescribeTransactionRequest, DescribeTransactionResponse, ListOpenTransactionsRequest,
        ListTransactionsRequest, ListTransactionsResponse, ListedTransaction, OpenTransaction,
        UnavailableTransactions, WriteMarkersRequest,
    },
};

use super::{Admin, without_coordinator};
use crate::{
    cluster::{Retry, Target},
    coordinator::Coordinator,
    error::AdminError,
    partitions::{LeaderRequests, LedPartition},
};

/// The internal topic whose partitions' leaders coordinate the transactions.
const TOPIC: &str = "__transactions";

/// The transactional ids of a cluster.
#[derive(Clone, Debug, Default)]
pub struct TransactionList {
    /// Sorted by id.
    pub transactions: Vec<ListedTransaction>,
    /// Coordinators that could not list their transactional ids. Unless this is empty, ids may be
    /// missing.
    pub unavailable: Vec<UnavailableTransactions>,
    /// Brokers that did not answer, and why.
    pub unreachable: Vec<(BrokerId, AdminError)>,
}

/// The transactions that are open in the partitions of a cluster.
#[derive(Clone, Debug, Default)]
pub struct OpenTransactions {
    /// Sorted by partition.
    pub transactions: Vec<OpenTransaction>,
    /// Partitions of committed offsets whose coordinators could not list their open transactions.
    pub unavailable: Vec<UnavailableTransactions>,
    /// Brokers that did not answer, and why.
    pub unreachable: Vec<(BrokerId, AdminError)>,
}

impl Admin {
    /// Lists all transactional ids. Waits up to two seconds for coordinators that are loading, as
    /// after a start. If some coordinators or brokers do not answer, the list is incomplete and
    /// says so.
    pub async fn list_transactions(&self) -> Result<TransactionList, AdminError> {
        let is_loading = |list: &TransactionList| {
            list.unavailable.iter().any(|one| one.failure.code.is_retriable())
        };
        self.when_loaded(Self::transactions_listed_now, is_loading).await
    }

    async fn transactions_listed_now(self) -> Result<TransactionList, AdminError> {
        let (mut list, mut answered) = (TransactionList::default(), BTreeSet::new());
        let ask = |broker| self.transactions_of(broker);
        let (topics, answers) = self.ask_all_with_topics(vec![TOPIC.to_owned()], ask).await?;
        for (broker, answer) in answers {
            match answer {
                Ok(mut answer) => {
                    list.transactions.append(&mut answer.transactions);
                    list.unavailable.append(&mut answer.unavailable);
                    answered.extend(answer.partitions);
                }
                Err(error) => list.unreachable.push((broker, error)),
            }
        }
        answered.extend(list.unavailable.iter().map(|one| one.partition.partition));
        let missing = without_coordinator(topics.first(), &answered);
        let missing =
            missing.map(|(partition, failure)| UnavailableTransactions { partition, failure });
        list.unavailable.extend(missing);
        list.transactions.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
        // An id whose coordinator changed meanwhile may be listed twice.
        list.transactions.dedup_by(|a, b| a.transactional_id == b.transactional_id);
        Ok(list)
    }

    /// Joins the pages of one broker. A coordinator's ids are all listed only if every page says so.
    async fn transactions_of(
        &self,
        broker: BrokerId,
    ) -> Result<ListTransactionsResponse, AdminError> {
        let target = Target::Broker(broker);
        let page_at = |from| ListTransactionsRequest { from: Some(from) };
        let mut whole = self.read(&target, &page_at(String::new())).await?;
        while let Some(from) = whole.next.take() {
            let page = self.read(&target, &page_at(from)).await?;
            whole.transactions.extend(page.transactions);
            whole.partitions.retain(|partition| page.partitions.contains(partition));
            whole.unavailable.extend(page.unavailable);
            whole.next = page.next;
        }
        whole.unavailable.sort_by_key(|one| one.partition);
        whole.unavailable.dedup_by_key(|one| one.partition);
        Ok(whole)
    }

    /// Lists the transactions that are open in partitions, including hanging ones, which no
    /// coordinator knows of. Waits like [`Self::list_transactions`].
    pub async fn open_transactions(&self) -> Result<OpenTransactions, AdminError> {
        let is_loading = |list: &OpenTransactions| {
            list.unavailable.iter().any(|one| one.failure.code.is_retriable())
        };
        self.when_loaded(Self::transactions_open_now, is_loading).await
    }

    async fn transactions_open_now(self) -> Result<OpenTransactions, AdminError> {
        let mut open = OpenTransactions::default();
        for (broker, answer) in self.ask_all(&ListOpenTransactionsRequest {}).await? {
            match answer {
                Ok(mut answer) => {
                    open.transactions.append(&mut answer.transactions);
                    open.unavailable.append(&mut answer.unavailable);
                }
                Err(error) => open.unreachable.push((broker, error)),
            }
        }
        open.transactions.sort_unstable();
        Ok(open)
    }

    /// Aborts a hanging transaction in one partition of `topic`. Use it only for a transaction that
    /// no coordinator knows of: it bypasses the coordinator.
    pub async fn abort_open_transaction(
        &self,
        topic: &str,
        open: &OpenTransaction,
    ) -> Result<(), AdminError> {
        let request = |_: &[LedPartition]| WriteMarkersRequest {
            producer: open.producer,
            coordinator_epoch: open.coordinator_epoch.max(0),
            commit: false,
            partitions: vec![open.partition],
            timeout_ms: self.timeout_ms(),
            keeps_epoch: true,
        };
        let deadline = self.deadline();
        let leaders = LeaderRequests { cluster: &self.cluster, retry: Retry::Idempotent, deadline };
        let named = [(topic, open.partition.partition)];
        let outcomes = leaders.ask(&named, request, |answer| answer.partitions).await?;
        outcomes.into_iter().collect()
    }

    /// Describes a transactional id.
    pub async fn describe_transaction(
        &self,
        transactional_id: &str,
    ) -> Result<DescribeTransactionResponse, AdminError> {
        let request = DescribeTransactionRequest { transactional_id: transactional_id.to_owned() };
        let coordinator = self.transaction_coordinator(transactional_id);
        Ok(coordinator.ask(&request, Retry::Read, self.deadline()).await?)
    }

    /// Aborts the open transaction of a transactional id. Its producer gets an error from its next
    /// request.
    pub async fn abort_transaction(&self, transactional_id: &str) -> Result<(), AdminError> {
        let request = AbortTransactionRequest {
            transactional_id: transactional_id.to_owned(),
            timeout_ms: self.timeout_ms(),
        };
        let coordinator = self.transaction_coordinator(transactional_id);
        let deadline = self.deadline();
        let AbortTransactionResponse {} =
            coordinator.ask(&request, Retry::UnlessDone, deadline).await?;
        Ok(())
    }

    fn transaction_coordinator(&self, transactional_id: &str) -> Coordinator {
        let kind = CoordinatorKind::Transaction;
        Coordinator::new(self.cluster.clone(), kind, transactional_id.into())
    }
}
