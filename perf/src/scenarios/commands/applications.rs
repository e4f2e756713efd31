//! The workloads of the group `applications`: production settings, cooperating clients and values
//! of medium size. The rules at the head of `table.rs` apply here too.
//!
//! Workloads with the same deployment are adjacent, because a change restarts the servers.

use super::deployment::Deployment::{Aof, Cluster, FullCache, Replicated};
use super::workload::{Workload, row};

const KEYS: &str = "20000: SET key:<n> <v=100>";
const GET: &str = "GET key:<r20000>";
const SET: &str = "SET key:<r20000> <v=100>";
const SESSIONS: &str = "=1000: HSET session:<n> [20: field<i> <v=24>]";
const UPDATE_SESSION: &str = "MULTI; HSET session:<k=1000> field<r20> <v=24>; \
    EXPIRE session:<k=1000> 9000; HLEN session:<k=1000>; EXEC";
const PROFILES: &str = "=100: HSET hash:<n> [120: field<i> value:<r=1000000000>]";
const PLACES: &str = "20: GEOADD geo [=1000: 13.<r=9><r=9999> 52.<r=9><r=9999> p<n>:<i>]";
const LEADERBOARD: &str = "ZADD zset [10000: <i>.5 m<i>]";
const TAGGED_KEYS: &str = "1000: MSET [=10: {user<n>}:<i> <v=100>]";

// Half of the members of `b` are also in `a`.
const SETS_700: &str = "SADD a [700: m<i>]; SADD b [350: m<i> x<i>]";
const SETS_1000: &str = "SADD a [1000: m<i>]; SADD b [500: m<i> x<i>]";
const SETS_2000: &str = "SADD a [2000: m<i>]; SADD b [1000: m<i> x<i>]";
const SETS_4000: &str = "SADD a [4000: m<i>]; SADD b [2000: m<i> x<i>]";
const SETS_5600: &str = "SADD a [5600: m<i>]; SADD b [2800: m<i> x<i>]";
const SETS_20000: &str = "SADD a [20000: m<i>]; SADD b [10000: m<i> x<i>]";
const ZSETS_1400: &str = "ZADD a [1400: <i> m<i>]; ZADD b [700: <r1400> m<i> <r1400> x<i>]";
const ZSETS_2000: &str = "ZADD a [2000: <i> m<i>]; ZADD b [1000: <r2000> m<i> <r2000> x<i>]";
const ZSETS_20000: &str = "ZADD a [20000: <i> m<i>]; ZADD b [10000: <r20000> m<i> <r20000> x<i>]";

const RESP3: &str = "HELLO 3";
const TRACKING: &str = "HELLO 3; CLIENT TRACKING ON";

/// The keys and a user whose last key pattern matches them.
const KEYS_AND_USER: &str = "20000: SET key:<n> <v=100>; ACL SETUSER app reset on >secret \
    ~session:* ~cart:* %R~catalog:* ~key:* +@read +@write +@connection -@dangerous";
const AUTH: &str = "AUTH app secret";

/// Twice the data that fits. The reset lets the measurement check that its own writes evict keys.
const OVERFLOW: &str = "=100000: SET old:<n> <v=256>; CONFIG RESETSTAT";

/// The rows of the group, in the order in which they are measured.
#[rustfmt::skip]
pub const WORKLOADS: &[Workload] = &[
    // Pairs of sizes just below and just above the default `long-command-threshold`, by the
    // estimates of `core/src/command/cost.rs`. The second of each pair runs on another thread.
    row("LRANGE all of 12000", "RPUSH list [12000: element:<i>]", "LRANGE list 0 -1")
        .serial().returns("12000"),
    row("LRANGE all of 18000", "RPUSH list [18000: element:<i>]", "LRANGE list 0 -1")
        .serial().returns("18000"),
    row("HGETALL of 6000", "HSET hash [6000: f<i> <v=16>]", "HGETALL hash")
        .serial().returns("12000"),
    row("HGETALL of 9000", "HSET hash [9000: f<i> <v=16>]", "HGETALL hash")
        .serial().returns("18000"),
    row("ZRANGE 4000 of 10000", LEADERBOARD, "ZRANGE zset 0 <3999>").serial(),
    row("ZRANGE 5500 of 10000", LEADERBOARD, "ZRANGE zset 0 <5499>").serial(),
    row("SUNIONSTORE of 2 × 700", SETS_700, "SUNIONSTORE out a b").senders(4).returns("1050"),
    row("SUNIONSTORE of 2 × 1000", SETS_1000, "SUNIONSTORE out a b").senders(4).returns("1500"),
    row("SINTERCARD of 4000", SETS_4000, "SINTERCARD 2 a b").senders(4).returns("2000"),
    row("SINTERCARD of 5600", SETS_5600, "SINTERCARD 2 a b").senders(4).returns("2800"),
    row("ZINTERSTORE of 1400", ZSETS_1400, "ZINTERSTORE out 2 a b").senders(4).returns("700"),
    row("ZINTERSTORE of 2000", ZSETS_2000, "ZINTERSTORE out 2 a b").senders(4).returns("1000"),
    // Values of medium size
    row("SINTERCARD of 2000", SETS_2000, "SINTERCARD 2 a b").senders(4).returns("1000"),
    row("SINTERCARD of 20000", SETS_20000, "SINTERCARD 2 a b").serial().returns("10000"),
    row("SINTERCARD LIMIT 100 of 20000", SETS_20000, "SINTERCARD 2 a b LIMIT <100>")
        .senders(4).returns("100"),
    row("ZINTERSTORE of 20000", ZSETS_20000, "ZINTERSTORE out 2 a b").serial().returns("10000"),
    row("DUMP hash of 120", PROFILES, "DUMP hash:<r=100>"),
    row("GEOSEARCH 20 nearest of 20000", PLACES,
        "GEOSEARCH geo FROMLONLAT 13.<r=9>5 52.<r=9>5 BYRADIUS 15 km ASC COUNT 20")
        .senders(4).returns("=20"),
    // Blocked clients
    row("queue with 50 consumers and 1 producer", "", "RPUSH queue <v100>")
        .serial().consumers(50, "BLPOP queue 0"),
    row("queue with 50 consumers and 10 producers", "", "RPUSH queue <v100>")
        .senders(10).consumers(50, "BLPOP urgent queue 30"),
    row("stream with 20 blocked readers", "XADD stream 1-0 field first",
        "XADD stream MAXLEN ~ 1000 1-* field <v100>")
        .serial().readers(20, "XREAD COUNT 1 BLOCK 0 STREAMS stream 1-<received>"),
    row("stream with 20 blocked groups", "=20: XGROUP CREATE stream g<n> $ MKSTREAM",
        "XADD stream MAXLEN ~ 1000 * field <v100>")
        .serial().readers(20, "XREADGROUP GROUP g<c> reader COUNT 1 BLOCK 0 NOACK STREAMS stream >"),
    // Fan-out
    row("PUBLISH to 200 subscribers", "", "PUBLISH news <v100>")
        .serial().subscribers(200, "SUBSCRIBE news").returns("=200"),
    row("PUBLISH 1 KB to 20 RESP3 subscribers", "", "PUBLISH news <v1024>")
        .senders(4).greeting(RESP3).subscribers(20, "SUBSCRIBE news").returns("=20"),
    // Transactions
    row("transaction: HSET + EXPIRE + HLEN", SESSIONS, UPDATE_SESSION).unpipelined().returns("=3"),
    row("transaction: WATCH + transfer", "=20: MSET from:<n> 0 to:<n> 0",
        "WATCH from:<c> to:<c>; MGET from:<c> to:<c>; MULTI; DECR from:<c>; INCR to:<c>; EXEC")
        .unpipelined().returns("=2"),
    row("transaction: 100 SET", KEYS, "MULTI; 100: SET key:<r20000> <v=100>; EXEC")
        .unpipelined().returns("100"),
    // Client-side caching
    row("tracking: GET", KEYS, GET).greeting(TRACKING).returns("=100"),
    row("tracking: 9 GET + SET", KEYS, "=9: GET key:<r2000>; SET key:<r2000> <v=100>")
        .unpipelined().greeting(TRACKING).invalidations(),
    row("tracking: SET with 20 BCAST clients", KEYS, SET)
        .serial().greeting(RESP3).subscribers(20, "CLIENT TRACKING ON BCAST PREFIX key:"),
    // ACL users
    row("ACL user: GET", KEYS_AND_USER, GET).greeting(AUTH).returns("=100"),
    row("ACL user: MGET 20", KEYS_AND_USER, "MGET [=20: key:<r20000>]")
        .unpipelined().greeting(AUTH).returns("=20"),
    // RESP3
    row("RESP3: HGETALL of 20", SESSIONS, "HGETALL session:<r=1000>").greeting(RESP3).returns("20"),
    row("RESP3: ZRANGE 50 WITHSCORES", LEADERBOARD, "ZRANGE zset 0 49 REV WITHSCORES")
        .greeting(RESP3).returns("=50"),
    // Short-lived connections
    row("short connection: AUTH + SELECT + GET", KEYS_AND_USER,
        "AUTH app secret; SELECT 1; SELECT 0; GET key:<r20000>").reconnecting().returns("=100"),
    row("short connection: HELLO 3 + session", SESSIONS,
        "HELLO 3; CLIENT SETNAME web; EXPIRE session:<k=1000> 9000; HGETALL session:<k=1000>")
        .serial().reconnecting().returns("20"),
    // Cluster mode
    row("cluster: CLUSTER SLOTS", "", "CLUSTER SLOTS").on(Cluster).returns("=1"),
    row("cluster: CLUSTER SHARDS", "", "CLUSTER SHARDS").on(Cluster).returns("=1"),
    row("cluster: SET + GET", KEYS, "SET key:<r20000> <v=100>; GET key:<r20000>")
        .on(Cluster).returns("=100"),
    row("cluster: MGET 10 with a hash tag", TAGGED_KEYS, "MGET [=10: {user<k1000>}:<i>]")
        .on(Cluster).unpipelined().returns("=10"),
    // A full cache
    row("full cache: SET", OVERFLOW, "SET new:<r=1000000000> <v=256>").on(FullCache),
    row("full cache: GET miss + SET EX", OVERFLOW,
        "GET new:<k=1000000000>; SET new:<k=1000000000> <v=256> EX 9000")
        .on(FullCache).unpipelined().nulls(),
    // An append-only file
    row("AOF: SET at pipeline 16", KEYS, SET).on(Aof),
    row("AOF: SET at pipeline 1 of 1 KB", "", "SET key:<r=2000> <v1024>").on(Aof).unpipelined(),
    row("AOF: session transaction", SESSIONS, UPDATE_SESSION).on(Aof).unpipelined().returns("=3"),
    // A replica
    row("replica: SET at pipeline 16", KEYS, SET).on(Replicated),
    row("replica: SET at pipeline 1 of 1 KB", "", "SET key:<r=2000> <v1024>")
        .on(Replicated).unpipelined(),
    row("replica: session transaction", SESSIONS, UPDATE_SESSION)
        .on(Replicated).unpipelined().returns("=3"),
];
