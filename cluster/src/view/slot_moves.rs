//! CLUSTER GETSLOTMIGRATIONS: the slot migrations of this node, newest first.

use ringfort_resp::Reply;

use super::View;
use crate::machine::SlotMove;

impl View<'_> {
    pub fn write_slot_moves(&self, reply: &mut Reply, moves: &[SlotMove]) {
        let seconds = |time_ms: u64| (self.state.unix_ms(time_ms) / 1000) as i64;
        reply.array(moves.len());
        for each in moves {
            let is_export = each.source == self.state.myself().id;
            let ranges = each.slots.ranges_text(" ");
            reply.map(12);
            for (name, text) in [
                ("name", each.name.as_str()),
                ("operation", if is_export { "EXPORT" } else { "IMPORT" }),
                ("slot_ranges", &ranges),
                ("target_node", each.target.as_str()),
                ("source_node", each.source.as_str()),
            ] {
                reply.field(name).text(text);
            }
            for (name, time_ms) in [
                ("create_time", each.created_ms),
                ("last_update_time", each.updated_ms),
                ("last_ack_time", each.heard_ms),
            ] {
                reply.field(name).int(seconds(time_ms));
            }
            reply.field("state").text(each.stage.name());
            reply.field("message").text(&each.message);
            // There is no fork, so there is no copy-on-write memory.
            reply.field("cow_size").int(0);
            reply.field("remaining_repl_size").int(each.waiting_bytes as i64);
        }
    }
}
