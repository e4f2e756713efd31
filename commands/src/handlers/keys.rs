//! The commands that work on keys of any type: DEL, UNLINK, EXISTS, TOUCH, TYPE, RENAME, RENAMENX,
//! COPY and MOVE.
//!
//! Source: redis.io, "Commands", group generic. Replies and events match a running Redis 7.
//!
//! Expiry is in `expire` and introspection in `object`. For commands on the whole keyspace (KEYS,
//! SCAN, FLUSHALL …), each worker handles its part in `ringfort_core::keyspace::scan` and
//! `ringfort_core::keyspace::flush`.

use ringfort_core::keyspace::extensions::LinkedKeys;
use ringfort_core::keyspace::key_list::KeyList;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_core::maintenance::eviction;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::{Descriptor, Key, OwnedEntry};

use crate::handlers::context::Cx;

/// Implements `DEL key [key …]` and `UNLINK key [key …]`. Both free memory in the same way, and
/// differ only in the command name that is propagated.
pub fn del(cx: &mut Cx, args: &Args) -> CommandResult {
    let mut removed = 0;
    let mut list = KeyList::new(args.from(1).iter());
    while let Some(key) = list.next(&cx.keys) {
        if cx.keys.remove(&key) {
            cx.keys.changed(&key, EventClasses::GENERIC, "del");
            removed += 1;
        }
    }
    if removed > 0 {
        cx.keys.propagate_verbatim(args);
    }
    cx.reply.int(removed);
    Ok(())
}

/// Implements `FT.DEL index key [DD]`, which Redis also runs as a DEL.
pub fn del_document(cx: &mut Cx, args: &Args) -> CommandResult {
    del(cx, &OwnedArgs::new([b"DEL", args.at(2)]).args())
}

/// Implements `EXISTS key [key …]`. A key that is given twice is counted twice.
pub fn exists(cx: &mut Cx, args: &Args) -> CommandResult {
    let mut found = 0;
    let mut list = KeyList::new(args.from(1).iter());
    while let Some(key) = list.next(&cx.keys) {
        found += i64::from(cx.keys.inspect(&key).is_some());
    }
    cx.reply.int(found);
    Ok(())
}

/// Implements `TOUCH key [key …]`. Updates access times even under CLIENT NO-TOUCH.
pub fn touch(cx: &mut Cx, args: &Args) -> CommandResult {
    cx.keys.caller.no_touch = false;
    let mut found = 0;
    let mut list = KeyList::new(args.from(1).iter());
    while let Some(key) = list.next(&cx.keys) {
        found += i64::from(cx.keys.read(&key).is_some());
    }
    cx.reply.int(found);
    Ok(())
}

/// Implements `TYPE key`.
pub fn key_type(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let name = cx.keys.inspect(&key).map_or("none", |entry| entry.type_name());
    cx.reply.simple(name);
    Ok(())
}

/// Implements `RENAME key newkey`.
pub fn rename(cx: &mut Cx, args: &Args) -> CommandResult {
    rename_key(cx, args, true)?;
    cx.reply.ok();
    Ok(())
}

/// Implements `RENAMENX key newkey`.
pub fn renamenx(cx: &mut Cx, args: &Args) -> CommandResult {
    let renamed = rename_key(cx, args, false)?;
    cx.reply.int(renamed.into());
    Ok(())
}

/// Adds the keys whose links a RENAME updates.
pub fn links_of_renamed(keys: &Keys, args: &Args, linked: &mut LinkedKeys) {
    keys.add_links(args.at(1), linked);
}

/// Runs RENAME, or RENAMENX if `overwrite` is false, without writing a reply. Returns `false` and
/// does nothing if both names are equal, or if the new name exists and `overwrite` is false. Fails
/// if the source key does not exist.
fn rename_key(cx: &mut Cx, args: &Args, overwrite: bool) -> Result<bool, Error> {
    let keys = &mut cx.keys;
    let (source, target) = (keys.key(args.at(1)), keys.key(args.at(2)));
    keys.write(&source).ok_or(Error::NO_SUCH_KEY)?;
    if source.bytes == target.bytes || keys.write(&target).is_some() && !overwrite {
        return Ok(false);
    }
    keys.rename_links(source.bytes, target.bytes);
    let Some(entry) = keys.take(&source) else { return Err(Error::NO_SUCH_KEY) };
    let replaced = keys.before_replacement(&target);
    put_new(keys, &target, entry.with_key(target.bytes));
    keys.touch(&source);
    keys.touch(&target);
    keys.notify(&source, EventClasses::GENERIC, "rename_from");
    keys.notify(&target, EventClasses::GENERIC, "rename_to");
    keys.notify_replaced(&target, replaced);
    keys.keyspace.stats.dirty += 1;
    keys.propagate_verbatim(args);
    Ok(true)
}

/// Implements `COPY source destination [DB destination-db] [REPLACE]`.
pub fn copy(cx: &mut Cx, args: &Args) -> CommandResult {
    let mut target_database = cx.keys.database;
    let mut replace = false;
    let mut at = 3;
    while at < args.len() {
        if args.is(at, "replace") {
            replace = true;
            at += 1;
        } else if args.is(at, "db") && at + 1 < args.len() {
            target_database = database_argument(&cx.keys, args.at(at + 1))?;
            at += 2;
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let keys = &mut cx.keys;
    let (source, target) = (keys.key(args.at(1)), keys.key(args.at(2)));
    if target_database == keys.database && source.bytes == target.bytes {
        return Err(Error::SAME_OBJECT);
    }
    let copied = keys.read(&source).is_some()
        && (keys.in_database(target_database).write(&target).is_none() || replace)
        && duplicate(keys, &source, target_database, &target)?;
    if copied {
        keys.propagate_verbatim(args);
    }
    cx.reply.int(copied.into());
    Ok(())
}

/// Copies the value and TTL of `source` to `target` in `database`, replacing any key there, and
/// emits the `new` and `copy_to` events. Returns `false` if the source does not exist.
fn duplicate(keys: &mut Keys, source: &Key, database: usize, target: &Key) -> Result<bool, Error> {
    let access = eviction::first_access(&keys.keyspace.settings, keys.now);
    let Some(mut entry) = keys.peek(source).map(|entry| entry.copy_as(target.bytes)) else {
        return Ok(false);
    };
    if let Some(descriptor) = keys.keyspace.databases[keys.database].descriptor(source) {
        entry.set_descriptor(Descriptor::new(target.bytes, &[], descriptor.labels()));
    }
    entry.get().set_access(access);
    let mut there = keys.in_database(database);
    super::reserve_replacement(&mut there, target, entry.get().memory_bytes())?;
    let replaced = there.before_replacement(target);
    put_new(&mut there, target, entry);
    there.changed(target, EventClasses::GENERIC, "copy_to");
    there.notify_replaced(target, replaced);
    Ok(true)
}

/// Implements `MOVE key db [REPLACE]`. A replacement is propagated as DEL and a plain MOVE.
pub fn move_key(cx: &mut Cx, args: &Args) -> CommandResult {
    let replace = args.is(3, "replace");
    if args.len() > 3 + usize::from(replace) {
        return Err(Error::SYNTAX);
    }
    let keys = &mut cx.keys;
    let target_database = database_argument(keys, args.at(2))?;
    if target_database == keys.database {
        return Err(Error::SAME_OBJECT);
    }
    let key = keys.key(args.at(1));
    let exists = keys.write(&key).is_some();
    let is_taken = exists && keys.in_database(target_database).write(&key).is_some();
    let moved = if exists && (replace || !is_taken) { keys.take(&key) } else { None };
    let Some(entry) = moved else {
        cx.reply.int(0);
        return Ok(());
    };
    let replaced = keys.in_database(target_database).before_replacement(&key);
    put_new(&mut keys.in_database(target_database), &key, entry);
    keys.touch(&key);
    keys.in_database(target_database).touch(&key);
    keys.notify(&key, EventClasses::GENERIC, "move_from");
    keys.in_database(target_database).notify(&key, EventClasses::GENERIC, "move_to");
    keys.in_database(target_database).notify_replaced(&key, replaced);
    keys.keyspace.stats.dirty += 1;
    if is_taken {
        keys.in_database(target_database).propagate_removal(&key, false);
    }
    keys.propagate(&[args.at(0), key.bytes, args.at(2)]);
    cx.reply.int(1);
    Ok(())
}

/// Stores `entry` at `key` and emits the `new` event, even if it replaces an existing key.
fn put_new(keys: &mut Keys, key: &Key, entry: OwnedEntry) {
    keys.put(key, entry);
    keys.note_modified(key);
    keys.notify(key, EventClasses::NEW, "new");
}

/// Parses a database index and checks that the database exists.
fn database_argument(keys: &Keys, text: &[u8]) -> Result<usize, Error> {
    let number = usize::try_from(number::int32(text)?).ok();
    number.filter(|&number| number < keys.keyspace.databases.len()).ok_or(Error::DB_OUT_OF_RANGE)
}

#[cfg(test)]
mod tests {
    use ringfort_core::clients::watch::Watcher;
    use ringfort_resp::slot::STRIPES;
    use ringfort_store::number_set::NumberSet;

    use crate::testing::{NOW, TestKeyspace};

    fn keyspace_with(lines: &[&str]) -> TestKeyspace {
        let mut test = TestKeyspace::with_events("KEAnm");
        for line in lines {
            assert!(!test.run(line).starts_with('-'), "{line}");
        }
        test.keyspace.stats = Default::default();
        test
    }

    #[test]
    fn del_and_unlink_count_existing_keys() {
        for command in ["DEL", "UNLINK"] {
            let mut test = keyspace_with(&["SET a 1", "SET b 2"]);
            test.check(&[
                (&format!("{command} a b c a"), "2"),
                (&format!("{command} a"), "0"),
                ("EXISTS a b", "0"),
            ]);
            assert_eq!(test.keyspace.stats.dirty, 2);
        }
    }

    #[test]
    fn a_removal_is_replicated_as_sent_if_anything_was_removed() {
        let mut test = keyspace_with(&["SET a 1"]);
        test.check_propagated("DEL x a y", &["DEL x a y"]);
        test.check_propagated("DEL x a y", &[]);
        test.run("SET a 1");
        test.check_events("UNLINK x a", &["del a"]);
    }

    #[test]
    fn lookups_count_hits_and_misses_and_emit_keymiss() {
        let mut test = keyspace_with(&["SET a 1"]);
        for (line, events, hits, misses) in [
            ("EXISTS a x a", &["keymiss x"][..], 2, 1),
            ("TYPE a", &[], 3, 1),
            ("TYPE x", &["keymiss x"], 3, 2),
            ("TOUCH a x", &["keymiss x"], 4, 3),
            ("COPY x y", &["keymiss x"], 4, 4),
            ("RENAME x y", &[], 4, 4),
            ("MOVE x 1", &[], 4, 4),
        ] {
            test.check_events(line, events);
            let stats = &test.keyspace.stats;
            assert_eq!((stats.keyspace_hits, stats.keyspace_misses), (hits, misses), "{line}");
        }
    }

    #[test]
    fn type_returns_the_type_name() {
        let mut test = keyspace_with(&["SET a 1"]);
        test.check(&[("TYPE a", "string"), ("TYPE x", "none"), ("EXISTS a a x", "2")]);
    }

    #[test]
    fn touch_updates_the_access_time_and_metadata_lookups_do_not() {
        let mut test = keyspace_with(&["SET a 1"]);
        test.now += 100_000;
        test.check(&[("EXISTS a", "1"), ("TYPE a", "string"), ("TTL a", "-1")]);
        test.check(&[("OBJECT IDLETIME a", "100")]);
        test.caller.no_touch = true;
        test.check(&[("GET a", "\"1\""), ("OBJECT IDLETIME a", "100")]);
        test.check(&[("TOUCH a", "1"), ("OBJECT IDLETIME a", "0")]);
    }

    #[test]
    fn a_renamed_key_keeps_value_and_expiry() {
        let mut test = keyspace_with(&["SET a 1 PX 5000", "SET b 2"]);
        test.check_propagated("RENAME a b", &["RENAME a b"]);
        test.check(&[
            ("GET b", "\"1\""),
            ("PTTL b", "5000"),
            ("EXISTS a", "0"),
            ("RENAME a b", "-ERR no such key"),
            ("RENAME b b", "OK"),
            ("RENAME x x", "-ERR no such key"),
        ]);
        test.run("SET c 3");
        test.check_events("RENAME b c", &["new c", "rename_from b", "rename_to c"]);
        test.check_propagated("RENAME c c", &[]);
    }

    #[test]
    fn renamenx_does_not_overwrite() {
        let mut test = keyspace_with(&["SET a 1", "SET b 2"]);
        test.check(&[
            ("RENAMENX a b", "0"),
            ("GET b", "\"2\""),
            ("RENAMENX a a", "0"),
            ("RENAMENX x x", "-ERR no such key"),
            ("RENAMENX a c", "1"),
            ("GET c", "\"1\""),
        ]);
        assert_eq!(test.keyspace.stats.dirty, 1);
        test.check_propagated("RENAMENX c b", &[]);
        test.check_propagated("RENAMENX c d", &["RENAMENX c d"]);
    }

    #[test]
    fn an_expired_target_is_removed_first() {
        let mut test = keyspace_with(&["SET a 1", "SET b 2 PX 10"]);
        test.now = NOW + 11;
        test.check_propagated("RENAMENX a b", &["DEL b", "RENAMENX a b"]);
    }

    #[test]
    fn a_copy_has_value_and_expiry_and_its_own_access_time() {
        let mut test = keyspace_with(&["SET a 1 PX 500000", "SET taken 2"]);
        test.now += 60_000;
        test.check_propagated("COPY a b", &["COPY a b"]);
        test.check(&[
            ("GET b", "\"1\""),
            ("PTTL b", "440000"),
            ("COPY a taken", "0"),
            ("GET taken", "\"2\""),
            ("COPY a taken REPLACE", "1"),
            ("GET taken", "\"1\""),
            ("COPY x y", "0"),
            ("OBJECT IDLETIME b", "0"),
        ]);
        test.check_events("COPY a c", &["new c", "copy_to c"]);
        test.check_events("COPY a c REPLACE", &["new c", "copy_to c"]);
        test.check_propagated("COPY a c", &[]);
    }

    #[test]
    fn a_copy_can_go_to_another_database() {
        let mut test = keyspace_with(&["SET a 1"]);
        test.check(&[
            ("COPY a a DB 2", "1"),
            ("COPY a a db 2", "0"),
            ("COPY a b REPLACE DB 2", "1"),
        ]);
        test.database = 2;
        test.check(&[("GET a", "\"1\""), ("GET b", "\"1\"")]);
        test.check(&[
            ("COPY a a", "-ERR source and destination objects are the same"),
            ("COPY a a DB 2", "-ERR source and destination objects are the same"),
            ("COPY a b DB 99", "-ERR DB index is out of range"),
            ("COPY a b DB -1", "-ERR DB index is out of range"),
            ("COPY a b DB x", "-ERR value is not an integer or out of range"),
            (
                "COPY a b DB 99999999999",
                "-ERR value is out of range, value must between -2147483648 and 2147483647",
            ),
            ("COPY a b DB", "-ERR syntax error"),
            ("COPY a b WHAT", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn a_moved_key_keeps_value_and_expiry() {
        let mut test = keyspace_with(&["SET a 1 PX 5000", "SET b 2"]);
        test.check_propagated("MOVE a 2", &["MOVE a 2"]);
        test.check(&[
            ("EXISTS a", "0"),
            ("MOVE a 2", "0"),
            ("MOVE b 0", "-ERR source and destination objects are the same"),
            ("MOVE b 4", "-ERR DB index is out of range"),
            ("MOVE b x", "-ERR value is not an integer or out of range"),
            ("SET a 3", "OK"),
            ("MOVE a 2", "0"),
        ]);
        test.check_events("MOVE b 2", &["new b", "move_from b", "move_to b"]);
        test.database = 2;
        test.check(&[("GET a", "\"1\""), ("PTTL a", "5000"), ("GET b", "\"2\"")]);
    }

    #[test]
    fn watches_of_modified_keys_are_invalidated() {
        let watcher = |test: &mut TestKeyspace, database: usize, key: &str| {
            let watcher = Watcher(7);
            let key = test.keyspace.hasher.key(key.as_bytes());
            test.keyspace.followers.watch(watcher, database, &key, false);
        };
        for (line, watched, spoiled) in [
            ("RENAME a b", (0, "a"), true),
            ("RENAME a b", (0, "b"), true),
            ("RENAME a b", (1, "b"), false),
            ("COPY a b", (0, "a"), false),
            ("COPY a b", (0, "b"), true),
            ("COPY a b DB 1", (0, "b"), false),
            ("COPY a b DB 1", (1, "b"), true),
            ("MOVE a 1", (0, "a"), true),
            ("MOVE a 1", (1, "a"), true),
            ("DEL a", (0, "a"), true),
            ("DEL x", (0, "x"), false),
            ("TOUCH a", (0, "a"), false),
        ] {
            let mut test = keyspace_with(&["SET a 1"]);
            watcher(&mut test, watched.0, watched.1);
            test.run(line);
            let all = NumberSet::all(STRIPES);
            let clean = test.keyspace.followers.is_clean(Watcher(7), &all, |_, _| false);
            assert_eq!(!clean, spoiled, "{line} {watched:?}");
        }
    }
}
