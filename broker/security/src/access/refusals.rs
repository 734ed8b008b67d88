//! Records the requests that ACLs deny, or would deny if they were enforced, for the log and for
//! administrators. Also rate-limits the logging of invalid requests.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use tidemark_controller::access::ANONYMOUS;
use tidemark_protocol::{
    TimestampMs,
    messages::{AccessRefusal, Operation, ResourceKind},
};

use super::{Caller, Resource};

/// Most refusals that are kept, each with its user and its resource. The one that was seen least lately goes first.
const KEPT_MAX: usize = 1_000;
/// The log has a refusal that repeats itself once in this time.
const LOG_INTERVAL: Duration = Duration::from_mins(1);
/// Most lines in the log in that time.
const LINES_MAX: u32 = 20;
/// Of a name that is kept.
const NAME_CHARS_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct Refusals(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    seen: BTreeMap<Denial, Seen>,
    /// When the log's present interval began, and the lines that it has had since.
    lines: Option<(Instant, u32)>,
    /// Kinds of requests that make no sense, and when the log had one.
    mistakes: BTreeMap<(i16, i16), Instant>,
}

/// Who wanted to do what.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Denial {
    user: String,
    operation: Operation,
    resource: ResourceKind,
    name: String,
}

#[derive(Clone, Debug)]
struct Seen {
    host: String,
    count: u64,
    last_ms: TimestampMs,
    /// `None`: never.
    logged_at: Option<Instant>,
}

impl Refusals {
    /// Adds one. Returns whether the log should have it.
    pub fn add(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
        now: Instant,
        now_ms: TimestampMs,
    ) -> bool {
        let user = caller.identity.name().unwrap_or(ANONYMOUS).to_owned();
        let name = resource.name.chars().take(NAME_CHARS_MAX).collect();
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let refusal = Denial { user, operation, resource: resource.kind, name };
        if kept.seen.len() >= KEPT_MAX && !kept.seen.contains_key(&refusal) {
            let oldest = kept.seen.iter().min_by_key(|(_, seen)| seen.last_ms);
            let oldest = oldest.map(|(refusal, _)| refusal.clone());
            oldest.and_then(|oldest| kept.seen.remove(&oldest));
        }
        let has_room = kept.has_room(now);
        let host = caller.peer_ip.to_canonical().to_string();
        let new = Seen { host: String::new(), count: 0, last_ms: now_ms, logged_at: None };
        let seen = kept.seen.entry(refusal).or_insert(new);
        (seen.host, seen.count, seen.last_ms) = (host, seen.count + 1, now_ms);
        let is_due = seen.logged_at.is_none_or(|at| now.duration_since(at) >= LOG_INTERVAL);
        if !is_due || !has_room {
            return false;
        }
        seen.logged_at = Some(now);
        kept.lines = kept.lines.map(|(since, lines)| (since, lines + 1));
        true
    }

    /// Adds a request that makes no sense, by its API and the code of its answer. Returns whether the log should have it.
    pub fn add_mistake(&self, api_key: i16, code: i16, now: Instant) -> bool {
        let kind = (api_key, code);
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let logged_at = kept.mistakes.get(&kind);
        let is_due = logged_at.is_none_or(|at| now.duration_since(*at) >= LOG_INTERVAL);
        if is_due {
            kept.mistakes.insert(kind, now);
        }
        is_due
    }

    /// All that are kept.
    pub fn list(&self) -> Vec<AccessRefusal> {
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let listed = kept.seen.iter().map(|(refusal, seen)| AccessRefusal {
            user: refusal.user.clone(),
            host: seen.host.clone(),
            operation: refusal.operation,
            resource: refusal.resource,
            name: refusal.name.clone(),
            count: seen.count,
            last_ms: seen.last_ms,
        });
        listed.collect()
    }
}

impl Kept {
    /// Whether the log can take another line now.
    fn has_room(&mut self, now: Instant) -> bool {
        let current = self.lines.filter(|(since, _)| now.duration_since(*since) < LOG_INTERVAL);
        let (_, lines) = *self.lines.insert(current.unwrap_or((now, 0)));
        lines < LINES_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, SocketAddr};

    use super::*;
    use crate::access::Identity;

    fn caller(user: &str) -> Caller {
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        Caller {
            local_address: SocketAddr::new(address, 9092),
            peer_ip: address,
            identity: Identity::External(user.into()),
        }
    }

    #[test]
    fn a_repeated_refusal_is_counted_and_logged_once_a_minute() {
        let (refusals, start) = (Refusals::default(), Instant::now());
        let add = |after: Duration| {
            let now_ms = TimestampMs::try_from(after.as_millis()).unwrap();
            let orders = Resource::new(ResourceKind::Topic, "orders");
            refusals.add(&caller("shop"), Operation::Read, orders, start + after, now_ms)
        };
        assert!(add(Duration::ZERO));
        assert!(!add(Duration::from_secs(59)));
        assert!(add(LOG_INTERVAL));
        let listed = refusals.list();
        assert_eq!((listed.len(), listed[0].count, listed[0].last_ms), (1, 3, 60_000));
    }

    #[test]
    fn the_log_has_a_mistake_of_each_kind_once_a_minute() {
        let (refusals, start) = (Refusals::default(), Instant::now());
        let (produce, code) = (0, 21);
        assert!(refusals.add_mistake(produce, code, start));
        assert!(!refusals.add_mistake(produce, code, start + Duration::from_secs(59)));
        assert!(refusals.add_mistake(produce, 10, start + Duration::from_secs(59)), "another kind");
        assert!(refusals.add_mistake(produce, code, start + LOG_INTERVAL));
    }

    #[test]
    fn many_refusals_take_bounded_memory_and_few_lines() {
        let (refusals, now) = (Refusals::default(), Instant::now());
        let mut lines = 0;
        for number in 0..2 * KEPT_MAX {
            let (name, now_ms) = (number.to_string(), TimestampMs::try_from(number).unwrap());
            let resource = Resource::new(ResourceKind::Group, &name);
            let is_logged = refusals.add(&caller("shop"), Operation::Read, resource, now, now_ms);
            lines += u32::from(is_logged);
        }
        assert_eq!(lines, LINES_MAX);
        let listed = refusals.list();
        assert_eq!(listed.len(), KEPT_MAX);
        let oldest = listed.iter().map(|refusal| refusal.last_ms).min();
        assert_eq!(oldest, TimestampMs::try_from(KEPT_MAX).ok());
    }
}
