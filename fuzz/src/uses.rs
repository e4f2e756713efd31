//! Checks that a value loaded from untrusted bytes works with commands, DUMP and snapshots.

use ringfort_core::command::cost;
use ringfort_resp::Value;

use crate::keyspace::{FuzzKeyspace, check_round_trip, parse_reply};

/// Read and write commands for every data type. Those for other types fail.
const COMMANDS: &str = "\
MEMORY USAGE k
PFCOUNT k
PFADD k a
LRANGE k 0 -1
LINSERT k AFTER a b
RPOP k 2
SADD k 1 a
SPOP k 2
HGETALL k
HSET k a 1
HPEXPIRE k 10 FIELDS 1 a
HDEL k a b
ZRANGE k -inf inf BYSCORE
ZADD k 1 a
ZPOPMAX k 2
XINFO STREAM k FULL
XREVRANGE k + -
XADD k * a 1
XREADGROUP GROUP g c STREAMS k >
XAUTOCLAIM k g d 0 0
XDEL k 1-1
XTRIM k MAXLEN 1
XINFO GROUPS k
JSON.GET k INDENT _ $..*
JSON.RESP k
JSON.NUMINCRBY k $..* 1
JSON.ARRINSERT k $..* 0 1
JSON.DEL k $.*[0]
BF.INFO k
BF.MEXISTS k a b
BF.SCANDUMP k 0
BF.SCANDUMP k 1
BF.MADD k a b c
CF.INFO k
CF.COUNT k a
CF.SCANDUMP k 0
CF.SCANDUMP k 1
CF.INSERT k ITEMS a a b c
CF.DEL k a
CF.COMPACT k
CMS.INFO k
CMS.INCRBY k a 1
CMS.QUERY k a b
CMS.MERGE k 1 k WEIGHTS 2
TOPK.LIST k WITHCOUNT
TOPK.INCRBY k a 3 b 1
TOPK.COUNT k a
TDIGEST.INFO k
TDIGEST.QUANTILE k 0 0.5 1
TDIGEST.CDF k 1
TDIGEST.RANK k 1
TDIGEST.BYRANK k 0 9
TDIGEST.TRIMMED_MEAN k 0.1 0.9
TDIGEST.ADD k 1 2.5
TDIGEST.MERGE k 1 k
TS.INFO k DEBUG
TS.RANGE k - + COUNT 99 AGGREGATION twa,std.s,last 7 EMPTY
TS.REVRANGE k - + LATEST AGGREGATION avg 1000
TS.MADD k 5 1 k 9223372036854775807 2 k 0 nan
TS.INCRBY k 1
TS.DEL k 3 +
FT.SUGGET k h FUZZY WITHSCORES WITHPAYLOADS
FT.SUGADD k hello 1 INCR
FT.SUGDEL k hello";

/// A loaded value can make a command arbitrarily slow. A node would run a command above this
/// estimate as a job. Here the command fails.
const COMMAND_NS_MAX: usize = 5_000_000;

/// A filter may grow to gigabytes of zeros, which take no memory, but a long time to save.
const SAVED_BYTES_MAX: i64 = 1 << 20;

/// Saves and loads the value of the key `k`, before and after running commands on it.
pub fn check(keyspace: &mut FuzzKeyspace) {
    check_saving(keyspace);
    cost::set_limit_ns(COMMAND_NS_MAX);
    for line in COMMANDS.lines() {
        keyspace.run_line(line.as_bytes());
    }
    cost::set_limit_ns(usize::MAX);
    check_saving(keyspace);
}

fn check_saving(keyspace: &mut FuzzKeyspace) {
    if filter_bytes(keyspace).is_none_or(|bytes| bytes <= SAVED_BYTES_MAX) {
        keyspace.for_each_entry(check_round_trip);
        keyspace.check_snapshot();
    }
}

fn filter_bytes(keyspace: &mut FuzzKeyspace) -> Option<i64> {
    let info = keyspace.run(&["BF.INFO", "k"]).or_else(|| keyspace.run(&["CF.INFO", "k"]))?;
    let info = parse_reply(&info);
    let size = info.members().chunks(2).find(|field| field[0].bytes() == Some(b"Size"));
    let Some([_, Value::Integer(bytes)]) = size else { panic!("no size in {info:?}") };
    Some(*bytes)
}
