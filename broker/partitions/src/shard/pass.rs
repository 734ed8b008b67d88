//! One pass of a shard over what has arrived. How much it may do depends on the thread that makes it.

use super::{COMMANDS_PER_WAKE_MAX, Command, Shard, Thread};
use crate::flusher::Completion;

impl Shard {
    /// Handles what has arrived and the expired timers, on the shard's own thread. Returns whether
    /// the shard continues.
    pub fn wake(&mut self) -> bool {
        self.context.thread = Thread::Shard;
        self.handle_arrived();
        if self.closing.is_some() {
            return !self.end_if_flushed();
        }
        self.fire_timers();
        self.begin_flushes();
        true
    }

    /// Handles what has arrived, on any thread, up to the first command that may touch a file. Timers
    /// and closing may too, and are left to [`Self::wake`].
    pub fn combine(&mut self) {
        if self.closing.is_none() {
            self.context.thread = Thread::Network;
            self.handle_arrived();
            self.queue_flushes();
            self.report_backlog();
        }
    }

    /// Like [`Self::combine`], on the commit thread, which also makes the hand-over.
    pub(crate) fn combine_for_commit(&mut self) {
        if self.closing.is_none() {
            self.context.thread = Thread::Network;
            self.handle_arrived();
            self.begin_flushes();
        }
    }

    /// Like [`Self::combine`], on a producer's own thread, which also writes to segments.
    pub(crate) fn combine_for_producer(&mut self) {
        if self.closing.is_none() {
            self.context.thread = Thread::Producer;
            self.handle_arrived();
            self.begin_flushes();
        }
    }

    fn handle_arrived(&mut self) {
        self.context.read_clock();
        self.handle_completions();
        self.handle_commands();
        self.settle_handovers();
    }

    fn handle_commands(&mut self) {
        let mut handled = 0;
        while handled < COMMANDS_PER_WAKE_MAX
            && let Some(command) = self.next_command()
        {
            handled += 1;
            match command {
                // A closing shard drops commands. The end of the reply channel tells the caller.
                _ if self.closing.is_some() => {}
                command if self.must_hold(&command) => self.hold(command),
                command if self.must_defer(&command) => return self.deferred.push_front(command),
                Command::Produce(first) => {
                    let group = self.take_group(first, COMMANDS_PER_WAKE_MAX - handled);
                    handled += group.len() - 1;
                    if !self.context.thread.may_block() && self.appends_may_block(&group) {
                        return self.defer(group.into_iter().map(Command::Produce));
                    }
                    self.produce_group(group);
                }
                command => self.handle(command),
            }
        }
    }

    fn handle_completions(&mut self) {
        for flushed in std::mem::take(&mut self.deferred_flushes) {
            self.flushed(flushed);
        }
        for _ in 0..COMMANDS_PER_WAKE_MAX {
            match self.completions.try_recv() {
                Ok(Completion::Flush(flushed)) => self.flushed(flushed),
                Ok(Completion::Frame) => self.journal_committed(),
                Ok(Completion::HandOver(terms)) => self.commit.begin(terms),
                Err(_none) => break,
            }
        }
    }

    pub(super) fn next_command(&mut self) -> Option<Command> {
        self.deferred.pop_front().or_else(|| self.mailbox.try_recv().ok())
    }

    /// Puts commands back, in front of all that wait.
    pub(super) fn defer(&mut self, commands: impl DoubleEndedIterator<Item = Command>) {
        commands.rev().for_each(|command| self.deferred.push_front(command));
    }

    /// Ends a pass that may touch files.
    fn begin_flushes(&mut self) {
        self.queue_flushes();
        self.hand_over();
        self.report_backlog();
        self.request_frames();
        self.sync_journaled();
        self.write_behind();
    }
}
