//! Random set and HyperLogLog commands produce the same replies and data as in Redis, and DUMP
//! payloads are compatible in both directions.

use crate::common::differential::compare;
use crate::common::set_commands::sets;
use crate::common::{Node, Random, Reply, Start};

#[test]
fn set_commands_match_redis_with_one_worker() {
    compare("sets", 1, 6, 3000, sets);
}

#[test]
fn set_commands_match_redis_with_four_workers() {
    compare("sets", 4, 6, 3000, sets);
}

#[test]
fn set_dumps_are_interchangeable_with_redis() {
    for workers in [1, 4] {
        let (ours, theirs) = (Node::ringfort(workers), Start::redis().node());
        let (mut ours, mut theirs) = (ours.connect(), theirs.connect());
        let mut random = Random::new(7);
        for (index, members) in [1, 3, 100, 128, 129, 512, 513, 5000].into_iter().enumerate() {
            for kind in ["integers", "texts", "both", "elements"] {
                let key = format!("{kind}:{index}");
                for _ in 0..members {
                    let number = random.between(-70_000, 70_000);
                    let member = match kind {
                        "integers" => number.to_string(),
                        "both" if number % 3 == 0 => number.to_string(),
                        _ => format!("member:{number}"),
                    };
                    let add = if kind == "elements" { "PFADD" } else { "SADD" };
                    assert!(!ours.call(&[add, &key, &member]).is_error());
                }
                let digest = ours.call(&["DEBUG", "DIGEST-VALUE", &key]);
                let payload = dumped(ours.call(&["DUMP", &key]));
                let restore = [&b"RESTORE"[..], key.as_bytes(), b"0", &payload];
                assert_eq!(theirs.call(&restore), Reply::ok(), "{key}");
                assert_eq!(theirs.call(&["DEBUG", "DIGEST-VALUE", &key]), digest, "{key}");
                let payload = dumped(theirs.call(&["DUMP", &key]));
                let back = [&b"RESTORE"[..], key.as_bytes(), b"0", &payload, b"REPLACE"];
                assert_eq!(ours.call(&back), Reply::ok(), "{key}");
                assert_eq!(ours.call(&["DEBUG", "DIGEST-VALUE", &key]), digest, "{key}");
                if kind == "elements" {
                    let counts = [&mut ours, &mut theirs].map(|one| one.call(&["PFCOUNT", &key]));
                    assert_eq!(counts[0], counts[1], "{key}");
                }
            }
        }
    }
}

fn dumped(reply: Reply) -> Vec<u8> {
    match reply {
        Reply::Bulk(payload) => payload,
        other => panic!("expected a payload, got {other}"),
    }
}
