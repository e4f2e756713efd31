//! Loads RDB files from Redis and Valkey versions that Debian does not ship yet. The files are in
//! `tests/foreign`.
//!
//! `redis13.rdb` was saved by redis-server 8.6.2 and `redis14.rdb` by 8.8.0. The `by_hand` files
//! were edited manually: `redis17` is `redis14.rdb` plus the additions of Redis 8.10 and 8.12,
//! following their formats. `valkey81` was saved by valkey-server 9.1.2 and given the next version
//! number, which changes nothing for these types.

use crate::common::{Reply, Start};

#[test]
fn data_of_newer_versions_is_read() {
    let files: [(&str, &[u8]); 4] = [
        ("REDIS0013", include_bytes!("../foreign/redis13.rdb")),
        ("REDIS0014", include_bytes!("../foreign/redis14.rdb")),
        ("REDIS0017", include_bytes!("../foreign/redis17_by_hand.rdb")),
        ("VALKEY081", include_bytes!("../foreign/valkey81_by_hand.rdb")),
    ];
    for (magic, file) in files {
        assert!(file.starts_with(magic.as_bytes()));
        let node = Start::ringfort(2).with_file("dump.rdb", file).node();
        let mut client = node.connect();
        let mut check = |command: &str, expected: &str| {
            let reply = client.run(command).to_string().replace('"', "");
            assert_eq!(reply, expected, "{command} with {magic}");
        };
        for (command, expected) in [
            ("MGET text number later", "[hello, 42, value]"),
            ("PEXPIRETIME later", ":32503680000000"),
            ("LRANGE list 0 -1", "[a, b, c, 3, -70000]"),
            ("SORT numbers", "[1, 2, 70000]"),
            ("SORT words ALPHA", "[one, three, two]"),
            ("SORT large:set ALPHA", "[one, three, two]"),
            ("HMGET hash field other", "[value, 7]"),
            ("ZRANGE sorted 0 -1 WITHSCORES", "[three, -inf, one, 1, two, 2.5]"),
            ("HMGET small a b", "[1, 2]"),
            ("HPEXPIRETIME small FIELDS 2 a b", "[:32503680000000, :-1]"),
            ("HMGET large a b c", "[1, 2, 3]"),
            ("HPEXPIRETIME large FIELDS 3 a b c", "[:32503680000000, :32503680005000, :-1]"),
            (
                "XRANGE stream - +",
                "[[1-1, [name, first]], [2-1, [name, second]], [3-1, [name, third]]]",
            ),
            ("FCALL twice 0 21", ":42"),
        ] {
            check(command, expected);
        }
        // A released pending entry has no consumer and can be claimed immediately.
        let given_back = matches!(magic, "REDIS0014" | "REDIS0017");
        let pending =
            if given_back { "[:2, 1-1, 2-1, [[me, 1]]]" } else { "[:2, 1-1, 2-1, [[me, 2]]]" };
        check("XPENDING stream readers", pending);
        if given_back {
            check("XAUTOCLAIM stream readers other 100000000000 0 JUSTID", "[0-0, [1-1], []]");
        }
        if magic == "REDIS0017" {
            check("HMGET shared:listpack age name", "[42, Ada]");
            check("HMGET shared:array age name", "[7, Bob]");
            check("PEXPIRETIME shared:array", ":32503680000000");
            check("HGETALL shared:one", "[only, value]");
        }
        assert_eq!(client.run("SELECT 3"), Reply::ok());
        assert_eq!(client.run("GET elsewhere"), Reply::bulk("yes"));
    }
}
