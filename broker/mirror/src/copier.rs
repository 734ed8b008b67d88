//! Copies the partitions of a mirror that this broker leads: one task, and one fetch at a time to each
//! broker of the source.
//!
//! The task alone changes the [`Copy`] of a partition. Everything that waits is a job, which ends with
//! an [`Event`].

mod clearance;
mod copy;
mod jobs;
mod round;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tidemark_controller::{ChangeMirror, Image, MirrorPhase};
use tidemark_mirror_core::{
    Append, Halt,
    kafka::{FetchSession, SourceCluster},
};
use tidemark_protocol::TopicPartition;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

pub(super) use self::copy::Copy;
use self::{
    clearance::SourceIds,
    copy::{Ticket, standing},
    jobs::Event,
    round::{Outcome, Part, Round},
};
use crate::{
    Mirrors, State,
    client::{Client, Origin, source_of, wanted},
    connection::Connection,
    lock,
};

/// The size of a response, unless its first batch is larger, and the least under a throttle.
const FETCH_BYTES: u32 = 4 << 20;
const FETCH_BYTES_MIN: u32 = 16 << 10;
/// How long the source holds a fetch, and how long if partitions wait to join the next.
const FETCH_WAIT_MS: u32 = 500;
const SHORT_FETCH_WAIT_MS: u32 = 10;
/// The pause after a small response, so that a trickle does not cost a request for each record.
const LINGER: Duration = Duration::from_millis(10);
const SMALL_BYTES: usize = 64 << 10;
/// The average time between small responses that need a witness, or whose records hardly outweigh the
/// request. Unused time is saved up, so that a burst is not delayed.
const TRICKLE_INTERVAL: Duration = Duration::from_millis(40);
const TRICKLE_SAVED_MAX: Duration = Duration::from_secs(10);
const TINY_BYTES: usize = 2 << 10;
/// Without a session each request lists all partitions, and the pause is this long for each.
const LINGER_PER_PARTITION: Duration = Duration::from_millis(1);
const LINGER_MAX: Duration = Duration::from_secs(1);
/// A round is an interruption if it is late by this much, and by a second for each [`SMALL_BYTES`].
const STALL: Duration = Duration::from_secs(3);
/// Audits that run at the same time. Each holds parts of both logs.
const AUDITS_MAX: usize = 2;
/// Pauses between two passes over all partitions.
const PASS_PAUSE: Duration = Duration::from_millis(2);
const IDLE_PAUSE: Duration = Duration::from_millis(100);
/// Bounds of the pause between two requests for metadata that is out of date, and the pause otherwise.
const METADATA_PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
const METADATA_AGE_MAX: Duration = Duration::from_secs(30);
/// Large metadata is kept this many times as long as the supervisor keeps it. Errors show its changes.
const METADATA_LIFETIMES: u32 = 8;

/// The connection to a broker of the source.
struct Link {
    connection: Option<Connection>,
    session: FetchSession,
    /// `None` during a fetch.
    free_at: Option<Instant>,
}

struct Copier<'a> {
    mirrors: &'a Mirrors,
    name: &'a str,
    state: Arc<State>,
    image: Arc<Image>,
    jobs: FuturesUnordered<BoxFuture<'a, Event>>,
    /// `None` while it gets the metadata.
    client: Option<Client>,
    cluster: Arc<SourceCluster>,
    /// Why there is no newer metadata.
    cluster_problem: Option<String>,
    refreshed_at: Option<Instant>,
    refresh_pause: Duration,
    is_outdated: bool,
    /// When a broker that copies nothing next asks for the source's brokers.
    look_at: Instant,
    audits: usize,
    source_ids: SourceIds,
    links: BTreeMap<i32, Link>,
    /// This broker's share of the throttle in bytes per second, and until when it is used up.
    rate: watch::Sender<Option<u64>>,
    paid_at: Instant,
    /// Until when the responses of a trickle have used up their time.
    trickle_at: Option<Instant>,
    pass_at: Instant,
    /// Counts tickets and responses.
    counter: u64,
}

pub(crate) async fn run(mirrors: &Mirrors, name: &str) {
    let (node, now) = (&mirrors.node, Instant::now());
    let (mut assigned, image) = (node.assigned.clone(), node.image());
    let Some(mirror) = image.mirror(name) else { return };
    let mut copier = Copier {
        mirrors,
        name,
        state: mirrors.state(name),
        client: Some(mirrors.client(name, Origin::of(mirror))),
        image,
        jobs: FuturesUnordered::new(),
        cluster: Arc::default(),
        cluster_problem: None,
        refreshed_at: None,
        refresh_pause: METADATA_PAUSES.0,
        is_outdated: true,
        look_at: now + METADATA_PAUSES.1,
        audits: 0,
        source_ids: SourceIds::default(),
        links: BTreeMap::new(),
        rate: watch::Sender::new(None),
        paid_at: now,
        trickle_at: None,
        pass_at: now,
        counter: 0,
    };
    lock(&copier.state.copies).clear();
    let mut scan_at = now;
    loop {
        tokio::select! {
            biased;
            Ok(()) = assigned.changed() => {
                scan_at = Instant::now();
                copier.pass_within(5 * PASS_PAUSE);
            }
            () = sleep_until(copier.pass_at) => {
                if scan_at <= Instant::now() {
                    // Logs that could not be opened appear without new metadata.
                    scan_at = Instant::now() + 10 * IDLE_PAUSE;
                    copier.scan();
                }
                copier.pass();
            }
            Some(event) = copier.jobs.next() => copier.handle(event).await,
        }
    }
}

impl Copier<'_> {
    fn pass_within(&mut self, pause: Duration) {
        self.pass_at = self.pass_at.min(Instant::now() + pause);
    }

    /// Gives each partition that is led here a copy for its leader epoch.
    fn scan(&mut self) {
        let (node, image) = (&self.mirrors.node, self.mirrors.node.image());
        if image.metadata_index() >= self.image.metadata_index() {
            self.image = image;
        }
        let mut copies = lock(&self.state.copies);
        let (mut before, mut partitions) = (std::mem::take(&mut *copies), 0);
        for (topic, state) in self.image.topics_of_mirror(self.name) {
            partitions += u64::from(topic.partition_count());
            for (partition, placed) in (0..).zip(&topic.partitions) {
                let (id, epoch) =
                    (TopicPartition { topic_id: topic.id, partition }, placed.leader_epoch);
                // The same epoch in both, so that the phase is no older than the leadership.
                let view =
                    (placed.leader == Some(node.id)).then(|| node.partitions.get(id)).flatten();
                let Some(view) = view.filter(|view| view.leader_epoch(Some(epoch)).is_ok()) else {
                    continue;
                };
                self.counter += 1;
                let known = before.remove(&id).filter(|it| it.is_for(epoch, state));
                let mut copy = known.unwrap_or_else(|| Copy::new(view, epoch, state, self.counter));
                copy.follow(state, self.image.halted(id).is_some(), self.counter);
                copies.insert(id, copy);
            }
        }
        let throttle = self.image.mirror(self.name).and_then(|mirror| mirror.config.throttle);
        let share =
            |rate: u64| u128::from(rate) * copies.len() as u128 / u128::from(partitions.max(1));
        self.rate
            .send_replace(throttle.map(|rate| u64::try_from(share(rate)).unwrap_or(rate).max(1)));
    }

    /// Starts the jobs that are due.
    fn pass(&mut self) {
        let (node, now, state) = (&*self.mirrors.node, Instant::now(), Arc::clone(&self.state));
        self.pass_at = now + IDLE_PAUSE;
        let mut copies = lock(&state.copies);
        let mut rounds: BTreeMap<i32, (Vec<_>, bool)> = BTreeMap::new();
        let (mut needs_source, image) = (false, node.image());
        for copy in copies.values_mut() {
            if copy.phase == MirrorPhase::Promoting {
                self.jobs.extend(copy.begin_sealing(now).map(|it| jobs::seal(node, it).boxed()));
                continue;
            }
            needs_source = true;
            copy.begin_rechecking();
            self.jobs.extend(copy.begin_reading(now).map(|it| jobs::read_end(node, it).boxed()));
            self.jobs.extend(copy.begin_trimming().map(|(it, to)| jobs::trim(it, to).boxed()));
            if let Some((ticket, report)) = copy.begin_storing(&image) {
                self.jobs.push(jobs::store(self.mirrors, ticket, report, None).boxed());
            }
            if self.audits < AUDITS_MAX
                && let Some((ticket, audit)) = copy.begin_auditing(now)
            {
                self.audits += 1;
                self.jobs
                    .push(jobs::audit(self.mirrors, ticket, audit, self.rate.subscribe()).boxed());
            }
            if let Some((leader, part)) = self.wanted(copy, now) {
                let (round, has_waiting) = rounds.entry(leader).or_default();
                if copy.has_room() {
                    round.push((copy.served, part));
                } else {
                    *has_waiting = true;
                }
            }
        }
        for (leader, (mut round, has_waiting)) in rounds {
            // The source fills the response in order, so those that have waited longest go first.
            round.sort_by_key(|(served, ..)| *served);
            let parts: Vec<_> = round.into_iter().map(|(_, part)| part).collect();
            let ids: Vec<_> = parts.iter().map(|part| part.ticket.view.id).collect();
            if self.fetch(leader, parts, has_waiting) {
                for id in ids {
                    copies.entry(id).and_modify(|copy| copy.is_busy = true);
                }
            }
        }
        if needs_source {
            self.refresh(now);
        } else {
            self.look(now);
        }
    }

    /// Where a partition is fetched from, if it is due.
    fn wanted(&mut self, copy: &mut Copy, now: Instant) -> Option<(i32, Part)> {
        let id = copy.view.id;
        let machine = copy.machine.as_ref().filter(|it| copy.is_due(now) && !it.is_in_doubt())?;
        let (topic, state) =
            (self.image.topic_by_id(id.topic_id)?, self.image.mirrored(id.topic_id)?);
        let source = source_of(&self.cluster, topic, state);
        let found = source.and_then(|it| {
            wanted(&topic.name, it, id.partition, |epoch| machine.fetch_offset(epoch))
        });
        let why = match (found, &self.cluster_problem) {
            (Some((leader, wanted)), _) if self.cluster.brokers.contains_key(&leader) => {
                let is_anonymous = state.source_id.is_none() || wanted.leader_epoch < 0;
                let (ticket, witness) = (copy.ticket(), machine.witness(wanted.leader_epoch));
                let cleared_end = copy.cleared_end;
                return Some((leader, Part { ticket, wanted, witness, is_anonymous, cleared_end }));
            }
            (_, Some(problem)) => problem,
            (Some(_), None) => "it has no leader at the source",
            (None, None) if !self.cluster.topics.contains_key(&topic.name) => {
                copy.lose_source();
                self.is_outdated = true;
                return None;
            }
            (None, None) => "the source has replaced it, or lacks this partition",
        };
        copy.fail(why.to_owned(), false);
        self.is_outdated = true;
        None
    }

    /// Returns whether it has started the fetch.
    fn fetch(&mut self, broker: i32, parts: Vec<Part>, has_waiting: bool) -> bool {
        let (now, Some(mirror)) = (Instant::now(), self.image.mirror(self.name)) else {
            return false;
        };
        let new =
            || Link { connection: None, session: FetchSession::default(), free_at: Some(now) };
        let link = self.links.entry(broker).or_insert_with(new);
        let Some(free_at) = link.free_at.filter(|_| !parts.is_empty()) else { return false };
        if free_at.max(self.paid_at) > now {
            self.pass_at = self.pass_at.min(free_at.max(self.paid_at));
            return false;
        }
        link.free_at = None;
        let quarter =
            self.rate.borrow().map_or(u32::MAX, |rate| (rate / 4).try_into().unwrap_or(u32::MAX));
        let round = Round {
            cluster: Arc::clone(&self.cluster),
            broker,
            parts,
            max_bytes: quarter.clamp(FETCH_BYTES_MIN, FETCH_BYTES),
            max_wait_ms: if has_waiting { SHORT_FETCH_WAIT_MS } else { FETCH_WAIT_MS },
            asked_ms: self.mirrors.node.clock.wall_ms(),
            due_at: free_at.max(self.paid_at),
            session: std::mem::take(&mut link.session),
            source_ids: self.source_ids,
        };
        let (origin, connection) = (Origin::of(mirror), link.connection.take());
        self.jobs
            .push(round::fetch(&self.mirrors.node, self.name, origin, connection, round).boxed());
        true
    }

    fn refresh(&mut self, now: Instant) {
        let is_due = |client: &mut Client| {
            let age_max = METADATA_AGE_MAX.max(METADATA_LIFETIMES * client.metadata_lifetime());
            let pause = if self.is_outdated { self.refresh_pause } else { age_max };
            self.refreshed_at.is_none_or(|at| at + pause <= now)
        };
        if let Some(mirror) = self.image.mirror(self.name)
            && let Some(mut client) = self.client.take_if(is_due)
        {
            (client.origin, self.is_outdated) = (Origin::of(mirror), false);
            self.jobs.push(Box::pin(async move {
                let outcome = client.refresh().await;
                Event::Refreshed(Box::new(client), outcome)
            }));
        }
    }

    /// Any broker may get a command, which must reach the source although `bootstrap` is down.
    fn look(&mut self, now: Instant) {
        if let Some(mirror) = self.image.mirror(self.name).filter(|it| !it.is_ending)
            && let Some(mut client) = self.client.take_if(|_| self.look_at <= now)
        {
            (client.origin, self.look_at) = (Origin::of(mirror), now + 2 * METADATA_AGE_MAX);
            self.jobs.push(Box::pin(async move {
                // The supervisor reports a source that cannot be reached.
                drop(client.refresh_brokers(METADATA_AGE_MAX).await);
                Event::Looked(Box::new(client))
            }));
        }
    }

    async fn handle(&mut self, event: Event) {
        match event {
            Event::Looked(client) => self.client = Some(*client),
            Event::Audited(ticket, verdict) => {
                self.audits -= 1;
                let (id, state) = (ticket.view.id, Arc::clone(&self.state));
                let mut copies = lock(&state.copies);
                let copy = copies.get_mut(&id).filter(|copy| copy.has(&ticket));
                if let Some(Err(halt)) =
                    copy.map(|it| it.audited(verdict, standing(&self.image, id)))
                {
                    self.halt(&ticket, &halt);
                }
                self.pass_within(PASS_PAUSE);
            }
            Event::Refreshed(client, outcome) => {
                let (shortest, longest) = METADATA_PAUSES;
                let is_same = self.cluster == client.cluster;
                self.refresh_pause =
                    if is_same { longest.min(2 * self.refresh_pause) } else { shortest };
                self.cluster = Arc::clone(&client.cluster);
                self.links.retain(|id, it| {
                    it.free_at.is_none() || client.cluster.brokers.contains_key(id)
                });
                self.is_outdated |= outcome.is_err();
                (self.client, self.cluster_problem) = (Some(*client), outcome.err());
                self.refreshed_at = Some(Instant::now());
                if !is_same {
                    lock(&self.state.copies).values_mut().for_each(Copy::metadata_changed);
                }
                self.pass_within(Duration::ZERO);
            }
            Event::Fetched(mut round, connection, outcome) => {
                let (broker, session) = (round.broker, std::mem::take(&mut round.session));
                let (appends, linger) = self.fetched(*round, outcome, session.is_open());
                let pause = connection.as_ref().map_or(linger, |it| it.pause().max(linger));
                let (connection, free_at) =
                    (connection.map(|it| *it), Some(Instant::now() + pause));
                self.links.insert(broker, Link { connection, session, free_at });
                self.pass_within(pause);
                for (ticket, append) in appends {
                    self.append(ticket, append).await;
                }
            }
            Event::Released(ticket, append) => {
                let id = ticket.view.id;
                let is_current = lock(&self.state.copies)
                    .get_mut(&id)
                    .filter(|it| it.has(&ticket))
                    .map(|it| it.is_busy = false)
                    .is_some();
                if is_current {
                    self.append(ticket, append).await;
                    self.pass_within(PASS_PAUSE);
                }
            }
            Event::Local(ticket, done) => {
                self.counter += 1;
                let mut copies = lock(&self.state.copies);
                let copy = copies.get_mut(&ticket.view.id).filter(|copy| copy.has(&ticket));
                let is_due = copy.is_some_and(|copy| copy.take(done, self.counter));
                drop(copies);
                if is_due {
                    self.pass_within(PASS_PAUSE);
                }
            }
            Event::Reported => {}
        }
    }

    /// Sent from the copier's task, so that the appends of a partition reach its shard in order.
    async fn append(&mut self, ticket: Ticket, append: Append) {
        let committed = jobs::append(&self.mirrors.node, ticket, append).await;
        self.jobs.push(committed.boxed());
    }

    /// Returns what to append, and the pause before the next fetch from that broker.
    fn fetched(
        &mut self,
        round: Round,
        outcome: Result<Vec<Outcome>, String>,
        has_session: bool,
    ) -> (Vec<(Ticket, Append)>, Duration) {
        let (state, now_ms) = (Arc::clone(&self.state), self.mirrors.node.clock.wall_ms());
        let is_sessionless = !has_session && outcome.is_ok();
        let outcomes = outcome.unwrap_or_else(|why| vec![Outcome::Failed(why); round.parts.len()]);
        let received: usize = outcomes.iter().map(Outcome::bytes).sum();
        let is_late =
            round.due_at.elapsed() > STALL + Duration::from_secs((received / SMALL_BYTES) as u64);
        let linger = self.linger(&outcomes, received, is_sessionless);
        let (mut copies, mut appends, mut bytes) = (lock(&state.copies), Vec::new(), 0);
        let image = self.mirrors.node.image();
        self.counter += 1;
        self.source_ids = round.source_ids;
        for (Part { ticket, wanted, is_anonymous, cleared_end, .. }, outcome) in
            round.parts.into_iter().zip(outcomes)
        {
            let id = ticket.view.id;
            let Some(copy) = copies.get_mut(&id).filter(|copy| copy.has(&ticket)) else { continue };
            self.is_outdated |= matches!(outcome, Outcome::Failed(_));
            copy.cleared_end = cleared_end;
            if outcome.bytes() > 0 {
                copy.served = self.counter;
            }
            let mut standing = standing(&self.image, id);
            standing.is_anonymous = is_anonymous;
            match copy.fetched(outcome, wanted.leader_epoch, round.asked_ms, now_ms, standing) {
                Ok(None) => {}
                Ok(Some(append)) => {
                    bytes += append.bytes();
                    if let Some(report) = copy.unstored(&image) {
                        // Busy, so that no later append overtakes this one.
                        copy.is_busy = true;
                        self.jobs
                            .push(jobs::store(self.mirrors, ticket, report, Some(append)).boxed());
                    } else {
                        appends.push((ticket, append));
                    }
                }
                Err(halt) => self.halt(&ticket, &halt),
            }
            if is_late {
                copy.interrupted();
            }
        }
        state.copied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let rate = *self.rate.borrow();
        if let Some(rate) = rate {
            // Time that was not used, up to a second, pays for this response.
            let now = Instant::now();
            let unused = now.checked_sub(Duration::from_secs(1)).unwrap_or(now);
            self.paid_at =
                self.paid_at.max(unused) + Duration::from_micros(bytes as u64 * 1_000_000 / rate);
        }
        (appends, linger)
    }

    /// The pause after a response with this many bytes of records.
    fn linger(&mut self, outcomes: &[Outcome], bytes: usize, is_sessionless: bool) -> Duration {
        if bytes >= SMALL_BYTES {
            return Duration::ZERO;
        }
        let listed = if is_sessionless { outcomes.len().try_into().unwrap_or(u32::MAX) } else { 0 };
        let mut linger = listed * LINGER_PER_PARTITION;
        if (1..TINY_BYTES).contains(&bytes)
            || outcomes.iter().any(|it| matches!(it, Outcome::Witnessed(..)))
        {
            let now = Instant::now();
            let at = self.trickle_at.map_or(now, |at| at.max(now)) + TRICKLE_INTERVAL;
            self.trickle_at = Some(at.min(now + TRICKLE_SAVED_MAX + LINGER_MAX));
            linger = linger.max(at.duration_since(now + TRICKLE_SAVED_MAX));
        }
        linger.clamp(LINGER, LINGER_MAX)
    }

    /// Records a final halt in the metadata, since a later leader might not see its cause.
    fn halt(&mut self, ticket: &Ticket, halt: &Halt) {
        tracing::warn!(mirror = self.name, partition = %ticket.view.name(), "not copied: {halt}");
        if halt.is_final() {
            let (mirrors, partition, leader_epoch) =
                (self.mirrors, ticket.view.id, ticket.leader_epoch);
            let change = ChangeMirror::Halt { partition, leader_epoch, reason: halt.to_string() };
            self.jobs.push(Box::pin(async move {
                while mirrors.submit(change.clone()).await.is_err()
                    && mirrors.node.image().partition(partition).is_some()
                {
                    tokio::time::sleep(10 * IDLE_PAUSE).await;
                }
                Event::Reported
            }));
        }
    }
}
