//! Commands that set and remove fields: HSET, HMSET, HSETNX, HDEL.

use ringfort_collections::Growth;
use ringfort_collections::hash::FieldExpiry;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_store::Type;
use ringfort_store::values::hash;

use super::{NEW, delete_expired};
use crate::cost;
use crate::handlers::context::Cx;
use crate::handlers::finish_removal;

/// Implements `HSET key field value [field value …]`.
pub fn hset(cx: &mut Cx, args: &Args) -> CommandResult {
    let added = set_all(cx, args, "hset")?;
    cx.reply.int(added);
    Ok(())
}

/// Implements `HMSET key field value [field value …]`.
pub fn hmset(cx: &mut Cx, args: &Args) -> CommandResult {
    set_all(cx, args, "hmset")?;
    cx.reply.ok();
    Ok(())
}

/// Sets the field-value pairs of HSET or HMSET. Returns the number of new fields. `command` is the
/// name for the arity error.
#[inline]
fn set_all(cx: &mut Cx, args: &Args, command: &str) -> Result<i64, Error> {
    cost::check(args.len(), cost::EDIT / 2)?;
    if args.len() % 2 == 1 {
        return Err(Error::arity(command));
    }
    let keys = &mut cx.keys;
    let key = keys.key(args.at(1));
    delete_expired(keys, &key, args.from(2).iter().step_by(2));
    let limits = keys.keyspace.settings.limits;
    let edited =
        keys.edit_or_create(&key, NEW, Growth::of_args(&args.from(2)), |entry, hasher| {
            let set = |at| {
                let (name, value) = (args.at(at), args.at(at + 1));
                hash::set(entry, hasher, &limits, name, value, FieldExpiry::Clear)
            };
            (2..args.len()).step_by(2).map(set).filter(|is_new| *is_new).count() as i64
        })?;
    keys.changed_many(&key, EventClasses::HASH, "hset", args.len() as u64 / 2 - 1);
    keys.name_subkeys(args.from(2).iter().step_by(2));
    keys.propagate_verbatim(args);
    Ok(edited.result)
}

/// Implements `HSETNX key field value`.
pub fn hsetnx(cx: &mut Cx, args: &Args) -> CommandResult {
    let keys = &mut cx.keys;
    let key = keys.key(args.at(1));
    let (name, value) = (args.at(2), args.at(3));
    delete_expired(keys, &key, [name].into_iter());
    let limits = keys.keyspace.settings.limits;
    let is_new = keys
        .edit_or_create(&key, NEW, Growth::of_args(&args.from(2)), |entry, hasher| {
            hash::get(entry, hasher, name).is_none()
                && hash::set(entry, hasher, &limits, name, value, FieldExpiry::Clear)
        })?
        .result;
    if is_new {
        keys.changed(&key, EventClasses::HASH, "hset");
        keys.name_subkeys([name]);
        keys.propagate_verbatim(args);
    }
    cx.reply.int(is_new.into());
    Ok(())
}

/// Implements `HDEL key field [field …]`.
pub fn hdel(cx: &mut Cx, args: &Args) -> CommandResult {
    cost::check(args.len(), cost::EDIT)?;
    let keys = &mut cx.keys;
    let key = keys.key(args.at(1));
    let names = args.from(2).iter();
    delete_expired(keys, &key, names.clone());
    let reports_subkeys = keys.reports_subkeys();
    let mut subkeys = Vec::new();
    let edited = keys.edit(&key, Type::Hash, |entry, hasher| {
        let mut count = 0;
        for name in names.filter(|name| hash::remove(entry, hasher, name)) {
            count += 1;
            if reports_subkeys {
                subkeys.push(name);
            }
        }
        count
    })?;
    finish_removal(cx, args, &key, EventClasses::HASH, "hdel", edited, &subkeys)
}

#[cfg(test)]
mod tests {
    use crate::testing::TestKeyspace;

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn fields_are_set_and_removed() {
        TestKeyspace::default().check(&[
            ("HSET h a 1 b two", "2"),
            ("HSET h a 3 c 4 c 5", "1"),
            ("HGETALL h", r#"["a" "3" "b" "two" "c" "5"]"#),
            ("HSETNX h a 9", "0"),
            ("HSETNX h d 9", "1"),
            ("HMSET h d 10", "OK"),
            ("HDEL h a a none d", "2"),
            ("HLEN h", "2"),
            ("HDEL h b c b", "2"),
            ("EXISTS h", "0"),
            ("HDEL h b", "0"),
            ("HSET h a", "-ERR wrong number of arguments for 'hset' command"),
            ("HSET h a 1 b", "-ERR wrong number of arguments for 'hset' command"),
            ("HMSET h a 1 b", "-ERR wrong number of arguments for 'hmset' command"),
            ("SET s v", "OK"),
            ("HSET s a 1", WRONG_TYPE),
            ("HMSET s a 1", WRONG_TYPE),
            ("HSETNX s a 1", WRONG_TYPE),
            ("HDEL s a", WRONG_TYPE),
        ]);
    }

    #[test]
    fn hash_converts_to_hashtable_as_in_redis() {
        let mut test = TestKeyspace::default();
        test.keyspace.settings.limits.hash_max_listpack_entries = 2;
        let long = "x".repeat(65);
        test.check(&[
            ("HSET h a 1 b 2", "2"),
            ("OBJECT ENCODING h", "\"listpack\""),
            ("HSET h c 3", "1"),
            ("OBJECT ENCODING h", "\"hashtable\""),
            ("HDEL h c b", "2"),
            ("OBJECT ENCODING h", "\"hashtable\""),
            ("HGETALL h", r#"["a" "1"]"#),
            (&format!("HSET l a {long}"), "1"),
            ("OBJECT ENCODING l", "\"hashtable\""),
            (&format!("HSETNX m {long} b"), "1"),
            ("OBJECT ENCODING m", "\"hashtable\""),
        ]);
    }

    #[test]
    fn propagation_and_events_match_redis() {
        let mut test = TestKeyspace::with_events("KEAn");
        test.check_events("HSET h a 1", &["new h", "hset h"]);
        test.check_events("HMSET h b 1 c 2 d 3", &["hset h"]);
        test.check_events("HSETNX h b 1", &[]);
        test.check_events("HDEL h b c none", &["hdel h"]);
        test.check_events("HDEL h a d", &["hdel h", "del h"]);
        test.check_propagated("HSET h a 1", &["HSET h a 1"]);
        test.check_propagated("HMSET h a 1", &["HMSET h a 1"]);
        test.check_propagated("HSETNX h a 1", &[]);
        test.check_propagated("HSETNX h b 1", &["HSETNX h b 1"]);
        test.check_propagated("HDEL h x", &[]);
        test.check_propagated("HDEL h x a b", &["HDEL h x a b"]);
    }
}
