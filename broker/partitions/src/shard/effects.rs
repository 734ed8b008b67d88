//! Carries out the effects that a replica asks for, one match arm each.

use tidemark_replication::{Effect, Event};

use super::{
    ShardContext,
    partition::Partition,
    port::{Moved, OwnPosition, Urgency},
};

/// Carries out the effects that the last step of `partition` left in `context.effects`, in order.
/// Returns the outcome that the replica waits for, if there is one. `urgency` is that of
/// a position report.
pub(super) fn run(
    partition: &mut Partition,
    urgency: Urgency,
    context: &mut ShardContext,
) -> Option<Event> {
    let mut effects = std::mem::take(&mut context.effects);
    let mut outcome = None;
    let id = partition.view.id;
    for effect in effects.drain(..) {
        assert!(
            context.thread.may_block() || !blocks(&effect, partition),
            "{effect:?} of {id} is for the shard's own thread"
        );
        match effect {
            Effect::SetHighWatermark { offset } => {
                let last_stable = partition.producers.last_stable_offset(offset);
                partition.view.set_artefacts_end(partition.producers.artefacts_end());
                partition.view.set_high_watermark(offset, last_stable);
                partition.exposed_end = partition.exposed_end.max(offset);
            }
            Effect::Reply { token, outcome } => {
                // Every token comes from `produce` and is answered once.
                if let Some(awaiting) = context.awaiting.remove(&token) {
                    awaiting.answer(partition, outcome, context);
                }
            }
            Effect::RequestFlush { end_offset } => {
                partition.flush_wanted = partition.flush_wanted.max(end_offset);
                context.flush_soon.push(id);
            }
            Effect::AssignEpoch { epoch, start_offset } => {
                partition.log.assign_epoch(epoch, start_offset);
            }
            Effect::AlterIsr(change) => context.port.alter_isr(id, change),
            Effect::Serve { to, offset } => context.port.serve(id, to, offset),
            Effect::ShareWatermark { to, high_watermark, log_start_offset } => {
                // A trim waits until the followers have the new log start.
                let is_replicated =
                    partition.replica.replicated_log_start() == Some(log_start_offset);
                let when = if is_replicated { Urgency::Deferred } else { Urgency::Now };
                context.port.share_watermark(
                    id,
                    to,
                    Moved {
                        high_watermark,
                        log_start_offset,
                        deleted_below: partition.view.start().deleted_below,
                    },
                    when,
                );
            }
            Effect::Refuse { to, refusal } => context.port.refuse(id, to, refusal),
            Effect::Fetch { leader, mut position } => {
                // The leader acknowledges a trim once its followers have reported it.
                position.log_start_offset =
                    position.log_start_offset.min(partition.log.durable_log_start_offset());
                let unconfirmed_end = partition.view.unconfirmed.durable_end();
                let own = OwnPosition { position, unconfirmed_end };
                context.port.position(leader, id, own, urgency);
            }
            Effect::Append { leader_epoch, removals_end } => {
                outcome = Some(partition.append_incoming(leader_epoch, removals_end, context));
            }
            Effect::Truncate { offset } => outcome = Some(partition.truncate(offset, context)),
            Effect::StartAt { offset } => outcome = Some(partition.restart_at(offset, context)),
            Effect::SetLogStart { offset } => {
                outcome = partition.follow_log_start(offset, context.leaders_start, context);
            }
        }
    }
    context.effects = effects;
    outcome
}

/// Whether the effect waits for an fsync.
fn blocks(effect: &Effect, partition: &Partition) -> bool {
    match *effect {
        Effect::Truncate { .. } | Effect::StartAt { .. } | Effect::SetLogStart { .. } => true,
        Effect::Append { removals_end, .. } => removals_end > partition.log.log_end_offset(),
        _ => false,
    }
}
