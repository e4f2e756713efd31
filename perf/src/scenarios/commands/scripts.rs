//! The workloads of the group `scripts`: scripts that use Lua's libraries or large values. The rules
//! at the head of `table.rs` apply here too.

use super::workload::{Workload, row};

/// An order of about 1 KB, with prices that are not integers.
macro_rules! with_order {
    ($codec:literal, $script:literal) => {
        concat!(
            "EVAL `local items = {} for n = 1, <12> do items[n] = {sku = 'article-' .. n, count = n, \
            price = n + 0.95, tags = {'new', 'sale'}, gift = false} end \
            for n = 0, 99 do redis.call('SET', 'order:' .. n, ",
            $codec,
            "({id = n, customer = 'somebody@example.org', version = 1, total = 89.4, items = items})) end` 0; \
            SCRIPT LOAD `",
            $script,
            "`"
        )
    };
}

const JSON: &str = with_order!(
    "cjson.encode",
    "local order = cjson.decode(redis.call('GET', KEYS[1])) \
    order.version = order.version % 9 + 1 \
    order.items[1].price = ARGV[1] / 100 \
    return redis.call('SET', KEYS[1], cjson.encode(order))"
);
const MESSAGE_PACK: &str = with_order!(
    "cmsgpack.pack",
    "local order = cmsgpack.unpack(redis.call('GET', KEYS[1])) \
    order.version = order.version % 9 + 1 \
    order.items[1].price = ARGV[1] / 100 \
    return redis.call('SET', KEYS[1], cmsgpack.pack(order))"
);
const STRUCT: &str = "SCRIPT LOAD `local samples = {} \
    for n = 1, <20> do samples[n] = struct.pack('>I4dH', n, ARGV[1] / 7, n) end \
    redis.call('SET', KEYS[1], table.concat(samples)) \
    local packed, sum = redis.call('GET', KEYS[1]), 0 \
    for n = 1, <20> do \
        local _, value = struct.unpack('>I4dH', packed, 14 * n - 13) \
        sum = sum + value \
    end \
    return sum`";
const LEADERBOARD: &str = "HSET players [20000: p<i> <v=16>]; ZADD scores [20000: <i> p<i>]; \
    SCRIPT LOAD `redis.call('HSET', KEYS[1], ARGV[1], ARGV[3]) \
    redis.call('ZADD', KEYS[2], ARGV[2], ARGV[1]) \
    return redis.call('PUBLISH', 'changes', ARGV[1])`";
const LARGE_REPLY: &str = "HSET hash [500: field<i> <v=16>]; SCRIPT LOAD `\
    local all, bytes = redis.call('HGETALL', KEYS[1]), 0 \
    for n = 2, #all, 2 do bytes = bytes + #all[n] end \
    return bytes`";
const LARGE_STRING: &str = "SET a <v16384>; SCRIPT LOAD `\
    return redis.call('SET', KEYS[2], redis.call('GET', KEYS[1]))`";

#[rustfmt::skip]
pub const WORKLOADS: &[Workload] = &[
    row("script changes 1 KB of JSON", JSON, "EVALSHA <reply> 1 order:<r=100> <r=9999>"),
    row("script changes a MessagePack document", MESSAGE_PACK,
        "EVALSHA <reply> 1 order:<r=100> <r=9999>"),
    row("script packs 20 samples with struct", STRUCT, "EVALSHA <reply> 1 samples:<r=100> <r=9999>"),
    row("script writes a hash and a sorted set of 20000", LEADERBOARD,
        "EVALSHA <reply> 2 players scores p<r20000> <r20000> <v=16>"),
    row("script reads a hash of 500", LARGE_REPLY, "EVALSHA <reply> 1 hash"),
    row("script copies 16 KB", LARGE_STRING, "EVALSHA <reply> 2 a b"),
];
