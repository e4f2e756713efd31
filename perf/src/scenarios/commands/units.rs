//! The workloads of the group `units`: commands that have no keys, need the whole node or end early
//! on a large value, each in every kind of script and transaction.
//!
//! All clients first write one counter. A unit that leaves its fast path therefore delays the others,
//! which multiplies its cost.

use super::workload::{Workload, row};

const CLIENTS: usize = 64;

const SETUP: &str = "SADD few 1 2; SADD set [100000: m<i>]; SETBIT bits <10000000> 1; SETBIT bits 9 1; \
    SCRIPT LOAD `redis.call('INCR', 'counter') redis.call(unpack(ARGV)) return 1`";

/// Has four rows for each command, whose keys precede it after their number.
macro_rules! in_each_unit {
    ($($keys:literal, $command:literal;)*) => {
        &[$(
            unit(concat!($command, " in a script"), concat!("EVALSHA <reply> ", $keys, " ", $command)),
            unit(concat!($command, " in a script without keys"), concat!("EVALSHA <reply> 0 ", $command)),
            unit(concat!($command, " in MULTI"), concat!("MULTI; INCR counter; ", $command, "; EXEC")),
            unit(
                concat!($command, " in a script in MULTI"),
                concat!("MULTI; EVALSHA <reply> 1 counter ", $command, "; EXEC"),
            ),
        )*]
    };
}

const fn unit(name: &'static str, request: &'static str) -> Workload {
    row(name, SETUP, request).senders(CLIENTS).nulls()
}

pub const WORKLOADS: &[Workload] = in_each_unit! {
    "1 counter", "PING";
    "1 counter", "PUBSUB NUMSUB channel";
    "1 counter", "INFO server";
    "1 counter", "INFO memory";
    "1 counter", "DBSIZE";
    "1 counter", "RANDOMKEY";
    "1 counter", "SCAN 0";
    "1 counter", "KEYS few*";
    "2 counter bits", "BITPOS bits 1";
    "3 counter few set", "SDIFF few set";
};
