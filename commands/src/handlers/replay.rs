//! Property tests that replaying the propagated commands reproduces the database.
//!
//! Random commands run on a primary. The commands that it propagates run on a replica whose clock
//! reads a later time, and both must end up with the same data. The tests also check that
//! client-side caching invalidates every key that a command changes.
//!
//! Each command group provides a list of command templates with these placeholders:
//!
//! - `$k` key, `$v` value, `$h` hash field, `$db` database, `$p` DUMP payload
//! - `$n` integer, `$f` floating-point number, `$o` small offset, `$i` index from either end
//! - `$b` bit, `$t` bit field type
//! - `$s` and `$ms` time to live, `$at` and `$atms` Unix time
//! - `$sid` stream entry ID, `$g` group or consumer name

use std::collections::BTreeSet;
use std::ops::Bound::Unbounded;

use proptest::prelude::*;
use ringfort_collections::stream::StreamId;
use ringfort_core::tracking::testing::Cache;
use ringfort_store::Value;
use ringfort_store::rdb::dump;

use crate::testing::{NOW, TestKeyspace};

pub const STRINGS: &[&str] = &[
    "GET $k",
    "SET $k $v",
    "SET $k $n",
    "SET $k $v NX",
    "SET $k $v XX GET",
    "SET $k $v KEEPTTL",
    "SET $k $v EX $s",
    "SET $k $v PX $ms GET",
    "SET $k $v NX EXAT $at",
    "SET $k $v PXAT $atms",
    "SETNX $k $v",
    "SETEX $k $s $v",
    "PSETEX $k $ms $v",
    "GETSET $k $v",
    "GETDEL $k",
    "GETEX $k",
    "GETEX $k EX $s",
    "GETEX $k PX $ms",
    "GETEX $k EXAT $at",
    "GETEX $k PXAT $atms",
    "GETEX $k PERSIST",
    "MSET $k $v $k $v",
    "MSETNX $k $v $k $v",
    "MGET $k $k $k",
    "STRLEN $k",
    "APPEND $k $v",
    "SETRANGE $k $o $v",
    "GETRANGE $k $i $i",
    "INCR $k",
    "DECR $k",
    "INCRBY $k $n",
    "DECRBY $k $n",
    "INCRBYFLOAT $k $f",
    "LCS $k $k",
    "DELEX $k",
    "DELEX $k IFNE $v",
    "INCREX $k BYINT $n UBOUND $o SATURATE PX $ms ENX",
    "INCREX $k LBOUND $i PXAT $atms",
    "INCREX $k BYFLOAT $f PERSIST",
];

pub const BITS: &[&str] = &[
    "SETBIT $k $o $b",
    "GETBIT $k $o",
    "BITCOUNT $k",
    "BITPOS $k $b",
    "BITOP AND $k $k $k",
    "BITOP OR $k $k",
    "BITOP XOR $k $k $k $k",
    "BITOP NOT $k $k",
    "BITFIELD $k SET $t $o $n",
    "BITFIELD $k GET $t $o OVERFLOW SAT INCRBY $t $o $n",
    "BITFIELD $k OVERFLOW FAIL INCRBY $t #$o $n SET $t $o $n",
    "BITFIELD_RO $k GET $t $o",
];

pub const KEYS: &[&str] = &[
    "DEL $k $k",
    "UNLINK $k",
    "EXISTS $k",
    "TOUCH $k",
    "EXPIRE $k $s",
    "EXPIRE $k $s NX",
    "PEXPIRE $k $ms GT",
    "PEXPIRE $k $ms LT",
    "EXPIREAT $k $at XX",
    "PEXPIREAT $k $atms",
    "TTL $k",
    "PERSIST $k",
    "RENAME $k $k",
    "RENAMENX $k $k",
    "COPY $k $k",
    "COPY $k $k REPLACE",
    "DUMP $k",
    "RESTORE $k 0 $p",
    "RESTORE $k 0 $p REPLACE IDLETIME $s",
    "RESTORE $k $ms $p REPLACE",
    "RESTORE $k $atms $p ABSTTL REPLACE",
    "RESTORE $k $atms $p ABSTTL",
];

/// Templates for randomized tests: the commands that copy or move a key to another database.
pub const DATABASES: &[&str] = &["COPY $k $k DB $db REPLACE", "MOVE $k $db", "MOVE $k $db REPLACE"];

pub const HASHES: &[&str] = &[
    "HSET $k $h $v",
    "HSET $k $h $n $h $v $h $n",
    "HMSET $k $h $v",
    "HSETNX $k $h $v",
    "HGET $k $h",
    "HGETALL $k",
    "HLEN $k",
    "HDEL $k $h",
    "HDEL $k $h $h $h",
    "HINCRBY $k $h $o",
    "HINCRBYFLOAT $k $h $f",
    "HRANDFIELD $k 3",
    "HSCAN $k 0",
    "HEXPIRE $k $s FIELDS 1 $h",
    "HPEXPIRE $k $ms FIELDS 2 $h $h",
    "HPEXPIRE $k $ms NX FIELDS 2 $h $h",
    "HPEXPIRE $k $ms GT FIELDS 2 $h $h",
    "HPEXPIRE $k $ms LT FIELDS 2 $h $h",
    "HEXPIREAT $k $at FIELDS 1 $h",
    "HPEXPIREAT $k $atms FIELDS 1 $h",
    "HPERSIST $k FIELDS 2 $h $h",
    "HTTL $k FIELDS 1 $h",
    "HGETEX $k FIELDS 1 $h",
    "HGETEX $k PX $ms FIELDS 2 $h $h",
    "HGETEX $k EXAT $at FIELDS 1 $h",
    "HGETEX $k PERSIST FIELDS 1 $h",
    "HSETEX $k FIELDS 1 $h $v",
    "HSETEX $k NX PX $ms FIELDS 1 $h $v",
    "HSETEX $k FNX PX $ms FIELDS 2 $h $v $h $v",
    "HSETEX $k FXX PXAT $atms FIELDS 2 $h $v $h $v",
    "HSETEX $k KEEPTTL FIELDS 2 $h $v $h $v",
    "HGETDEL $k FIELDS 2 $h $h",
    "DEL $k",
    "COPY $k $k REPLACE",
    "RENAME $k $k",
];

pub const LISTS: &[&str] = &[
    "RPUSH $k $v",
    "LPUSH $k $n $v $n",
    "RPUSH $k $o $o $v $o $o $o",
    "LPUSHX $k $v",
    "RPUSHX $k $o $o",
    "LPOP $k",
    "RPOP $k",
    "LPOP $k $o",
    "RPOP $k $b",
    "LLEN $k",
    "LINDEX $k $i",
    "LRANGE $k $i $i",
    "LSET $k $i $v",
    "LINSERT $k BEFORE $o $v",
    "LINSERT $k AFTER $b $b",
    "LTRIM $k $i $i",
    "LREM $k $i $b",
    "LPOS $k $b RANK $i COUNT $o",
    "LMOVE $k $k LEFT RIGHT",
    "LMOVE $k $k RIGHT RIGHT",
    "RPOPLPUSH $k $k",
    "LMPOP 2 $k $k RIGHT COUNT $o",
    "BLPOP $k $k 0",
    "BRPOP $k 0",
    "BLMPOP 0 2 $k $k LEFT COUNT $o",
    "BLMOVE $k $k LEFT LEFT 0",
    "BRPOPLPUSH $k $k 0",
    "LMOVEM $k $k LEFT LEFT COUNT $o BULK",
    "LMOVEM $k $k RIGHT LEFT COUNT $i OBO",
    "BLMOVEM $k $k RIGHT RIGHT 0 EXACTLY $i BULK",
];

pub const SORTED_SETS: &[&str] = &[
    "ZADD $k $n $v",
    "ZADD $k $o x$o $o x$o $f x$o",
    "ZADD $k NX CH $o x$o",
    "ZADD $k XX $n x$o $o x$o",
    "ZADD $k GT $o x$o",
    "ZADD $k LT CH $o x$o $o x$o",
    "ZADD $k INCR $f x$o",
    "ZINCRBY $k $f x$o",
    "ZREM $k x$o x$o $v",
    "ZREMRANGEBYRANK $k $i $i",
    "ZREMRANGEBYSCORE $k $o $o",
    "ZREMRANGEBYLEX $k [x$o +",
    "ZRANGE $k $i $i WITHSCORES",
    "ZRANGESTORE $k $k $i $i",
    "ZRANGESTORE $k $k $o $o BYSCORE LIMIT $b $o",
    "ZUNIONSTORE $k 2 $k $k WEIGHTS $o $o",
    "ZINTERSTORE $k 2 $k $k AGGREGATE MAX",
    "ZDIFFSTORE $k 2 $k $k",
    "ZPOPMIN $k",
    "ZPOPMAX $k $o",
    "ZMPOP 2 $k $k MIN COUNT $o",
    "BZPOPMIN $k $k 1",
    "BZPOPMAX $k 0",
    "BZMPOP 1 2 $k $k MAX COUNT $o",
    "ZRANDMEMBER $k $i",
    "ZSCAN $k 0",
];

pub const PLACES: &[&str] = &[
    "GEOADD $k $o $o x$o",
    "GEOADD $k NX CH $i $i x$o $o $i x$o",
    "GEOADD $k XX $i $o x$o",
    "GEOSEARCH $k FROMLONLAT $o $o BYRADIUS $o km",
    "GEOSEARCHSTORE $k $k FROMLONLAT $i $o BYBOX 3000 4000 km",
    "GEOSEARCHSTORE $k $k FROMMEMBER x$o BYRADIUS $o mi STOREDIST",
    "GEORADIUS $k $o $i 2000 km STORE $k",
    "GEORADIUSBYMEMBER $k x$o 1000 km STOREDIST $k",
];

/// Templates of stream commands for the randomized replication tests. They omit reads of pending
/// entries, which count as deliveries but, as in Redis, are not propagated.
pub const STREAMS: &[&str] = &[
    "XADD $k * $v $v",
    "XADD $k * $v $v $v $v",
    "XADD $k $sid $v $v",
    "XADD $k MAXLEN ~ $o * $v $v",
    "XADD $k NOMKSTREAM MAXLEN $o * $v $v",
    "XADD $k MINID ~ $sid LIMIT $o * $v $v",
    "XTRIM $k MAXLEN ~ $o",
    "XTRIM $k MINID $sid",
    "XDEL $k $sid $sid",
    "XSETID $k $sid",
    "XGROUP CREATE $k $g $sid MKSTREAM",
    "XGROUP CREATE $k $g $ ENTRIESREAD $o",
    "XGROUP SETID $k $g $sid",
    "XGROUP DESTROY $k $g",
    "XGROUP CREATECONSUMER $k $g $g",
    "XGROUP DELCONSUMER $k $g $g",
    "XREADGROUP GROUP $g $g COUNT $o STREAMS $k >",
    "XREADGROUP GROUP $g $g NOACK STREAMS $k $k > >",
    "XACK $k $g $sid $sid",
    "XCLAIM $k $g $g 0 $sid $sid FORCE",
    "XCLAIM $k $g $g $ms $sid LASTID $sid",
    "XAUTOCLAIM $k $g $g $ms 0 COUNT $o",
    "XRANGE $k - +",
    "XADD $k DELREF MAXLEN $i * $v $v",
    "XADD $k ACKED IDMP $g $i MAXLEN ~ $i * $v $v",
    "XTRIM $k MAXLEN $b ACKED",
    "XTRIM $k MINID ~ $sid DELREF",
    "XDELEX $k DELREF IDS 2 $sid $sid",
    "XACKDEL $k $g ACKED IDS 2 $sid $sid",
    "XNACK $k $g SILENT IDS 3 $sid $sid $sid FORCE",
    "XREADGROUP GROUP $g $g COUNT $i CLAIM $ms STREAMS $k >",
    "XCFGSET $k IDMP-DURATION $s IDMP-MAXSIZE $i",
];

pub const SETS: &[&str] = &[
    "SADD $k $v",
    "SADD $k $n $o $o",
    "SADD $k $o x$o x$o $v",
    "SREM $k $o x$o",
    "SMOVE $k $k $o",
    "SPOP $k",
    "SPOP $k $o",
    "SPOP $k 1000",
    "SRANDMEMBER $k $i",
    "SINTERSTORE $k $k $k",
    "SUNIONSTORE $k $k $k",
    "SDIFFSTORE $k $k $k",
    "SUNION $k $k",
    "SSCAN $k 0",
    "PFADD $k $v $o",
    "PFADD $k",
    "PFCOUNT $k",
    "PFCOUNT $k $k",
    "PFMERGE $k $k $k",
];

const JSON: &[&str] = &[
    r#"JSON.SET $k . {"n":1,"list":[1,[2],{"n":2.5}],"on":true,"text":"a"}"#,
    r#"JSON.SET $k . {"list":[]} NX"#,
    "JSON.SET $k ..n $n",
    "JSON.SET $k .other $f",
    "JSON.MSET $k . [] $k .n $o",
    r#"JSON.MERGE $k . {"n":null,"inner":{"n":3}}"#,
    "JSON.DEL $k ..n",
    "JSON.DEL $k .*",
    "JSON.CLEAR $k .*",
    "JSON.NUMINCRBY $k ..* $n",
    "JSON.NUMMULTBY $k ..n $f",
    "JSON.TOGGLE $k .on",
    r#"JSON.STRAPPEND $k .text "\"b\"""#,
    "JSON.ARRAPPEND $k ..* $n",
    "JSON.ARRINSERT $k ..* $i $o",
    "JSON.ARRPOP $k ..* $i",
    "JSON.ARRTRIM $k .list $i $i",
    "JSON.GET $k",
];

const FILTERS: &[&str] = &[
    "BF.RESERVE $k 0.1 2",
    "BF.MADD $k $o $v",
    "BF.INSERT $k CAPACITY 1 NONSCALING ITEMS $o $o",
    "CF.INSERT $k CAPACITY 4 ITEMS $b $o",
    "CF.DEL $k $b",
    "CF.COMPACT $k",
    "CMS.INITBYDIM $k 4 2",
    "CMS.INCRBY $k $v $o",
    "CMS.MERGE $k 1 $k",
    "TOPK.RESERVE $k 2 2 2 0.9",
    "TOPK.INCRBY $k $h $o $h $o",
    "TDIGEST.CREATE $k COMPRESSION 2",
    "TDIGEST.ADD $k $f $o",
    "TDIGEST.MERGE $k 1 $k",
    "TDIGEST.QUANTILE $k 0.5",
];

const SERIES: &[&str] = &[
    "TS.CREATE $k",
    "TS.CREATE $k RETENTION $o DUPLICATE_POLICY last IGNORE 3 3 LABELS $g $h",
    "TS.ALTER $k DUPLICATE_POLICY sum LABELS $g $h",
    "TS.ADD $k $o $f",
    "TS.ADD $k $o $i ON_DUPLICATE max LABELS $g $h",
    "TS.ADD $k * nan",
    "TS.MADD $k $o $i $k $o $f $k $i $n",
    "TS.INCRBY $k $i",
    "TS.DECRBY $k $f TIMESTAMP $o",
    "TS.DEL $k $o $o",
    "TS.CREATERULE $k $k AGGREGATION twa $o $o",
    "TS.CREATERULE $k $k AGGREGATION std.p 10",
    "TS.DELETERULE $k $k",
    "TS.GET $k LATEST",
];

/// Commands that follow a rule's link, few enough that its other end has often just expired.
const EXPIRING_RULES: &[&str] = &[
    "TS.ADD $k $o $i ON_DUPLICATE last",
    "TS.MADD $k $o $i $k $o $i",
    "TS.INCRBY $k $i TIMESTAMP $o",
    "TS.DEL $k 0 $o",
    "TS.CREATERULE $k $k AGGREGATION sum 10",
    "TS.CREATERULE $k $k AGGREGATION twa 10",
    "TS.DELETERULE $k $k",
    "PEXPIRE $k $ms",
    "RENAME $k $k",
    "COPY $k $k REPLACE",
];

/// Returns a command line for a randomized test: `template` with its placeholders, such as `$k` for
/// a key, replaced by values derived from the random numbers `draws`.
pub fn filled(template: &str, draws: &[u16]) -> String {
    let mut draws = draws.iter().map(|draw| i64::from(*draw)).cycle();
    let words = template.split(' ').map(|word| {
        let Some((before, blank)) = word.split_once('$') else { return word.to_owned() };
        let draw = draws.next().expect("draws");
        let pick = |from: &[&str]| from[draw as usize % from.len()].to_owned();
        let value = match blank {
            "k" => pick(&["a", "b", "c", "{a}d", "\"\""]),
            "v" => match draw % 4 {
                0 => (draw - 30_000).to_string(),
                1 => "x".repeat(draw as usize % 1500),
                _ => pick(&["\"\"", "1.50", r#""\x00\xff""#, "abc", "9223372036854775807", "007"]),
            },
            "n" => match draw % 4 {
                0 => pick(&["9223372036854775807", "-9223372036854775808", "x"]),
                _ => (draw - 30_000).to_string(),
            },
            "h" => pick(&["1", "2", "three", "four", "\"\""]),
            "f" => format!("{}e{}", draw - 30_000, draw % 9 - 6),
            "o" => (draw % 100).to_string(),
            "i" => (draw % 30 - 15).to_string(),
            "b" => (draw % 2).to_string(),
            "t" => format!("{}{}", if draw % 2 == 0 { 'i' } else { 'u' }, draw / 2 % 63 + 1),
            "s" => (draw % 5).to_string(),
            // Zero is a special case, so generate it often.
            "ms" => (if draw % 8 == 0 { 0 } else { draw % 4000 }).to_string(),
            "at" => (NOW / 1000 + draw % 40 - 5).to_string(),
            "atms" => (NOW + draw % 40_000 - 5000).to_string(),
            "db" => (draw % 3).to_string(),
            "sid" => format!("{}-{}", draw % 40, draw % 3),
            "g" => pick(&["one", "two"]),
            "" => "$".to_owned(),
            "p" => payload(draw),
            other => panic!("unknown placeholder {other}"),
        };
        format!("{before}{value}")
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Returns a DUMP payload of a small string, as a quoted and escaped argument for a test's command
/// line. The random number `draw` picks the value and the RDB version: that of Redis 7.0, Redis 8
/// or Valkey 9.
fn payload(draw: i64) -> String {
    let body: &[u8] = [&b"\x00\xc0\x07"[..], b"\x00\x02ab", b"\x00\x00"][draw as usize % 3];
    let payload = dump::sealed(body.to_vec(), [10, 12, 80][draw as usize / 3 % 3]);
    let escaped = payload.iter().map(|byte| format!("\\x{byte:02x}"));
    format!("\"{}\"", escaped.collect::<String>())
}

/// One command of a randomized test: the index of its command template, random numbers for the
/// template's placeholders, the database, and the simulated milliseconds that pass before it.
pub type Step = (prop::sample::Index, [u16; 6], usize, i64);

pub fn step() -> impl Strategy<Value = Step> {
    (any::<prop::sample::Index>(), prop::array::uniform6(any::<u16>()), 0usize..2, 0i64..1500)
}

fn check(templates: &[&[&str]], steps: &[Step]) {
    // A primary also replays propagated commands, when it loads its AOF.
    for is_replica in [true, false] {
        check_on(is_replica, templates, steps);
    }
}

fn check_on(is_replica: bool, templates: &[&[&str]], steps: &[Step]) {
    let templates = templates.concat();
    let mut primary = TestKeyspace::default();
    let mut replica = TestKeyspace::default();
    let cache = Cache::new(&primary.keyspace.tracking);
    replica.caller.is_primary = true;
    replica.keyspace.settings.is_replica = is_replica;
    for (template, draws, database, elapsed_ms) in steps {
        let line = filled(templates[template.index(templates.len())], draws);
        primary.database = *database;
        primary.now += elapsed_ms;
        let changes = |keyspace: &TestKeyspace| {
            keyspace.keyspace.stats.dirty + keyspace.keyspace.stats.expired_keys
        };
        let expired_fields = |keyspace: &TestKeyspace| keyspace.keyspace.stats.expired_fields;
        let before = (changes(&primary), expired_fields(&primary));
        match is_replica {
            true => run_cached(&mut primary, &cache, &line),
            false => drop(primary.run(&line)),
        }
        let propagated = primary.take_propagated();
        let has_changed = changes(&primary) != before.0;
        // HSETEX with a past expiry counts its fields as expired, even if none of them existed.
        let has_fields_expired = expired_fields(&primary) != before.1;
        match propagated.is_empty() {
            true => assert!(!has_changed, "{line}: data changed but nothing was propagated"),
            false => assert!(has_changed || has_fields_expired, "{line}: {propagated:?}"),
        }
        replica.now = primary.now + 10_000;
        for (database, words) in propagated {
            replica.database = database;
            let reply = replica.run_words(&words);
            let refused = reply.starts_with("-ERR")
                || reply.starts_with("-WRONGTYPE")
                || reply.starts_with("-Existing");
            assert!(!refused, "{line}: the replica answered {reply} to {words:?}");
        }
        assert_eq!(primary.contents(), replica.contents(), "{line}");
        assert_eq!(groups(&primary), groups(&replica), "{line}");
    }
}

/// Runs the command `line` while the test client `cache` tracks all keys (client-side caching), and
/// asserts that it gets an invalidation for every key that changed.
fn run_cached(test: &mut TestKeyspace, cache: &Cache, line: &str) {
    let state = |test: &TestKeyspace| -> BTreeSet<_> {
        let values = test
            .contents()
            .into_iter()
            .map(|it| (it.key.escape_ascii().to_string(), Some(it), None));
        let groups = groups(test)
            .into_iter()
            .map(|it| (it.split(' ').nth(1).unwrap().to_owned(), None, Some(it)));
        values.chain(groups).collect()
    };
    test.keyspace.tracking.add_prefix(cache.id, b"");
    let before = state(test);
    test.run(line);
    let told = cache.told();
    for (key, ..) in before.symmetric_difference(&state(test)) {
        assert!(told.contains(key), "{line}: {key} is not invalidated");
    }
}

/// Returns sorted lines of text with the state of all streams that data digests ignore: consumer
/// groups, producers and the greatest deleted ID. Omits the times at which consumers were last
/// seen.
pub fn groups(test: &TestKeyspace) -> Vec<String> {
    let mut list = Vec::new();
    for (number, database) in test.keyspace.databases.iter().enumerate() {
        database.for_each(|entry| {
            let Value::Stream(stream) = entry.value() else { return };
            let key = entry.key().escape_ascii();
            list.push(format!("{number} {key} deleted up to {}", stream.log.max_deleted_id));
            for (name, producer) in stream.producers.iter().flat_map(|it| it.iter_from(Unbounded)) {
                let records: Vec<_> = producer.records().collect();
                list.push(format!("{number} {key} {name:?} sent {records:?}"));
            }
            for (name, group) in stream.groups.iter() {
                let released = group.released_from(Unbounded).map(|(_, id)| id.to_string());
                list.push(format!("{number} {key} {name:?} {:?}", released.collect::<Vec<_>>()));
                let pending =
                    group.pending_in(StreamId::MIN..=StreamId::MAX).map(|(id, pending)| {
                        let consumer = group.owner_name(pending).escape_ascii();
                        format!("{id} {consumer} {} {}", pending.delivered_at, pending.deliveries)
                    });
                list.push(format!(
                    "{number} {} {}: {} {:?} {:?} {:?}",
                    entry.key().escape_ascii(),
                    name.escape_ascii(),
                    group.last_delivered_id,
                    group.entries_read,
                    pending.collect::<Vec<_>>(),
                    group.consumers().map(|(_, consumer)| consumer.name()).collect::<Vec<_>>(),
                ));
            }
        });
    }
    list.sort();
    list
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..Default::default() })]

    #[test]
    fn replay_reproduces_strings_and_bitmaps(
        steps in prop::collection::vec(step(), 1..80),
    ) {
        check(&[STRINGS, BITS, KEYS, DATABASES], &steps);
    }

    #[test]
    fn replay_reproduces_hashes(steps in prop::collection::vec(step(), 1..80)) {
        check(&[HASHES, HASHES, KEYS, DATABASES], &steps);
    }

    #[test]
    fn replay_reproduces_lists(
        steps in prop::collection::vec(step(), 1..80),
    ) {
        check(&[LISTS, LISTS, KEYS, DATABASES, &["SET $k $v"]], &steps);
    }

    #[test]
    fn replay_reproduces_sorted_sets(steps in prop::collection::vec(step(), 1..80)) {
        check(&[SORTED_SETS, PLACES, KEYS, DATABASES], &steps);
    }

    #[test]
    fn replay_reproduces_time_series(steps in prop::collection::vec(step(), 1..150)) {
        check(&[SERIES, SERIES, SERIES, SERIES, KEYS, DATABASES], &steps);
    }

    #[test]
    fn replay_reproduces_rules_whose_keys_expire(steps in prop::collection::vec(step(), 1..150)) {
        check(&[EXPIRING_RULES], &steps);
    }

    #[test]
    fn replay_reproduces_json(steps in prop::collection::vec(step(), 1..80)) {
        check(&[JSON, JSON, JSON, KEYS, DATABASES], &steps);
    }

    #[test]
    fn replay_reproduces_filters(steps in prop::collection::vec(step(), 1..80)) {
        check(&[FILTERS, FILTERS, FILTERS, KEYS, DATABASES], &steps);
    }

    #[test]
    fn replay_reproduces_sets(steps in prop::collection::vec(step(), 1..80)) {
        check(&[SETS, SETS, KEYS, DATABASES], &steps);
    }

    #[test]
    fn replay_reproduces_streams(steps in prop::collection::vec(step(), 1..80)) {
        check(&[STREAMS, STREAMS, KEYS, DATABASES], &steps);
    }
}
