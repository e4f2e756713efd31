//! Commands that read fields: HGET, HMGET, HGETALL, HKEYS, HVALS, HLEN, HSTRLEN, HEXISTS.

use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::CommandResult;
use ringfort_resp::error::Error;
use ringfort_store::Key;
use ringfort_store::values::hash::FieldValue;
use ringfort_store::values::hash::HashView;

use super::view;
use crate::cost;
use crate::handlers::context::Cx;

/// Implements `HGET key field`.
pub fn hget(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let hash = view(&mut cx.keys, &key)?;
    let found = hash.and_then(|hash| hash.get(&hasher, args.at(2)));
    cx.reply.or_null(found.map(|found| found.value), Reply::element);
    Ok(())
}

/// Implements `HMGET key field [field …]`.
pub fn hmget(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    reply_values(cx, &key, &args.from(2))
}

/// Implements `HGETALL key`.
pub fn hgetall(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let hash = view_to_list(&mut cx.keys, &key)?;
    cx.reply.map(hash.map_or(0, |hash| hash.len()));
    if let Some(hash) = hash {
        hash.for_each(|name, FieldValue { value, .. }| {
            cx.reply.element(name);
            cx.reply.element(value);
        });
    }
    Ok(())
}

/// Implements `HKEYS key`.
pub fn hkeys(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let hash = view_to_list(&mut cx.keys, &key)?;
    cx.reply.array(hash.map_or(0, |hash| hash.len()));
    if let Some(hash) = hash {
        hash.for_each(|name, _| cx.reply.element(name));
    }
    Ok(())
}

/// Implements `HVALS key`.
pub fn hvals(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let hash = view_to_list(&mut cx.keys, &key)?;
    cx.reply.array(hash.map_or(0, |hash| hash.len()));
    if let Some(hash) = hash {
        hash.for_each(|_, FieldValue { value, .. }| cx.reply.element(value));
    }
    Ok(())
}

/// Implements `HLEN key`. As in Redis and Valkey, it counts the expired fields that are still stored,
/// so it takes constant time.
pub fn hlen(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let fields = view(&mut cx.keys, &key)?.map_or(0, |hash| hash.stored_len());
    cx.reply.int(fields as i64);
    Ok(())
}

/// Implements `HSTRLEN key field`.
pub fn hstrlen(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let hash = view(&mut cx.keys, &key)?;
    let found = hash.and_then(|hash| hash.get(&hasher, args.at(2)));
    cx.reply.int(found.map_or(0, |found| found.value.text_len() as i64));
    Ok(())
}

/// Implements `HEXISTS key field`.
pub fn hexists(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let hasher = cx.keys.keyspace.hasher.clone();
    let hash = view(&mut cx.keys, &key)?;
    let found = hash.and_then(|hash| hash.get(&hasher, args.at(2)));
    cx.reply.int(found.is_some().into());
    Ok(())
}

/// Replies with an array of the values of `fields` in the hash at `key`, with null for each missing
/// or expired field.
#[inline]
pub(super) fn reply_values(cx: &mut Cx, key: &Key, fields: &Args) -> CommandResult {
    let hasher = cx.keys.keyspace.hasher.clone();
    let hash = view(&mut cx.keys, key)?;
    cost::check_elements(fields.len(), cost::LOOKUP, hash.map_or(0, |it| it.element_bytes()))?;
    cx.reply.array(fields.len());
    for name in fields.iter() {
        let found = hash.and_then(|hash| hash.get(&hasher, name));
        cx.reply.or_null(found.map(|found| found.value), Reply::element);
    }
    Ok(())
}

/// Looks up a hash whose fields will all be visited.
#[inline]
fn view_to_list<'k>(keys: &'k mut Keys, key: &Key) -> Result<Option<HashView<'k>>, Error> {
    let Some(hash) = view(keys, key)? else { return Ok(None) };
    cost::check_elements(hash.stored_len(), 2 * cost::READ, hash.element_bytes())?;
    Ok(Some(hash))
}

#[cfg(test)]
mod tests {
    use ringfort_resp::Protocol;

    use crate::testing::TestKeyspace;

    #[test]
    fn fields_are_read_in_both_encodings() {
        for entries in [512, 0] {
            let mut test = TestKeyspace::default();
            test.keyspace.settings.limits.hash_max_listpack_entries = entries;
            test.check(&[
                ("HSET h num -12345", "1"),
                ("HGET h num", "\"-12345\""),
                ("HGETALL h", r#"["num" "-12345"]"#),
                ("HKEYS h", r#"["num"]"#),
                ("HVALS h", r#"["-12345"]"#),
                ("HSTRLEN h num", "6"),
                ("HSTRLEN h none", "0"),
                ("HEXISTS h num", "1"),
                ("HEXISTS h none", "0"),
                ("HGET h none", "nil"),
                (r#"HSET h "" "" "#, "1"),
                ("HMGET h num none \"\"", r#"["-12345" nil ""]"#),
                ("HLEN h", "2"),
            ]);
        }
    }

    #[test]
    fn missing_key_is_empty_and_wrong_type_is_rejected() {
        let mut test = TestKeyspace::default();
        test.run("SET s v");
        let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        for (line, reply) in [
            ("HGET ? a", "nil"),
            ("HMGET ? a b", "[nil nil]"),
            ("HGETALL ?", "[]"),
            ("HKEYS ?", "[]"),
            ("HVALS ?", "[]"),
            ("HLEN ?", "0"),
            ("HSTRLEN ? a", "0"),
            ("HEXISTS ? a", "0"),
        ] {
            test.check(&[(&line.replace('?', "none"), reply), (&line.replace('?', "s"), wrong)]);
        }
    }

    #[test]
    fn hgetall_returns_a_map_in_resp3() {
        let mut test = TestKeyspace { protocol: Protocol::Resp3, ..TestKeyspace::default() };
        test.check(&[
            ("HSET h a 1", "1"),
            ("HGETALL h", r#"{"a" "1"}"#),
            ("HGETALL none", "{}"),
            ("HKEYS h", r#"["a"]"#),
            ("HGET h b", "nil"),
        ]);
    }
}
