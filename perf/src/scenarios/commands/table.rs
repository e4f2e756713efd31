//! The workloads of the group `command-set`. `template.rs` describes the syntax. Sizes in names are
//! those at scale 1.
//!
//! Every workload is in a steady state, so that a faster server does the same work per request: a
//! request overwrites existing data, or undoes its own change. Several workers may interleave the
//! commands of different connections, so requests that depend on their own earlier commands use
//! keys or members with the connection's number.

use super::workload::{CONNECTIONS, Workload, row};

const KEYS: &str = "20000: SET key:<n> <v16>";
/// More keys than fit in a CPU's L2 cache, so that prefetching matters.
const MANY_KEYS: &str = "200: MSET [=500: key:<n>:<i> <v=16>]";
const FEW_KEYS: &str = "MSET [1000: key:<i> <v=16>]";
const VOLATILE_KEYS: &str = "10000: SET key:<n> <v=16> EX 9000";
const COUNTERS: &str = "MSET [10000: key:<i> 1000000]";
const KEYS_1KB: &str = "=2000: SET key:<n> <v1024>";
const KEYS_16KB: &str = "=200: SET key:<n> <v16384>";
const KEYS_100KB: &str = "=40: SET key:<n> <v102400>";
const KEYS_1MB: &str = "=8: SET key:<n> <v1048576>";
const BITMAPS: &str = "MSET a <v65536> b <v65536>";
const EMPTY_BITMAP: &str = "SETBIT a <524288> 1";
/// The size is fixed, because a larger HyperLogLog would become dense.
const SPARSE_HLLS: &str = "100: PFADD hll:<n> [=200: e<i>]";
const DENSE_HLLS: &str = "PFADD a [10000: a<i>]; PFADD b [10000: b<i>]";
const SMALL_HASHES: &str = "=1000: HSET hash:<n> [10: f<i> <v=16>]";
const LARGE_HASH: &str = "HSET hash [10000: f<i> <v=16>]";
const VOLATILE_HASHES: &str = "=1000: HSETEX hash:<n> EX 9000 FIELDS <10> [10: f<i> <v=16>]";
const SMALL_LIST: &str = "RPUSH list [100: e<i>]";
const LARGE_LIST: &str = "RPUSH list [10000: element:<i>]";
const SMALL_SETS: &str = "=1000: SADD set:<n> [10: m<i>]";
const LARGE_SET: &str = "SADD set [10000: m<i>]";
const INTEGER_SETS: &str = "SADD a [500: <i>]; SADD b [500: <r1000>]";
const SETS_100: &str = "SADD a [100: m<i>]; SADD b [50: m<i> x<i>]";
const SETS_1000: &str = "SADD a [1000: m<i>]; SADD b [500: m<i> x<i>]";
const SMALL_ZSETS: &str = "=1000: ZADD zset:<n> [10: <i> m<i>]";
const LARGE_ZSET: &str = "ZADD zset [10000: <i> m<i>]";
const ZSETS_100: &str = "ZADD a [100: <i> m<i>]; ZADD b [50: <r100> m<i> <r100> x<i>]";
const ZSETS_1000: &str = "ZADD a [1000: <i> m<i>]; ZADD b [500: <r1000> m<i> <r1000> x<i>]";
const PLACES: &str = "GEOADD geo [5000: 13.<r=99999> 52.<r=99999> p<i>]";
const STREAM: &str = "2000: XADD stream 1-<n> field <v=16>";
const GROUPS: &str = "1000: XADD stream 1-<n> field <v=16>; =20: XGROUP CREATE stream g<n> $";
const PENDING: &str = "1000: XADD stream 1-<n> field <v=16>; XGROUP CREATE stream g 0; \
    XREADGROUP GROUP g reader STREAMS stream >";
const LIMITER: &str = "MSET [1000: key:<i> 0]; SCRIPT LOAD `\
    local used = redis.call('INCR', KEYS[1]) \
    redis.call('EXPIRE', KEYS[1], ARGV[1]) \
    return {used, redis.call('TTL', KEYS[1])}`";
const FUNCTION: &str = "MSET [1000: key:<i> <v=16>]; FUNCTION LOAD `#!lua name=library\n\
    redis.register_function('get', function(keys) return redis.call('GET', keys[1]) end)`";
const LOAD_LIBRARY: &str = "FUNCTION LOAD REPLACE `#!lua name=large\n\
    for n = 1, <200> do redis.register_function('f' .. n, function() return 1 end) end`";
const LIBRARIES: &str = "200: FUNCTION LOAD `#!lua name=l<n>\n\
    redis.register_function('f<n>', function() return 1 end)`";
const REPLACE_LIBRARY: &str = "FUNCTION LOAD REPLACE `#!lua name=l<k200>\n\
    redis.register_function('f<k200>', function() return 1 end)`";

#[rustfmt::skip]
pub const WORKLOADS: &[Workload] = &[
    // Strings and counters
    row("GET 16 B", KEYS, "GET key:<r20000>"),
    row("GET 16 B at pipeline 1", KEYS, "GET key:<r20000>").unpipelined(),
    row("GET missing key", FEW_KEYS, "GET missing:<r20000>").nulls(),
    row("GET 1 KB", KEYS_1KB, "GET key:<r=2000>"),
    row("GET 16 KB", KEYS_16KB, "GET key:<r=200>").unpipelined(),
    row("GET 100 KB", KEYS_100KB, "GET key:<r=40>").unpipelined(),
    row("GET 1 MB", KEYS_1MB, "GET key:<r=8>").unpipelined(),
    row("SET 16 B", KEYS, "SET key:<r20000> <v16>"),
    row("SET 1 KB", KEYS_1KB, "SET key:<r=2000> <v1024>"),
    row("SET 16 KB", KEYS_16KB, "SET key:<r=200> <v16384>").unpipelined(),
    row("SET 100 KB", KEYS_100KB, "SET key:<r=40> <v102400>").unpipelined(),
    row("SET 1 MB", KEYS_1MB, "SET key:<r=8> <v1048576>").unpipelined(),
    row("SET EX", VOLATILE_KEYS, "SET key:<r10000> <v=16> EX 9000"),
    row("SET NX + GETDEL", FEW_KEYS, "SET lock:<c> <v16> NX PX 90000; GETDEL lock:<c>"),
    row("SET + 10 APPEND", "", "SET key:<c> x; 10: APPEND key:<c> <v=64>"),
    row("SETRANGE + GETRANGE in 64 KB", BITMAPS, "SETRANGE a <r65000> <v16>; GETRANGE a 1000 1099"),
    row("LCS of 100 B", "MSET a <v100> b x<v99>", "LCS a b"),
    row("INCR", COUNTERS, "INCR key:<r10000>"),
    row("INCRBYFLOAT", COUNTERS, "INCRBYFLOAT key:<r10000> 0.25"),
    // Multi-key commands
    row("MGET 20 random keys", MANY_KEYS, "MGET [=20: key:<r200>:<r=500>]"),
    row("MSET 20 random keys", MANY_KEYS, "MSET [=20: key:<r200>:<r=500> <v=16>]"),
    row("EXISTS 20 random keys", MANY_KEYS, "EXISTS [=20: key:<r200>:<r=500>]"),
    row("MSET + DEL 20 random keys", KEYS, "MSET [=20: <k9999>:<i> <v16>]; DEL [=20: <k9999>:<i>]"),
    // Bitmaps
    row("SETBIT + GETBIT", BITMAPS, "SETBIT a <r524288> <r=2>; GETBIT b <r524288>"),
    row("BITCOUNT 64 KB", BITMAPS, "BITCOUNT a"),
    row("BITPOS 64 KB", EMPTY_BITMAP, "BITPOS a 1"),
    row("BITOP AND 64 KB", BITMAPS, "BITOP AND out a b"),
    row("BITFIELD", BITMAPS, "BITFIELD a INCRBY u8 #<r60000> 1 GET i16 #<r30000>"),
    // HyperLogLog
    row("PFADD sparse", SPARSE_HLLS, "PFADD hll:<r100> e<r=200>"),
    row("PFADD 50 to a new key + DEL", "", "PFADD hll:<c> [50: e<r100000>]; DEL hll:<c>"),
    row("PFADD dense", DENSE_HLLS, "PFADD a a<r10000>"),
    row("PFCOUNT cached", DENSE_HLLS, "PFCOUNT a"),
    row("PFCOUNT two sparse keys", SPARSE_HLLS, "PFCOUNT hll:<r100> hll:<r100>"),
    row("PFCOUNT two dense keys", DENSE_HLLS, "PFCOUNT a b"),
    row("PFMERGE dense", DENSE_HLLS, "PFMERGE out a b").unpipelined(),
    // Hashes
    row("HGET of 10", SMALL_HASHES, "HGET hash:<r=1000> f<r10>"),
    row("HSET of 10", SMALL_HASHES, "HSET hash:<r=1000> f<r10> <v=16>"),
    row("HGETALL of 10", SMALL_HASHES, "HGETALL hash:<r=1000>"),
    row("HSET 10 to a new key + DEL", "", "HSET hash:<c> [10: f<i> <v=16>]; DEL hash:<c>"),
    row("HINCRBY of 100", "HSET hash [100: f<i> 1000000]", "HINCRBY hash f<r100> 1"),
    row("HGET of 10000", LARGE_HASH, "HGET hash f<r10000>"),
    row("HSET + HDEL of 10000", LARGE_HASH, "HSET hash x<k10000> <v=16>; HDEL hash x<k10000>"),
    row("HMGET 20 of 10000", LARGE_HASH, "HMGET hash [=20: f<r10000>]"),
    row("HGETALL of 10000", LARGE_HASH, "HGETALL hash").serial(),
    row("HRANDFIELD 10 of 10000", LARGE_HASH, "HRANDFIELD hash 10 WITHVALUES"),
    row("HSCAN 100 of 10000", LARGE_HASH, "HSCAN hash 0 COUNT <100>"),
    row("HEXPIRE of 10", VOLATILE_HASHES, "HEXPIRE hash:<r=1000> 9<r=999>0 FIELDS 1 f<r10>"),
    row("HTTL of 10", VOLATILE_HASHES, "HTTL hash:<r=1000> FIELDS 1 f<r10>"),
    row("HSETEX of 10000", "HSETEX hash EX 9000 FIELDS <10000> [10000: f<i> v]",
        "HSETEX hash EX 9000 FIELDS 1 f<r10000> v"),
    // Lists
    row("LPUSH + RPOP of 100", SMALL_LIST, "LPUSH list e10; RPOP list"),
    row("RPUSH + LPOP of 10000", LARGE_LIST, "RPUSH list element:1000; LPOP list"),
    row("RPUSH + LPOP 1 KB", "RPUSH list [=100: <v1024>]", "RPUSH list <v1024>; LPOP list"),
    row("LPUSH + LTRIM of 10000", LARGE_LIST, "LPUSH list element:1000; LTRIM list 0 <9999>"),
    row("LRANGE 100 of 10000", LARGE_LIST, "LRANGE list 0 <99>"),
    row("LINDEX of 10000", LARGE_LIST, "LINDEX list <r10000>"),
    row("LSET of 10000", LARGE_LIST, "LSET list <k10000> element:<k10000>"),
    row("LINSERT + LREM of 100", SMALL_LIST, "LINSERT list BEFORE e<r100> x<c>; LREM list 1 x<c>"),
    row("LPOS of 10000", LARGE_LIST, "LPOS list element:<r10000>").unpipelined(),
    row("LMOVE of 10000", LARGE_LIST, "LMOVE list list LEFT RIGHT"),
    // Sets
    row("SISMEMBER of 10", SMALL_SETS, "SISMEMBER set:<r=1000> m<r10>"),
    row("SMEMBERS of 10", SMALL_SETS, "SMEMBERS set:<r=1000>"),
    row("SADD + SREM of 10", SMALL_SETS, "SADD set:<k=1000> x; SREM set:<k=1000> x"),
    row("SADD + SREM of 10000", LARGE_SET, "SADD set x<k10000>; SREM set x<k10000>"),
    row("SADD + SREM of 500 integers", INTEGER_SETS, "SADD a -1<c>; SREM a -1<c>"),
    row("SMISMEMBER 20 of 10000", LARGE_SET, "SMISMEMBER set [=20: m<r20000>]"),
    row("SRANDMEMBER 10 of 10000", LARGE_SET, "SRANDMEMBER set 10"),
    row("SADD + SPOP of 1000", SETS_1000, "SADD a <r=1000000000>x; SPOP a"),
    row("SINTER of 100", SETS_100, "SINTER a b"),
    row("SINTER of 500 integers", INTEGER_SETS, "SINTER a b"),
    row("SINTERCARD of 1000", SETS_1000, "SINTERCARD 2 a b"),
    row("SUNION of 100", SETS_100, "SUNION a b"),
    row("SUNIONSTORE of 1000", SETS_1000, "SUNIONSTORE out a b").unpipelined(),
    row("SDIFF of 1000", SETS_1000, "SDIFF a b").unpipelined(),
    // Sorted sets
    row("ZADD of 10", SMALL_ZSETS, "ZADD zset:<r=1000> <r1000> m<r10>"),
    row("ZADD + ZREM of 10000", LARGE_ZSET, "ZADD zset <r10000> x<c>; ZREM zset x<c>"),
    row("ZINCRBY of 10000", LARGE_ZSET, "ZINCRBY zset 1.5 m<r10000>"),
    row("ZSCORE of 10000", LARGE_ZSET, "ZSCORE zset m<r10000>"),
    row("ZRANK of 10000", LARGE_ZSET, "ZRANK zset m<r10000>"),
    row("ZCOUNT of 10000", LARGE_ZSET, "ZCOUNT zset <r5000> <9000>"),
    row("ZRANGE of 100 WITHSCORES", ZSETS_100, "ZRANGE a 0 -1 WITHSCORES"),
    row("ZRANGE 100 of 10000 WITHSCORES", "ZADD zset [10000: <i>.<r=999> m<i>]",
        "ZRANGE zset 0 <99> WITHSCORES"),
    row("ZRANGE BYSCORE 10 of 10000", LARGE_ZSET, "ZRANGE zset <r9000> +inf BYSCORE LIMIT 0 10"),
    row("ZRANGE BYLEX 10 of 10000", "ZADD zset [10000: 0 m<i>]",
        "ZRANGE zset (m<r=8000> + BYLEX LIMIT 0 10"),
    row("ZADD + ZPOPMIN of 10000", LARGE_ZSET, "ZADD zset -1 x<c>:<r=999999>; ZPOPMIN zset"),
    row("ZADD 10 + ZREMRANGEBYSCORE", LARGE_ZSET,
        "ZADD zset [10: -1<c> x<c>:<i>]; ZREMRANGEBYSCORE zset -1<c> -1<c>"),
    row("ZRANGESTORE 100 of 10000", LARGE_ZSET, "ZRANGESTORE out zset 0 <99>").unpipelined(),
    row("ZUNIONSTORE of 100", ZSETS_100, "ZUNIONSTORE out 2 a b"),
    row("ZUNION of 1000", ZSETS_1000, "ZUNION 2 a b WEIGHTS 1 2").unpipelined(),
    row("ZINTERSTORE of 1000", ZSETS_1000, "ZINTERSTORE out 2 a b").unpipelined(),
    row("ZDIFF of 20000 with 2000 small sets", "ZADD a [20000: <i> m<i>]; =2000: ZADD z<n> 1 m<n>",
        "ZDIFF 2001 a [=2000: z<i>]").serial(),
    // Geospatial indexes
    row("GEOADD of 5000", PLACES, "GEOADD geo 13.<r=99999> 52.<r=99999> p<r5000>"),
    row("GEODIST + GEOPOS", PLACES, "GEODIST geo p<r5000> p<r5000> km; GEOPOS geo p<r5000>"),
    row("GEOSEARCH 5 km", PLACES, "GEOSEARCH geo FROMMEMBER p<r5000> BYRADIUS 5 km ASC WITHDIST")
        .unpipelined(),
    // Streams and consumer groups
    row("XADD MAXLEN ~", STREAM, "XADD stream MAXLEN ~ <2000> * field <v=16>"),
    row("XRANGE 100", STREAM, "XRANGE stream 1-<r1900> + COUNT <100>").unpipelined(),
    row("XREAD 10", STREAM, "XREAD COUNT 10 STREAMS stream 1-<r1900>"),
    row("XINFO STREAM", STREAM, "XINFO STREAM stream"),
    row("XGROUP SETID + XREADGROUP 10 + XACK", GROUPS, "XGROUP SETID stream g<c> 0; \
        XREADGROUP GROUP g<c> reader COUNT <10> STREAMS stream >; XACK stream g<c> [10: 1-<i>]"),
    row("XPENDING 10 of 1000", PENDING, "XPENDING stream g 1-<r900> + 10"),
    row("XCLAIM of 1000", PENDING, "XCLAIM stream g reader<c> 0 1-<r1000>"),
    row("XAUTOCLAIM 10 of 1000", PENDING, "XAUTOCLAIM stream g reader<c> 0 1-<r900> COUNT 10"),
    // Keys and expiry
    row("EXPIRE + TTL", VOLATILE_KEYS, "EXPIRE key:<r10000> 9000; TTL key:<r10000>"),
    row("PEXPIRE + PERSIST", COUNTERS, "PEXPIRE key:<k10000> 900000; PERSIST key:<k10000>"),
    row("TYPE + OBJECT ENCODING", COUNTERS, "TYPE key:<r10000>; OBJECT ENCODING key:<r10000>"),
    row("RENAME and back", FEW_KEYS, "RENAME key:<c> other:<c>; RENAME other:<c> key:<c>"),
    row("RANDOMKEY", COUNTERS, "RANDOMKEY"),
    row("SCAN 100", COUNTERS, "SCAN 0 COUNT <100>"),
    row("KEYS of 10000", COUNTERS, "KEYS key:*99").unpipelined(),
    row("SORT of 100", "RPUSH list [100: <r100000>]", "SORT list"),
    row("SORT BY GET of 100", "RPUSH list [100: <i>]; MSET [100: w<i> <r100000>]",
        "SORT list BY w* GET w*").unpipelined(),
    row("COPY hash of 10", SMALL_HASHES, "COPY hash:<r=1000> copy:<c> REPLACE"),
    row("COPY + UNLINK set of 1000", SETS_1000, "COPY a copy:<c>; UNLINK copy:<c>").unpipelined(),
    row("DUMP hash of 10", SMALL_HASHES, "DUMP hash:<r=1000>"),
    row("RESTORE sorted set of 1000", "ZADD a [1000: <i> m<i>]; DUMP a",
        "RESTORE a 0 <reply> REPLACE").unpipelined(),
    // Transactions
    row("MULTI with 10 INCR", COUNTERS, "MULTI; 10: INCR key:<r10000>; EXEC"),
    row("WATCH + GET + MULTI SET", FEW_KEYS,
        "WATCH key:<c>; GET key:<c>; MULTI; SET key:<c> <v=16>; EXEC"),
    // Scripts and functions
    row("EVAL with one GET", FEW_KEYS, "EVAL `return redis.call('GET', KEYS[1])` 1 key:<r1000>"),
    row("EVALSHA rate limiter", LIMITER, "EVALSHA <reply> 1 key:<r1000> 9000"),
    row("EVALSHA 100 calls", "SCRIPT LOAD `for n = 1, <100> do redis.call('HSET', KEYS[1], n, n) \
        end return 1`", "EVALSHA <reply> 1 hash").unpipelined(),
    row("EVALSHA cjson", "SCRIPT LOAD `return cjson.encode(cjson.decode(cjson.encode(ARGV)))`",
        "EVALSHA <reply> 0 [10: <v=16>]"),
    row("EVAL with script cache eviction", "1000: SCRIPT LOAD `return -<n>`; \
        =500: EVAL `return <n>` 0", "EVAL `return <r=1000000000>` 0"),
    row("FCALL with one GET", FUNCTION, "FCALL get 1 key:<r1000>"),
    row("FUNCTION LOAD of 200 functions", "", LOAD_LIBRARY).serial(),
    row("FUNCTION LOAD among 200 libraries", LIBRARIES, REPLACE_LIBRARY),
    // Server and connections
    row("PING", "", "PING"),
    row("DBSIZE", FEW_KEYS, "DBSIZE"),
    row("INFO", FEW_KEYS, "INFO"),
    row("CONFIG GET", "", "CONFIG GET maxmemory"),
    row("COMMAND INFO", "", "COMMAND INFO get"),
    row("CLIENT SETNAME + GETNAME", "", "CLIENT SETNAME client<c>; CLIENT GETNAME"),
    row("CLIENT LIST", "", "CLIENT LIST"),
    row("MEMORY USAGE", SMALL_HASHES, "MEMORY USAGE hash:<r=1000>"),
    row("connect + PING", "", "PING").reconnecting(),
    row("connect + HELLO + GET", FEW_KEYS, "HELLO 2; CLIENT SETINFO lib-name perf; GET key:<c>")
        .reconnecting(),
    // Pub/sub
    row("PUBLISH to 0 subscribers", "", "PUBLISH news <v16>"),
    row("PUBLISH to 1 subscriber", "", "PUBLISH news <v16>").subscribers(1, "SUBSCRIBE news"),
    row("PUBLISH to 100 subscribers", "", "PUBLISH news <v16>").subscribers(100, "SUBSCRIBE news"),
    row("PUBLISH to 1000 subscribers", "", "PUBLISH news <v16>")
        .subscribers(1000, "SUBSCRIBE news").unpipelined(),
    row("PUBLISH to 10 pattern subscribers", "", "PUBLISH news:<r=1000> <v16>")
        .subscribers(10, "PSUBSCRIBE news:*"),
    row("SPUBLISH 16 KB to 10 subscribers", "", "SPUBLISH news <v16384>")
        .subscribers(10, "SSUBSCRIBE news").unpipelined(),
    // Blocking queues. With one consumer per producer, nearly every request finds a blocked client.
    row("RPUSH to blocked BLPOP", "", "RPUSH queue <v16>")
        .unpipelined().consumers(CONNECTIONS, "BLPOP queue 0"),
    row("LMOVE to blocked BLMOVE", "RPUSH done [=20: <v16>]", "LMOVE done queue LEFT RIGHT")
        .unpipelined().consumers(CONNECTIONS, "BLMOVE queue done LEFT RIGHT 0"),
    row("ZADD to blocked BZPOPMIN", "", "ZADD queue 1 job<c>")
        .unpipelined().consumers(CONNECTIONS, "BZPOPMIN queue 0"),
    row("XADD to blocked XREADGROUP", "XGROUP CREATE queue g $ MKSTREAM",
        "XADD queue MAXLEN ~ 100 * field <v16>").unpipelined()
        .consumers(CONNECTIONS, "XREADGROUP GROUP g reader COUNT 1 BLOCK 0 NOACK STREAMS queue >"),
];
