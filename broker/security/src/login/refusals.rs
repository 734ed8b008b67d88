//! Failed authentication attempts: their log summary, and the delay for each address's next
//! failure.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    fmt::Write as _,
    net::IpAddr,
    time::{Duration, Instant},
};

use tidemark_protocol::backoff::Schedule;

use super::{Reason, Refused, Sasl};
use crate::access::network;

/// The delays of an address's refusals. They have no jitter, which would shorten them.
const WAITS: Schedule = Schedule::doubling(Duration::from_millis(100), Duration::from_secs(2));
/// After this long without a refusal, the count of an address is reset.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(1);
/// Addresses whose refusals are counted.
const ADDRESSES_MAX: usize = 10_000;
/// Kinds of refusals in one log line.
const KINDS_MAX: usize = 8;
/// Of a user's name in the log.
const NAME_CHARS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// Those that the log does not have yet, by what it says of them.
    unreported: BTreeMap<String, u64>,
    /// Those beyond [`KINDS_MAX`].
    others: u64,
    is_reporting: bool,
    addresses: BTreeMap<IpAddr, Recent>,
}

#[derive(Clone, Copy, Debug)]
struct Recent {
    count: u32,
    last: Instant,
}

impl Refusals {
    /// Adds one for the next report. Returns whether the caller has to start reporting.
    pub(super) fn add(&mut self, refused: &Refused, sasl: Sasl, client: IpAddr) -> bool {
        let user = refused.user.as_deref().map_or(String::new(), |user| {
            format!(" as {:?}", user.chars().take(NAME_CHARS_MAX).collect::<String>())
        });
        let (client, sasl, reason) = (client.to_canonical(), sasl.name(), refused.for_log());
        let kind = format!("{client}{user} with {sasl}: {reason}{}", advice(&refused.reason));
        if let Some(count) = self.unreported.get_mut(&kind) {
            *count += 1;
        } else if self.unreported.len() < KINDS_MAX {
            self.unreported.insert(kind, 1);
        } else {
            self.others += 1;
        }
        !std::mem::replace(&mut self.is_reporting, true)
    }

    /// What to log. `None`: nothing has happened since the last report, and reporting ends.
    pub(super) fn report(&mut self) -> Option<String> {
        let kinds = std::mem::take(&mut self.unreported);
        self.is_reporting = !kinds.is_empty();
        let mut report = "authentication failed for ".to_owned();
        for (at, (kind, count)) in kinds.iter().enumerate() {
            let separator = if at == 0 { "" } else { "; " };
            write!(report, "{separator}{kind}").expect("a String takes all");
            if *count > 1 {
                write!(report, " ({count} times)").expect("a String takes all");
            }
        }
        match std::mem::take(&mut self.others) {
            0 => {}
            others => write!(report, "; and {others} others").expect("a String takes all"),
        }
        self.is_reporting.then_some(report)
    }

    /// How long to hold back a refusal for this address.
    pub(super) fn wait(&mut self, client: IpAddr, now: Instant) -> Duration {
        let is_recent = |recent: &Recent| now.duration_since(recent.last) < FORGOTTEN_AFTER;
        if self.addresses.len() >= ADDRESSES_MAX {
            self.addresses.retain(|_, recent| is_recent(recent));
        }
        let client = network(client);
        let known = self.addresses.get(&client).filter(|recent| is_recent(recent));
        let count = known.map_or(1, |recent| recent.count.saturating_add(1));
        if self.addresses.len() < ADDRESSES_MAX || self.addresses.contains_key(&client) {
            self.addresses.insert(client, Recent { count, last: now });
        }
        WAITS.step(count)
    }
}

/// What the operator can do about it.
fn advice(reason: &Reason) -> Cow<'static, str> {
    match reason {
        Reason::UnknownUser => " (`tidemark user list` shows all users)".into(),
        Reason::WrongPassword => " (`tidemark user password` sets a new one)".into(),
        Reason::OldPassword => " (give the client the new password)".into(),
        Reason::ForAnother => " (leave the client's authorization id empty)".into(),
        Reason::Malformed(_) => " (check the client's `sasl.mechanism`)".into(),
        Reason::Token { claims: None, .. } => " (check where the client gets its token)".into(),
        Reason::Token { claims: Some(claims), .. } => format!(
            " (it has {claims}; compare that with `token-issuer.toml` and the issuer's keys)"
        )
        .into(),
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::Mechanism;

    use super::*;

    const SASL: Sasl = Sasl::Scram(Mechanism::ScramSha256);

    fn refused(user: &str) -> Refused {
        Refused { user: Some(user.to_owned()), reason: Reason::WrongPassword }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn waits_grow_for_one_address_and_end_with_its_silence() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        let mut waits = |client, now| refusals.wait(ip(client), now).as_millis();
        let mut repeated = |client| (0..7).map(|_| waits(client, now)).collect::<Vec<_>>();
        assert_eq!(repeated("10.0.0.1"), [100, 200, 400, 800, 1600, 2000, 2000]);
        assert_eq!(repeated("2001:db8::1")[6], 2000);
        assert_eq!(waits("10.0.0.2", now), 100, "others do not wait for it");
        assert_eq!(waits("::ffff:10.0.0.2", now), 200, "the same address");
        assert_eq!(waits("2001:db8::2", now), 2000, "the same network");
        assert_eq!(waits("10.0.0.1", now + FORGOTTEN_AFTER), 100);
    }

    #[test]
    fn many_addresses_take_bounded_memory() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        for address in 0..u32::try_from(ADDRESSES_MAX).unwrap() + 100 {
            refusals.wait(IpAddr::V4(address.into()), now);
        }
        assert_eq!(refusals.addresses.len(), ADDRESSES_MAX);
        refusals.wait(ip("10.0.0.1"), now + FORGOTTEN_AFTER);
        assert_eq!(refusals.addresses.len(), 1);
    }

    #[test]
    fn the_log_has_each_kind_once_and_a_bounded_number_of_them() {
        let mut refusals = Refusals::default();
        assert!(refusals.add(&refused("shop"), SASL, ip("::ffff:10.0.0.1")));
        let first = "authentication failed for 10.0.0.1 as \"shop\" with SCRAM-SHA-256: the password is wrong \
                     (`tidemark user password` sets a new one)";
        assert_eq!(refusals.report().unwrap(), first);
        for _ in 0..1000 {
            assert!(!refusals.add(&refused("shop"), SASL, ip("10.0.0.1")));
        }
        assert_eq!(refusals.report().unwrap(), format!("{first} (1000 times)"));
        for name in 0..100 {
            refusals.add(&refused(&format!("\n{name}{}", "x".repeat(1000))), SASL, ip("10.0.0.1"));
        }
        let report = refusals.report().unwrap();
        assert!(report.ends_with("; and 92 others") && report.len() < 2000, "{report}");
        assert!(!report.contains('\n'), "names are written so that they stay text");
        assert_eq!(refusals.report(), None);
        assert!(refusals.add(&refused("shop"), SASL, ip("10.0.0.1")), "begins again");
    }
}
