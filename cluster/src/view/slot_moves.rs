//! CLUSTER GETSLOTMIGRATIONS: the slot migrations of this node, newest first.

use ringfort_resp::Reply;

use super::View;
use crate::machine::SlotMove;

impl View<'_> {
    /// Writes the reply to CLUSTER GETSLOTMIGRATIONS.
    pub fn write_slot_moves(&self, reply: &mut Reply, moves: &[SlotMove]) {
        let seconds = |time_ms: u64| (self.state.unix_ms(time_ms) / 1000) as i64;
        reply.array(moves.len());
        for migration in moves {
            let is_export = migration.source == self.state.myself().id;
            let ranges = migration.slots.ranges_text(" ");
            reply.map(12);
            for (name, text) in [
                ("name", migration.name.as_str()),
                ("operation", if is_export { "EXPORT" } else { "IMPORT" }),
                ("slot_ranges", &ranges),
                ("target_node", migration.target.as_str()),
                ("source_node", migration.source.as_str()),
            ] {
                reply.field(name).text(text);
            }
            for (name, time_ms) in [
                ("create_time", migration.created_ms),
                ("last_update_time", migration.updated_ms),
                ("last_ack_time", migration.heard_ms),
            ] {
                reply.field(name).int(seconds(time_ms));
            }
            reply.field("state").text(migration.stage.name());
            reply.field("message").text(&migration.message);
            // There is no fork, so there is no copy-on-write memory.
            reply.field("cow_size").int(0);
            reply.field("remaining_repl_size").int(migration.waiting_bytes as i64);
        }
    }
}
