//! Generates the commands and options that Redis 8 and Valkey 9 add, from templates.
//!
//! In a template, `a|b` is a choice, `_` joins the words of one choice, an empty choice is nothing,
//! and `#` is a number near the newest stream entry's ID.

use super::differential::{Script, SequenceStep};
use super::random::Random;
use super::words::{Word, command, spoil};

/// Commands of Redis 8.8 on strings. 65cd25028f98f158 is the digest of `1`.
const REDIS_STRINGS: &[&str] = &[
    "SET a|b 1|1|abc|2.5|-7|9223372036854775807 |||EXAT_32503680000",
    "SET a|b|list 1|2 IFEQ|IFNE 1|2 |GET |KEEPTTL",
    "SET a|b|list 1|2 IFDEQ|IFDNE 65cd25028f98f158|65CD25028F98F158 |GET |KEEPTTL",
    // With GET, Redis 8.8 replies with the value although the digest is invalid.
    "SET a|b 2 IFDEQ|IFDNE 12",
    "RPUSH list x",
    "DELEX a|b|list",
    "DELEX a|b|list IFEQ|IFNE|IFDEQ|IFDNE|IF 1|2|65cd25028f98f158",
    "DIGEST a|b|list",
    "INCREX a|b|list |BYINT_3|BYINT_-4|BYINT_x |LBOUND_-5|LBOUND_2 |UBOUND_9|UBOUND_0 |SATURATE",
    "INCREX a|b |UBOUND_3 EXAT_32503680001|PXAT_32503680000002|PXAT_1|EX_0|PERSIST| |ENX",
    "INCREX a|b BYFLOAT 0.1|-2.75|1e10|inf |LBOUND_-1.5|LBOUND_-inf |UBOUND_7.3 |SATURATE",
    "PEXPIRETIME a|b",
];

/// Commands of Redis 8.8 on streams. Only released entries are idle enough to be claimed, so the
/// choice of entries does not depend on the clock.
const REDIS_STREAMS: &[&str] = &[
    "XADD s #-* f v",
    "XADD s #-* f v",
    "XADD s #-* f v",
    "XADD s KEEPREF|DELREF|ACKED MAXLEN |=|~ 12|20 #-* f v",
    "XTRIM s MAXLEN_15|MAXLEN_~_9|MAXLEN_~_9_LIMIT_5|MINID_#|MINID_~_# KEEPREF|DELREF|ACKED|ACKED",
    "XREADGROUP GROUP g|h c|d COUNT 1|3 |CLAIM_1000000 |||NOACK STREAMS s >",
    "XREADGROUP GROUP g|h c|d |CLAIM_1000000 STREAMS s >|>|0",
    "XACK s g|h # # # #",
    "XDELEX s|s|none |KEEPREF|DELREF|ACKED IDS 2 # #",
    "XACKDEL s g|h|none |KEEPREF|DELREF|ACKED IDS 3 # # #",
    "XNACK s g|h|none SILENT|FAIL|FATAL IDS 2 # # ||RETRYCOUNT_5 ||FORCE",
    "XCLAIM s g|h c|d 1000000 # |JUSTID",
    "XAUTOCLAIM s g|h c|d 1000000 0 COUNT 2",
    "XPENDING s g|h |-_+_100|IDLE_1000000_-_+_100",
    "XRANGE s - +",
    "XADD once IDMP p|q 1|2|3|4|5 |MAXLEN_9 * f v",
    "XADD once IDMPAUTO p|q * f|g 1|2 |f_1|g_2",
    "XINFO STREAM once",
    "XCFGSET once IDMP-MAXSIZE_3|IDMP-MAXSIZE_3|IDMP-MAXSIZE_3|IDMP-DURATION_0|IDMP-MAXSIZE_4",
];

const STREAM_SETUP: &[&str] = &[
    "CONFIG SET stream-node-max-entries 4",
    "XGROUP CREATE s g 0 MKSTREAM",
    "XGROUP CREATE s h 0",
    // After an ID in the year 3000, `*` does not depend on the clock, and no record expires.
    "XADD once 32503680000000-0 f v",
    "XADD once IDMP p 0 * f v",
];

/// XREAD with `+`, on streams that are often empty or missing. `full` always has an entry, so that
/// BLOCK never waits.
const LAST_ENTRY_READS: &[&str] = &[
    "XADD a|b 0-1|1|2|3|4|5 f v",
    "XADD a|b 1-*|2-*|3-*|4-*|5-* f v",
    "XTRIM a|b MAXLEN 0|1|3",
    "DEL a|b|none",
    "XREAD |COUNT_1|COUNT_3 STREAMS a|b +",
    "XREAD |COUNT_2 STREAMS a|b a|b +|$|2 +",
    "XREAD BLOCK 0 STREAMS a|b full + +",
];

/// Writes that can leave a stream's last ID without an entry. Valkey 9.1's `+` then finds nothing.
const LAST_ID_CHANGES: &[&str] = &["XDEL a|b 1|2|3 4|5|5-1", "XSETID a|b 6"];

/// Commands of Valkey 9.1.
const VALKEY: &[&str] = &[
    "SET a|b 1|abc|foobar |IFEQ_1|IFEQ_abc |GET",
    "DELIFEQ a|b|places 1|abc",
    "MSETEX 2 a 1 b|c foobar |NX|XX |KEEPTTL|EXAT_32503680000",
    "BITCOUNT a|b|none|places 0|1|-2|9|x",
    "GEOADD places 10|12.5|14|19 31|36.5|44 m|n|o|p|q",
    "GEOSEARCH places BYPOLYGON 3 9|11 30 20 30|35 14 40|45 ASC |COUNT_2",
];

pub fn redis_strings(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    sequence(random, steps, &[], REDIS_STRINGS)
}

pub fn redis_streams(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    sequence(random, steps, STREAM_SETUP, REDIS_STREAMS)
}

pub fn valkey_commands(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    sequence(random, steps, &[], VALKEY)
}

pub fn redis_last_entries(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    last_entries(random, steps, &[LAST_ENTRY_READS, LAST_ID_CHANGES].concat())
}

pub fn valkey_last_entries(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    last_entries(random, steps, LAST_ENTRY_READS)
}

fn last_entries(random: &mut Random, steps: usize, templates: &[&str]) -> Vec<SequenceStep> {
    sequence(random, steps, &["CONFIG SET stream-node-max-entries 2", "XADD full 1 f v"], templates)
}

pub fn sequence(
    random: &mut Random,
    steps: usize,
    setup: &[&str],
    templates: &[&str],
) -> Vec<SequenceStep> {
    let (mut script, mut newest) = (Script::new(), 0);
    setup.iter().for_each(|line| script.push(0, fill(random, line, 0)));
    while script.len() < steps {
        let template = *random.pick(templates);
        newest += i64::from(template.contains("#-*"));
        let words = fill(random, template, newest);
        // Redis 8.8 has reworded XREAD's error for an unbalanced list of streams.
        script.push(0, if template.starts_with("XREAD ") { words } else { spoil(random, words) });
    }
    script.finish()
}

fn fill(random: &mut Random, template: &str, newest: i64) -> Vec<Word> {
    let mut words = Vec::new();
    for part in template.split(' ') {
        let choices: Vec<_> = part.split('|').collect();
        for word in random.pick(&choices).split('_').filter(|word| !word.is_empty()) {
            let id = if word == "#" { (newest - random.between(0, 14)).max(0) } else { newest };
            words.push(word.replace('#', &id.to_string()));
        }
    }
    command(&words)
}
