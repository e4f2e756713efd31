//! The HyperLogLog commands. All other commands see a HyperLogLog as a string.
//!
//! Replies, keyspace events and propagated commands follow the redis.io command reference, and were
//! checked against redis-server 7.0.15. One difference: PFADD validates the whole of a sparse
//! HyperLogLog and rejects it if it is corrupt, while Redis reads only up to the register that it
//! changes.

use ringfort_collections::hyperloglog::{
    self, Corrupt, DENSE_BYTES, Encoding, HllUpdate, HyperLogLog, REGISTERS, Registers,
};
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_store::{Key, StringValue};

use crate::cost;
use crate::handlers::context::Cx;

const NOT_ONE: Error = Error::new("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: Error = Error::new("INVALIDOBJ Corrupted HLL object detected");
const NO_KEY: Error = Error::state("ERR The specified key does not exist");
const NOT_SPARSE: Error = Error::new("ERR HLL encoding is not sparse");

fn corrupt(_: Corrupt) -> Error {
    CORRUPT
}

/// Implements `PFADD key [element ...]`.
pub fn pfadd(cx: &mut Cx, args: &Args) -> CommandResult {
    cost::check(args.len(), cost::LOOKUP)?;
    let key = cx.keys.key(args.at(1));
    let sparse_max = cx.keys.keyspace.settings.limits.hll_sparse_max_bytes;
    let mut elements = args.from(2);
    let found = cx.keys.write_string(&key)?;
    let is_new = found.is_none();
    let mut raised = u64::from(is_new);
    let mut bytes = match found {
        None => hyperloglog::new_empty(),
        Some(value) => {
            let bytes = bytes_of(value)?;
            let Some(first) = first_raising(bytes, &elements)? else {
                cx.reply.int(0);
                return Ok(());
            };
            elements = elements.from(first);
            if HyperLogLog::new(bytes).is_some_and(|log| log.encoding() == Encoding::Dense) {
                let len = bytes.len();
                raised = raise_in_place(cx.keys.string_mut(&key, len), &elements)?;
                return added(cx, &key, args, raised);
            }
            // With room for one update, which adds at most three bytes.
            let mut copy = Vec::with_capacity(bytes.len() + 3);
            copy.extend_from_slice(bytes);
            copy
        }
    };
    for element in elements.iter() {
        raised += u64::from(
            hyperloglog::raise(&mut bytes, HllUpdate::of(element), sparse_max).map_err(corrupt)?,
        );
    }
    hyperloglog::set_out_of_date(&mut bytes);
    write(&mut cx.keys, &key, &bytes);
    added(cx, &key, args, raised)
}

/// Returns the index of the first of `elements` that would change the HyperLogLog `bytes`.
fn first_raising(bytes: &[u8], elements: &Args) -> Result<Option<usize>, Error> {
    for (index, element) in elements.iter().enumerate() {
        if hyperloglog::would_raise(bytes, HllUpdate::of(element)).map_err(corrupt)? {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

fn raise_in_place(bytes: &mut [u8], elements: &Args) -> Result<u64, Error> {
    let mut raised = 0;
    for element in elements.iter() {
        let mark = HllUpdate::of(element);
        if hyperloglog::would_raise(bytes, mark).map_err(corrupt)? {
            hyperloglog::raise_dense(bytes, mark);
            raised += 1;
        }
    }
    hyperloglog::set_out_of_date(bytes);
    Ok(raised)
}

fn added(cx: &mut Cx, key: &Key, args: &Args, raised: u64) -> CommandResult {
    cx.keys.changed_many(key, EventClasses::STRING, "pfadd", raised);
    cx.keys.propagate_verbatim(args);
    cx.reply.int(1);
    Ok(())
}

/// Implements `PFCOUNT key [key ...]`.
///
/// For a single key, the estimate is cached in the value if writes are currently allowed. That
/// update is propagated like any other write.
pub fn pfcount(cx: &mut Cx, args: &Args) -> CommandResult {
    if args.len() > 2 {
        let mut registers = [0; REGISTERS];
        for name in args.from(1).iter() {
            let key = cx.keys.key(name);
            if let Some(value) = cx.keys.read_string(&key)? {
                log_of(value)?.merge_into(&mut registers).map_err(corrupt)?;
            }
        }
        cx.reply.int(hyperloglog::estimate_of(&registers) as i64);
        return Ok(());
    }
    let key = cx.keys.key(args.at(1));
    let Some(value) = cx.keys.read_string(&key)? else {
        cx.reply.int(0);
        return Ok(());
    };
    let bytes = bytes_of(value)?;
    let len = bytes.len();
    let log = log_of(value)?;
    if let Some(estimate) = log.stored_estimate() {
        cx.reply.int(estimate as i64);
        return Ok(());
    }
    let estimate = log.estimate().map_err(corrupt)?;
    let settings = &cx.keys.keyspace.settings;
    if cx.keys.caller.is_primary || !settings.writes_held && !settings.is_replica {
        hyperloglog::store_estimate(cx.keys.string_mut(&key, len), estimate);
        cx.keys.touch(&key);
        cx.keys.keyspace.stats.dirty += 1;
        cx.keys.propagate_verbatim(args);
    }
    cx.reply.int(estimate as i64);
    Ok(())
}

/// Implements `PFMERGE destkey [sourcekey ...]`.
pub fn pfmerge(cx: &mut Cx, args: &Args) -> CommandResult {
    let sparse_max = cx.keys.keyspace.settings.limits.hll_sparse_max_bytes;
    let mut registers: Registers = [0; REGISTERS];
    let mut is_dense = false;
    for name in args.from(1).iter() {
        let key = cx.keys.key(name);
        if let Some(value) = cx.keys.read_string(&key)? {
            let log = log_of(value)?;
            is_dense |= log.encoding() == Encoding::Dense;
            log.merge_into(&mut registers).map_err(corrupt)?;
        }
    }
    let key = cx.keys.key(args.at(1));
    let destination = cx.keys.write_string(&key)?;
    if is_dense {
        // The registers already include the destination's, so it is simply overwritten.
        hyperloglog::write_dense(cx.keys.string_mut(&key, DENSE_BYTES), &registers);
    } else {
        let mut bytes = match destination {
            Some(value) => bytes_of(value)?.to_vec(),
            None => hyperloglog::new_empty(),
        };
        hyperloglog::raise_all(&mut bytes, &registers, sparse_max).map_err(corrupt)?;
        write(&mut cx.keys, &key, &bytes);
    }
    cx.keys.changed(&key, EventClasses::STRING, "pfadd");
    cx.keys.propagate_verbatim(args);
    cx.reply.ok();
    Ok(())
}

/// Implements `PFDEBUG ENCODING | DECODE | TODENSE | GETREG key`.
pub fn pfdebug(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(2));
    let value = cx.keys.write_string(&key)?.ok_or(NO_KEY)?;
    let log = log_of(value)?;
    let encoding = log.encoding();
    if args.is(1, "encoding") {
        cx.reply.simple(match encoding {
            Encoding::Dense => "dense",
            Encoding::Sparse => "sparse",
        });
    } else if args.is(1, "decode") {
        if encoding == Encoding::Dense {
            return Err(NOT_SPARSE);
        }
        let mut runs = Vec::new();
        log.each_run(|_, run| {
            runs.push(match run.value {
                0 if run.is_long_zero() => format!("Z:{}", run.len),
                0 => format!("z:{}", run.len),
                value => format!("v:{value},{}", run.len),
            })
        })
        .map_err(corrupt)?;
        cx.reply.text(&runs.join(" "));
    } else if args.is(1, "todense") {
        let converted = to_dense(cx, &key, args)?;
        cx.reply.int(converted.into());
    } else if args.is(1, "getreg") {
        let registers = log.registers().map_err(corrupt)?;
        to_dense(cx, &key, args)?;
        cx.reply.array(REGISTERS);
        registers.into_iter().for_each(|register| cx.reply.int(register.into()));
    } else {
        let name = String::from_utf8_lossy(args.at(1));
        return Err(Error::text(format!("ERR Unknown PFDEBUG subcommand '{name}'")));
    }
    Ok(())
}

/// Converts the HyperLogLog at `key` to the dense encoding, and propagates `args`, the calling
/// PFDEBUG command. Returns `false` and does nothing if it was already dense.
fn to_dense(cx: &mut Cx, key: &Key, args: &Args) -> Result<bool, Error> {
    let value = cx.keys.write_string(key)?.ok_or(NO_KEY)?;
    if log_of(value)?.encoding() == Encoding::Dense {
        return Ok(false);
    }
    let mut bytes = bytes_of(value)?.to_vec();
    hyperloglog::make_dense(&mut bytes).map_err(corrupt)?;
    write(&mut cx.keys, key, &bytes);
    cx.keys.keyspace.stats.dirty += 1;
    cx.keys.propagate_verbatim(args);
    Ok(true)
}

/// Implements `PFSELFTEST`.
pub fn pfselftest(cx: &mut Cx, _args: &Args) -> CommandResult {
    cost::check(usize::MAX, 1)?;
    if !hyperloglog::self_test() {
        return Err(Error::new("ERR HyperLogLog self-test failed: inaccurate estimates"));
    }
    cx.reply.ok();
    Ok(())
}

/// Returns the bytes of `value`, or a WRONGTYPE error if it is not a HyperLogLog.
fn bytes_of<'a>(value: StringValue<'a>) -> Result<&'a [u8], Error> {
    match value {
        StringValue::Bytes(bytes) if HyperLogLog::new(bytes).is_some() => Ok(bytes),
        _ => Err(NOT_ONE),
    }
}

fn log_of<'a>(value: StringValue<'a>) -> Result<HyperLogLog<'a>, Error> {
    bytes_of(value).and_then(|bytes| HyperLogLog::new(bytes).ok_or(NOT_ONE))
}

/// Stores a HyperLogLog at `key`, keeping the key's expiry.
fn write(keys: &mut Keys, key: &Key, bytes: &[u8]) {
    keys.string_mut(key, bytes.len()).copy_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use crate::testing::TestKeyspace;

    #[test]
    fn elements_are_counted_once() {
        let mut test = TestKeyspace::default();
        test.check(&[
            ("PFADD a", "1"),
            ("PFADD a", "0"),
            ("PFCOUNT a", "0"),
            ("PFADD a x y z", "1"),
            ("PFADD a x y", "0"),
            ("PFCOUNT a", "3"),
            ("PFADD b z w", "1"),
            ("PFCOUNT a b none", "4"),
            ("PFCOUNT none", "0"),
            ("PFMERGE c a b", "OK"),
            ("PFCOUNT c", "4"),
            ("PFDEBUG ENCODING c", "sparse"),
            ("PFDEBUG TODENSE c", "1"),
            ("PFDEBUG TODENSE c", "0"),
            ("PFDEBUG ENCODING c", "dense"),
            ("PFCOUNT c", "4"),
            ("PFADD c v", "1"),
            ("PFCOUNT c", "5"),
            ("PFMERGE d c", "OK"),
            ("PFDEBUG ENCODING d", "dense"),
            ("PFSELFTEST", "OK"),
        ]);
    }

    #[test]
    fn invalid_values_are_rejected() {
        const NOT_ONE: &str = "-WRONGTYPE Key is not a valid HyperLogLog string value.";
        const WRONG_TYPE: &str =
            "-WRONGTYPE Operation against a key holding the wrong kind of value";
        let mut test = TestKeyspace::default();
        test.check(&[("SET s text", "OK"), ("SET n 7", "OK"), ("SADD set x", "1")]);
        for key in ["s", "n"] {
            for command in ["PFADD # x", "PFCOUNT #", "PFCOUNT # none", "PFMERGE # none"] {
                test.check(&[(&command.replace('#', key), NOT_ONE)]);
            }
        }
        test.check(&[
            ("PFADD set x", WRONG_TYPE),
            ("PFCOUNT set", WRONG_TYPE),
            ("PFMERGE a set", WRONG_TYPE),
            ("PFDEBUG ENCODING none", "-ERR The specified key does not exist"),
            ("PFADD a x", "1"),
            ("PFDEBUG WHAT a", "-ERR Unknown PFDEBUG subcommand 'WHAT'"),
            // A corrupt sparse value whose runs cover only some of the registers.
            (r#"SET bad "HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80\x05""#, "OK"),
            ("PFCOUNT bad", "-INVALIDOBJ Corrupted HLL object detected"),
            ("PFMERGE a bad", "-INVALIDOBJ Corrupted HLL object detected"),
        ]);
    }

    #[test]
    fn caching_the_estimate_is_propagated() {
        let mut test = TestKeyspace::with_events("KEA");
        test.check_propagated("PFADD a x", &["PFADD a x"]);
        test.check_propagated("PFADD a x", &[]);
        test.check_propagated("PFCOUNT a", &["PFCOUNT a"]);
        test.check_propagated("PFCOUNT a", &[]);
        test.check_propagated("PFCOUNT a b", &[]);
        test.check_propagated("PFMERGE b a", &["PFMERGE b a"]);
        test.check_events("PFADD a y", &["pfadd a"]);
        test.check_events("PFMERGE b a", &["pfadd b"]);
    }
}
