//! Streams of events. A stream does its work only while the connection asks for its next event, so a
//! slow reader is backpressure on the partitions' leaders.

use std::{collections::VecDeque, time::Duration};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, pending},
    stream::{self, BoxStream},
};
use tidemark_client::{Admin, ConsumedBatch, Consumer, GroupConfig, StartAt};
use tidemark_formats::position::Point;
use tidemark_protocol::Failure;
use tokio::time::{Instant, sleep};

use super::{
    DEFAULT_BYTES, Delivered, Start, assign, bounded, consumer_config,
    feed::{Feed, Limits},
    member::Member,
    start::check_retained,
};
use crate::{
    ApiError, Call, Reservation,
    cursor::{Cursor, PartitionKey},
    messages::SubscribeRequest,
};

const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// How often a member looks at its assignment while it has nothing to send.
const MEMBER_TICK: Duration = Duration::from_millis(100);
/// How often a stream without a group looks for new partitions.
const PARTITIONS_INTERVAL: Duration = Duration::from_secs(5);
const UNACKNOWLEDGED_DEFAULT: usize = 1_000;
const UNACKNOWLEDGED_MAX: usize = 100_000;

/// The cursors that a client acknowledges.
pub(crate) type Acks = BoxStream<'static, Result<String, ApiError>>;

/// How an encoding wants its records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub(crate) event_records: usize,
    pub(crate) prefetch_bytes: u32,
    pub(crate) partitions_max: usize,
}

/// Each event has the cursor after it.
#[derive(Debug)]
pub(crate) enum Event {
    Records(Vec<Delivered>),
    Assigned(Vec<PartitionKey>),
    Revoking(Vec<PartitionKey>),
    KeepAlive,
}

enum Source {
    /// With the time at which to look for new partitions.
    Own(Box<Consumer>, Instant),
    Group(Box<Member>),
}

/// The client's acknowledgements.
struct Window {
    acks: Acks,
    /// How many records are acknowledged, and how many more may be sent.
    acknowledged: u64,
    records_max: usize,
}

struct Subscription {
    source: Source,
    feed: Feed,
    admin: Admin,
    window: Option<Window>,
    pace: Pace,
    queued: VecDeque<Event>,
    keep_alive_at: Instant,
    ended: BoxFuture<'static, Failure>,
    _memory: Reservation,
}

/// What has ended a wait.
enum Woken {
    Polled(Vec<ConsumedBatch>),
    Acknowledged(Option<Result<String, ApiError>>),
    Tick,
}

impl Call {
    /// The stream ends after an error, or when `acks` end.
    pub(crate) async fn subscribe(
        &self,
        request: SubscribeRequest,
        acks: Option<Acks>,
        pace: Pace,
    ) -> Result<BoxStream<'static, Result<(Event, String), ApiError>>, ApiError> {
        let SubscribeRequest { topics, partitions, from, cursor, group, instance, .. } = request;
        let start = Start { topics, partitions, from, cursor, group };
        self.require_read(&start)?;
        let (memory, session) =
            (self.reserve(2 * pace.prefetch_bytes as usize)?, self.session().await?);
        let config = consumer_config(pace.prefetch_bytes, request.read_uncommitted);
        let admin = session.admin().with_isolation(config.isolation);
        let (source, cursor) = if start.group.is_empty() {
            if acks.is_some() || !instance.is_empty() {
                return Err(ApiError::invalid("acknowledgements and `instance` need a `group`"));
            }
            let (cursor, mut consumer) =
                (start.resolve(&admin).await?, session.client.consumer(config));
            pace.check(cursor.offsets.len())?;
            if !start.cursor.is_empty() {
                check_retained(&admin, &cursor).await?;
            }
            assign(&mut consumer, &cursor).await?;
            (Source::Own(Box::new(consumer), Instant::now() + PARTITIONS_INTERVAL), cursor)
        } else {
            let topics = start.metadata(&admin).await?;
            pace.check(topics.iter().map(|topic| topic.partitions.len()).sum())?;
            let topics = topics.into_iter().map(|topic| (topic.name.into(), topic.id)).collect();
            let config = GroupConfig { consumer: config, ..group_config(&start, instance)? };
            let consumer = session.client.group_consumer(config).recovering_at_start();
            let member = Member::new(self.clone(), consumer);
            (
                Source::Group(Box::new(member)),
                Cursor { topics, group: start.group, ..Cursor::default() },
            )
        };
        let records_max =
            bounded(request.max_unacknowledged, UNACKNOWLEDGED_DEFAULT, UNACKNOWLEDGED_MAX);
        let subscription = Box::new(Subscription {
            feed: self.feed(&session, cursor, request.decode),
            window: acks.map(|acks| Window { acks, acknowledged: 0, records_max }),
            queued: [Event::KeepAlive].into(),
            keep_alive_at: Instant::now(),
            ended: self.caller.ended(),
            _memory: memory,
            source,
            admin,
            pace,
        });
        let events = stream::try_unfold(subscription, async |mut it| {
            let Some(event) = Box::pin(it.next()).await? else { return Ok(None) };
            Ok(Some(((event, it.cursor()), it)))
        });
        Ok(events.boxed())
    }
}

fn group_config(start: &Start, instance: String) -> Result<GroupConfig, ApiError> {
    let start_at = match start.point()? {
        Point::Start if start.partitions.is_empty() => StartAt::Earliest,
        Point::End if start.partitions.is_empty() => StartAt::Latest,
        _ => {
            return Err(ApiError::invalid(
                "a member takes no partitions, and `from` only as start or end; seek the group instead",
            ));
        }
    };
    let (topics, instance) = (start.topics.clone(), Some(instance).filter(|it| !it.is_empty()));
    Ok(GroupConfig {
        topics,
        instance,
        start_at,
        auto_commit: None,
        ..GroupConfig::new(&start.group)
    })
}

impl Pace {
    fn check(self, partitions: usize) -> Result<(), ApiError> {
        if partitions <= self.partitions_max {
            return Ok(());
        }
        let max = self.partitions_max;
        Err(ApiError::invalid(format!(
            "this kind of stream can read {max} partitions, not {partitions}; choose some"
        )))
    }
}

impl Subscription {
    fn cursor(&mut self) -> String {
        self.keep_alive_at = Instant::now() + KEEP_ALIVE;
        if let Source::Group(member) = &mut self.source {
            self.feed.cursor.member = Some(member.consumer().member());
        }
        self.feed.cursor.text()
    }

    async fn next(&mut self) -> Result<Option<Event>, ApiError> {
        loop {
            if let Some(failure) = (&mut self.ended).now_or_never() {
                return Err(failure.into());
            }
            if let Some(event) = self.queued.pop_front() {
                return Ok(Some(event));
            }
            let ready = self.window.as_mut().and_then(|window| window.acks.next().now_or_never());
            let woken = match ready {
                Some(ack) => Woken::Acknowledged(ack),
                None => match self.advance().await? {
                    Some(event) => return Ok(Some(event)),
                    None => self.wait().await?,
                },
            };
            match woken {
                Woken::Polled(batches) => self.polled(batches).await?,
                Woken::Acknowledged(ack) => {
                    if !self.acknowledge(ack).await? {
                        return Ok(None);
                    }
                }
                Woken::Tick => {}
            }
        }
    }

    /// How many records may be sent now.
    fn room(&self) -> usize {
        let left = |window: &Window| {
            let unacknowledged = self.feed.cursor.sent - window.acknowledged;
            window.records_max.saturating_sub(usize::try_from(unacknowledged).unwrap_or(usize::MAX))
        };
        self.window.as_ref().map_or(usize::MAX, left).min(self.pace.event_records)
    }

    /// The next event that needs no poll.
    async fn advance(&mut self) -> Result<Option<Event>, ApiError> {
        match &mut self.source {
            Source::Group(member) => {
                if let Some(revoking) = member.begin_revocation(&mut self.feed) {
                    return Ok(Some(Event::Revoking(revoking)));
                }
                member.continue_revocation(&mut self.feed, &self.admin).await?;
                if member.is_revoking() || member.has_released() {
                    return Ok(None);
                }
            }
            Source::Own(consumer, due) if *due <= Instant::now() => {
                *due = Instant::now() + PARTITIONS_INTERVAL;
                let topics = self.feed.cursor.topics.keys().map(ToString::to_string).collect();
                let start = Start { topics, cursor: self.feed.cursor.text(), ..Start::default() };
                let offsets = start.resolve(&self.admin).await?.offsets;
                self.feed.cursor.offsets = offsets;
                assign(consumer, &self.feed.cursor).await?;
            }
            Source::Own(..) => {}
        }
        let mut limits = Limits { records: self.room(), bytes: DEFAULT_BYTES };
        let records = self.feed.take(&mut limits).await?;
        self.feed.cursor.sent += records.len() as u64;
        match &mut self.source {
            Source::Own(consumer, _) => {
                self.feed.catch_up(|topic, it| consumer.position(topic, it));
            }
            Source::Group(member) => {
                member.sent(&records);
                let consumer = &*member.consumer();
                self.feed.catch_up(|topic, it| consumer.position(topic, it));
            }
        }
        if records.is_empty() {
            return Ok((self.keep_alive_at <= Instant::now()).then_some(Event::KeepAlive));
        }
        Ok(Some(Event::Records(records)))
    }

    async fn wait(&mut self) -> Result<Woken, ApiError> {
        let wants_more = self.feed.is_empty() && self.room() > 0;
        let Self { source, window, ended, .. } = self;
        let polling = async {
            Ok(match source {
                Source::Own(consumer, _) => {
                    Woken::Polled(consumer.poll_batches(PARTITIONS_INTERVAL).await?)
                }
                // Without room, the member stops polling, and so leaves after `max_poll_interval`.
                Source::Group(member)
                    if member.has_released() || wants_more && !member.is_revoking() =>
                {
                    Woken::Polled(member.consumer().poll_batches(MEMBER_TICK).await?)
                }
                Source::Group(_) => sleep(MEMBER_TICK).map(|()| Woken::Tick).await,
            })
        };
        let acks = async {
            match window {
                Some(window) => window.acks.next().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            failure = ended => Err(failure.into()),
            polled = polling => polled,
            ack = acks => Ok(Woken::Acknowledged(ack)),
        }
    }

    async fn polled(&mut self, batches: Vec<ConsumedBatch>) -> Result<(), ApiError> {
        match &mut self.source {
            Source::Own(..) => self.feed.push(batches),
            Source::Group(member) => {
                let assigned = member.polled(batches, &mut self.feed, &self.admin).await?;
                self.queued.extend(assigned.map(Event::Assigned));
            }
        }
        Ok(())
    }

    /// Commits the latest of the acknowledgements that have arrived. Returns whether more can follow.
    async fn acknowledge(
        &mut self,
        first: Option<Result<String, ApiError>>,
    ) -> Result<bool, ApiError> {
        let (Some(window), Source::Group(member)) = (&mut self.window, &mut self.source) else {
            unreachable!("only members get acknowledgements");
        };
        let (mut next, mut latest) = (Some(first), None);
        while let Some(Some(ack)) = next {
            let cursor = member.check(&ack?, &self.feed.cursor)?;
            if cursor.sent >= window.acknowledged {
                window.acknowledged = cursor.sent;
                latest = Some(cursor);
            }
            tokio::task::coop::consume_budget().await;
            next = window.acks.next().now_or_never();
        }
        if let Some(latest) = latest {
            member.acknowledge(latest, &self.feed.cursor).await?;
        }
        Ok(next.is_none())
    }
}
