//! Leaves keys out of a snapshot when the replication log makes their old values unnecessary.
//!
//! A replica applies the log after its snapshot. If the first logged command that uses a key
//! replaces or deletes it unconditionally, the replica never needs the key's old value. Omitting it
//! saves bandwidth, and the memory to hold the value until it is sent.
//!
//! Such a snapshot is not a state that the data ever had. It becomes one once the log has been
//! applied up to the end of the scan, so it is never stored or sent to other servers.
//!
//! | write | its keys that the snapshot has not reached |
//! | --- | --- |
//! | SET with at most an expiry, SETEX, PSETEX, MSET, DEL, UNLINK | omitted if they change |
//! | eviction, active expiry, FLUSHDB, FLUSHALL | omitted |
//! | any write of a script, which may be rolled back | serialized first |
//! | SORT with patterns | serialized, like all later ones of that database |
//! | any other, even if it only reads the key, as COPY does | serialized first |

use ringfort_core::keyspace::keys::{Caller, Keys};
use ringfort_core::keyspace::view::Keyspace;

use crate::table::Command;

/// Prepares the running snapshot for a write command, whose stripes are locked. Call it if
/// [`Keyspace::snapshot_omits`] is set, and call [`end_write`] after the command.
#[cold]
pub fn begin_write(keyspace: &mut Keyspace, database: usize, command: &Command, caller: Caller) {
    let omits = keyspace.may_omit() && !caller.is_script && is_unconditional(command);
    let linked = command.linked_keys(&Keys { keyspace, database, now: 0, caller, first: None });
    let Keyspace { databases, hasher, .. } = keyspace;
    let database = &mut databases[database];
    if command.has_pattern_keys() {
        return database.forbid_omission();
    }
    for key in command.keys().chain(linked.iter().map(|it| &**it)).map(|key| hasher.key(key)) {
        match omits {
            true => database.set_omitting(key.slot.stripe(), true),
            false => database.capture_key(&key),
        }
    }
}

#[cold]
pub fn end_write(keyspace: &mut Keyspace, database: usize, command: &Command) {
    for stripe in command.keys().map(|key| ringfort_resp::slot::slot_of(key).stripe()) {
        keyspace.databases[database].set_omitting(stripe, false);
    }
}

/// Returns whether the command's logged form has the same result for any old state of its keys.
fn is_unconditional(command: &Command) -> bool {
    let args = &command.args;
    match command.spec.name {
        "setex" | "psetex" | "mset" | "del" | "unlink" => true,
        "set" if args.len() == 5 => ["ex", "px", "exat", "pxat"].iter().any(|it| args.is(3, it)),
        "set" => args.len() == 3,
        _ => false,
    }
}
