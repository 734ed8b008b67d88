//! Golden-file tests: each file in `tests/scenarios/` is a scenario of events, with the resulting
//! effects indented below each event.
//!
//! The test fails if the effects differ, and prints the scenario with the actual ones.
//! `TIDEMARK_SCENARIOS=update` writes them to the file instead.

mod effects;
mod line;

use std::{env, fmt::Write as _, fs, path::Path};

use tidemark_protocol::Offset;
use tidemark_replication::{
    Answer, Assignment, Committed, EpochEnd, Event, Fallback, LogState, Produced, Replica,
};
use tidemark_storage::EpochHistory;

use self::{
    effects::{describe, status},
    line::Line,
};

#[test]
fn scenarios_match_the_effects() {
    let update = env::var("TIDEMARK_SCENARIOS").is_ok_and(|value| value == "update");
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    paths.sort();
    assert!(!paths.is_empty(), "no scenarios found");
    for path in paths {
        let expected = fs::read_to_string(&path).unwrap();
        let actual = replay(&expected);
        if update {
            fs::write(&path, actual).unwrap();
        } else {
            assert!(actual == expected, "{} differs:\n{actual}", path.display());
        }
    }
}

/// The scenario with its actual effects.
fn replay(scenario: &str) -> String {
    let mut transcript = String::new();
    let mut player = None;
    for text in scenario.lines().filter(|text| !text.starts_with("  ")) {
        writeln!(transcript, "{text}").unwrap();
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let line = Line::parse(text);
        if line.verb == "replica" {
            player = Some(Player::new(&line));
            continue;
        }
        let player = player.as_mut().unwrap_or_else(|| panic!("{text}: no replica yet"));
        for effect in player.run(&line) {
            writeln!(transcript, "  {effect}").unwrap();
        }
    }
    transcript
}

/// Replays a scenario on a replica, and tracks the log state that it describes.
struct Player {
    replica: Replica,
    assignment: Option<Assignment>,
    log: LogState,
    history: EpochHistory,
}

impl Player {
    fn new(line: &Line<'_>) -> Self {
        let replica = Replica::new(line.config());
        let (log, history) = (LogState::default(), EpochHistory::default());
        Self { replica, assignment: None, log, history }
    }

    fn run(&mut self, line: &Line<'_>) -> Vec<String> {
        match line.verb {
            "admit" => {
                let admitted = self.replica.admit(line.acks());
                return vec![
                    admitted.map_or_else(tidemark_protocol::ErrorCode::name, |()| "yes").to_owned(),
                ];
            }
            "is_watermark_known" => {
                let is_known = self.replica.is_watermark_known();
                return vec![if is_known { "yes" } else { "no" }.to_owned()];
            }
            "accept_loss" => {
                self.replica.accept_loss(line.small("epoch"));
                return Vec::new();
            }
            "follower_stops" => {
                self.replica.follower_stops(line.small("from"));
                return Vec::new();
            }
            "restore" => {
                let committed = Committed::new(line.number("committed"), line.small("epoch"));
                self.replica.restore_committed(committed);
                return Vec::new();
            }
            "refused_truncation" => return vec![offset(self.replica.refused_truncation())],
            "replicated_log_start" => return vec![offset(self.replica.replicated_log_start())],
            "repaired" | "unrepaired" => return self.repair_tried(line),
            "handover_state" => return vec![format!("{:?}", self.replica.handover_state())],
            "followers" => return self.replica.followers().map(status).collect(),
            _ => {}
        }
        let event = self.event(line);
        let mut effects = Vec::new();
        self.replica.step(line.now_ms, event, &mut effects);
        for effect in &effects {
            if let tidemark_replication::Effect::AssignEpoch { epoch, start_offset } = *effect {
                self.history.assign(epoch, start_offset);
                self.log.last_epoch = self.history.latest();
            }
        }
        effects.iter().map(describe).collect()
    }

    fn repair_tried(&mut self, line: &Line<'_>) -> Vec<String> {
        self.log.damaged_from = line.has("damaged").then(|| line.number("damaged"));
        let verified = line.has("verified").then(|| line.number("verified"));
        let fallback =
            verified.map_or(Fallback::Keep, |verified_from| Fallback::Truncate { verified_from });
        let fallback = (line.verb == "unrepaired").then(|| (line.small("epoch"), fallback));
        let mut effects = Vec::new();
        self.replica.repair_tried(line.now_ms, self.log.damaged_from, fallback, &mut effects);
        effects.iter().map(describe).collect()
    }

    fn event(&mut self, line: &Line<'_>) -> Event {
        match line.verb {
            "assigned" => {
                self.set_log(line);
                let assignment = line.assignment();
                self.assignment = Some(assignment.clone());
                let settings = line.settings(self.replica.config().settings());
                Event::Assigned { assignment, settings, log: self.log }
            }
            "produced" => self.produced(line),
            "repeated" => repeated(line),
            "flushed" => {
                let end_offset = line.number("end");
                self.log.flushed_offset = self.log.flushed_offset.max(end_offset);
                Event::Flushed { end_offset }
            }
            "position" => {
                let mut fetch = line.fetch();
                let last = fetch.position.last_fetched_epoch;
                fetch.epoch_end = last.and_then(|epoch| self.epoch_end(epoch));
                Event::FollowerFetched(fetch)
            }
            "lost" => Event::FollowerLost { follower: line.replica("from") },
            "isr_answered" => Event::IsrAnswered {
                partition_epoch: line.small("partition_epoch"),
                answer: line.has("code").then(|| line.code("code")).map_or(Ok(()), Err),
            },
            "batches" => Event::Fetched(line.fetched(Answer::Batches)),
            "watermark" => Event::Fetched(line.fetched(Answer::Watermark)),
            "diverging" => {
                let leader = line.epoch_end("ends");
                let own = self.epoch_end(leader.epoch);
                Event::Fetched(line.fetched(Answer::Diverging { leader, own }))
            }
            "out_of_range" => Event::Fetched(line.fetched(line.out_of_range())),
            "error" => Event::Fetched(line.fetched(Answer::Error { code: line.code("code") })),
            "appended" => self.appended(line),
            "truncated" => {
                self.truncate(line.number("end"));
                Event::Truncated { log: self.log }
            }
            "restarted_at" => {
                self.start_at(line.number("offset"));
                Event::Truncated { log: self.log }
            }
            "refused" => Event::EffectRefused,
            "trimmed" => {
                self.log.log_start_offset = line.number("start");
                self.history.truncate_from_start(self.log.log_start_offset);
                Event::LogStartMoved { offset: self.log.log_start_offset }
            }
            "connected" => Event::LeaderConnected { leader: line.small("leader") },
            "set" => {
                let assignment = self.assignment.clone().unwrap();
                let settings = line.settings(self.replica.config().settings());
                Event::Assigned { assignment, settings, log: self.log }
            }
            "hand_over" => Event::HandOver {
                successor: line.small("to"),
                deadline_ms: line.number("deadline"),
            },
            "leave" => Event::Leave { deadline_ms: line.number("deadline") },
            "full" => Event::FullBrokers(line.list("brokers")),
            "tick" => Event::Tick,
            "storage_failed" => Event::StorageFailed,
            "stop" => Event::Stop { reason: line.code("reason") },
            other => panic!("{}: no event {other}", line.text),
        }
    }

    fn start_at(&mut self, at: Offset) {
        self.history = EpochHistory::default();
        self.log = LogState {
            log_start_offset: at,
            log_end_offset: at,
            flushed_offset: at,
            last_epoch: None,
            damaged_from: None,
        };
    }

    /// Changes the log as this line says; other fields keep their values.
    fn set_log(&mut self, line: &Line<'_>) {
        for (epoch, start) in line.history() {
            self.history.assign(epoch, start);
        }
        self.log.last_epoch = self.history.latest();
        let log = &mut self.log;
        log.log_start_offset = line.number_or("log_start", log.log_start_offset);
        log.log_end_offset = line.number_or("log_end", log.log_end_offset);
        log.flushed_offset = line.number_or("flushed", log.flushed_offset);
        log.damaged_from = line.has("damaged").then(|| line.number("damaged")).or(log.damaged_from);
    }

    fn produced(&mut self, line: &Line<'_>) -> Event {
        let base_offset = self.log.log_end_offset;
        self.log.log_end_offset += line.number("records");
        Event::Produced(Produced {
            token: line.number("token"),
            acks: line.acks(),
            durability: line.durability(),
            deadline_ms: line.number_or("deadline", u64::MAX),
            base_offset,
            end_offset: self.log.log_end_offset,
        })
    }

    fn appended(&mut self, line: &Line<'_>) -> Event {
        let (end_offset, last_epoch) = (line.number("end"), line.small("epoch"));
        self.history.assign(last_epoch, self.log.log_end_offset);
        self.log.last_epoch = self.history.latest();
        self.log.log_end_offset = end_offset;
        Event::Appended { end_offset, last_epoch }
    }

    fn truncate(&mut self, end: u64) {
        self.history.truncate_from_end(end);
        let log = &mut self.log;
        log.log_end_offset = log.log_end_offset.min(end);
        log.flushed_offset = log.flushed_offset.min(end);
        log.last_epoch = self.history.latest();
        log.damaged_from = log.damaged_from.filter(|damaged| *damaged < end);
    }

    fn epoch_end(&self, epoch: u32) -> Option<EpochEnd> {
        let end = self.history.end_offset_for(epoch, self.log.log_end_offset)?;
        Some(EpochEnd { epoch: end.epoch, end_offset: end.end_offset })
    }
}

fn offset(offset: Option<Offset>) -> String {
    offset.map_or("none".to_owned(), |offset| offset.to_string())
}

fn repeated(line: &Line<'_>) -> Event {
    Event::Repeated(Produced {
        token: line.number("token"),
        acks: line.acks(),
        durability: line.durability(),
        deadline_ms: line.number_or("deadline", u64::MAX),
        base_offset: line.number("base"),
        end_offset: line.number("end"),
    })
}
