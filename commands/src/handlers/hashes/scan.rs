//! HSCAN: iterates incrementally over the fields of a hash.

use ringfort_core::keyspace::scan::{ScanOptions, parse_cursor};
use ringfort_resp::args::Args;
use ringfort_resp::error::CommandResult;
use ringfort_store::Type;
use ringfort_store::values::hash::HashView;

use super::seen_from;
use crate::cost;
use crate::handlers::begin_scan_reply;
use crate::handlers::context::Cx;

/// Implements `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`. A hash in the compact
/// encoding is returned in one call. A field that exists throughout the iteration is returned at
/// least once.
pub fn hscan(cx: &mut Cx, args: &Args) -> CommandResult {
    let cursor = parse_cursor(args.at(2))?;
    let key = cx.keys.key(args.at(1));
    let seen_from = seen_from(&cx.keys);
    // For a missing key, the options are not validated.
    let Some(value) = cx.keys.read_collection(&key, Type::Hash)? else {
        begin_scan_reply(&mut cx.reply, 0, 0);
        return Ok(());
    };
    let (options, no_values) = ScanOptions::parse_with(&args.from(1), Some("novalues"), false)?;
    let hash = HashView::new(value, seen_from).expect("the type was checked");
    let visited = options.count.min(hash.stored_len());
    cost::check_elements(visited, cost::LOOKUP, hash.element_bytes())?;
    let reply = &mut cx.reply;
    // A page that doubled its way up would be copied once more. MATCH may leave most of it unused.
    const PAGE_BYTES_MAX: usize = 256 << 10;
    let mut found = Vec::with_capacity((2 * visited * hash.element_bytes()).min(PAGE_BYTES_MAX));
    let mut elements = 0;
    let mut page = ringfort_resp::Reply::new(&mut found, reply.protocol());
    let next = hash.scan(cursor, options.count, |name, value| {
        if name.with_bytes(|name| options.filter.matches(name)) {
            page.element(name);
            elements += 1;
            if !no_values {
                page.element(value);
                elements += 1;
            }
        }
    });
    begin_scan_reply(reply, next, elements);
    reply.raw(&found);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use crate::testing::TestKeyspace;

    #[test]
    fn small_hash_is_returned_in_one_call() {
        TestKeyspace::default().check(&[
            ("HSET h a 1 b 2 33 3", "3"),
            ("HSCAN h 0 COUNT 1", r#"["0" ["a" "1" "b" "2" "33" "3"]]"#),
            ("HSCAN h 0 MATCH 3*", r#"["0" ["33" "3"]]"#),
            ("HSCAN h 0 NOVALUES MATCH [ab]", r#"["0" ["a" "b"]]"#),
            ("HSCAN h 0 MATCH", "-ERR syntax error"),
            ("HSCAN h 0 COUNT 0", "-ERR syntax error"),
            ("HSCAN h 0 COUNT x", "-ERR value is not an integer or out of range"),
            ("HSCAN h x", "-ERR invalid cursor"),
            ("HSCAN none 0 MATCH", r#"["0" []]"#),
            ("SET s v", "OK"),
            ("HSCAN s 0", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    #[test]
    fn large_hash_is_paged_and_skips_expired_fields() {
        let mut test = TestKeyspace::default();
        for field in 0..1000 {
            test.run(&format!("HSET h f{field} {field}"));
        }
        test.run("HPEXPIRE h 5 FIELDS 2 f1 f2");
        test.now += 6;
        let (mut cursor, mut seen, mut calls) = ("0".to_owned(), HashSet::new(), 0);
        loop {
            let reply = test.run(&format!("HSCAN h {cursor} COUNT 50 NOVALUES"));
            let (next, page) = reply[2..].split_once("\" [").expect("a cursor and a page");
            seen.extend(page.trim_matches(']').split(' ').map(str::to_owned));
            cursor = next.to_owned();
            calls += 1;
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(seen.len(), 998);
        assert!(!seen.contains("\"f1\""));
        assert!((10..=20).contains(&calls), "{calls} calls");
        test.run("HSCAN h 281474976710656 COUNT 10");
        test.run("HSCAN h 18446744073709551615 COUNT 10");
    }
}
