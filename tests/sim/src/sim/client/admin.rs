//! The simulated administrator: submits commands one at a time to the active controller.

use std::collections::VecDeque;

use tidemark_controller::Command;
use tidemark_protocol::{ErrorCode, NodeId};

use super::{Caller, ClientId, ClientIo, Correlation, Reply, Request};
use crate::sim::{
    core::{Event, MS, Micros, SECOND},
    network::Delivery,
    trace::Who,
};

/// How long a command is retried.
const TIMEOUT_US: Micros = 8 * SECOND;
/// The delay between two attempts.
const PAUSE_US: Micros = 60 * MS;
/// The timer for the next attempt.
const NEXT: u64 = 1;

/// The administrator and its queue of commands.
#[derive(Debug)]
pub struct Admin {
    caller: Caller,
    controllers: Vec<NodeId>,
    at: usize,
    commands: VecDeque<Command>,
    asked: Option<Correlation>,
    deadline_us: Micros,
}

impl Admin {
    pub fn new(id: ClientId, controllers: Vec<NodeId>) -> Self {
        Self {
            caller: Caller::new(id, controllers.clone()),
            controllers,
            at: 0,
            commands: VecDeque::new(),
            asked: None,
            deadline_us: 0,
        }
    }

    /// Queues a command.
    pub fn submit(&mut self, command: Command, io: &mut ClientIo<'_>) {
        self.commands.push_back(command);
        io.core.after(0, Event::Client { client: self.caller.id, timer: NEXT });
    }

    /// Whether all queued commands have completed or timed out.
    pub fn is_idle(&self) -> bool {
        self.commands.is_empty()
    }

    pub fn deliver(&mut self, delivery: Delivery, io: &mut ClientIo<'_>) {
        for (correlation, reply) in self.caller.receive(delivery, io) {
            self.on_reply(correlation, &reply, io);
        }
    }

    pub fn timer(&mut self, timer: u64, io: &mut ClientIo<'_>) {
        for (correlation, reply) in self.caller.overdue(io) {
            self.on_reply(correlation, &reply, io);
        }
        if timer == NEXT {
            self.attempt(io);
        }
    }

    fn attempt(&mut self, io: &mut ClientIo<'_>) {
        if self.asked.is_some() {
            return;
        }
        let now_us = io.core.now_us();
        let Some(command) = self.commands.front() else { return };
        if self.deadline_us == 0 {
            self.deadline_us = now_us + TIMEOUT_US;
        }
        let controller = self.controllers[self.at % self.controllers.len()];
        let request = Request::Command(command.clone());
        self.asked = Some(self.caller.ask(controller, request, io));
    }

    fn on_reply(&mut self, correlation: Correlation, reply: &Reply, io: &mut ClientIo<'_>) {
        if self.asked != Some(correlation) {
            return;
        }
        self.asked = None;
        let who = Who::Client(self.caller.id);
        io.core.note(who, "admin", [self.commands.len() as u64, 0], || {
            format!("{:?}: {reply:?}", self.commands.front())
        });
        let is_elsewhere = match reply {
            Reply::Lost => true,
            // The brokers of a new cluster are still registering.
            Reply::Refused(failure) if failure.code == ErrorCode::InvalidPartitions => {
                io.core.now_us() < SECOND
            }
            Reply::Refused(failure) => matches!(
                failure.code,
                ErrorCode::NotController | ErrorCode::NotReady | ErrorCode::Timeout
            ),
            Reply::Response(_) => false,
        };
        let is_over = io.core.now_us() >= self.deadline_us;
        if is_elsewhere && !is_over {
            self.at += 1;
        } else {
            let outcome = match reply {
                Reply::Response(_) => "admin ok",
                Reply::Refused(_) if !is_elsewhere => "admin refused",
                Reply::Refused(_) | Reply::Lost => "admin unknown",
            };
            io.core.figures.operation(outcome);
            self.commands.pop_front();
            self.deadline_us = 0;
        }
        if !self.commands.is_empty() {
            let client = self.caller.id;
            io.core.after(PAUSE_US, Event::Client { client, timer: NEXT });
        }
    }
}
