//! RDB files in Valkey 9.2's compressed envelope, at startup and in `ringfort check`.
//!
//! The fixtures hold an RDB that valkey-server 9.1.2 saved without a checksum. It was compressed
//! with Valkey 9.2's settings by `lz4 -B4 -BD -BX` and by `zstd`, and given the envelope's header.

use std::fs;

use crate::common::append_only::{appending, assert_survives_a_kill, run_all};
use crate::common::check::CheckDirectory;
use crate::common::client::frame;
use crate::common::{Node, Reply, Start};

const FILES: [(&str, &[u8]); 2] =
    [("LZ4", include_bytes!("fixtures/lz4.rdb")), ("Zstd", include_bytes!("fixtures/zstd.rdb"))];

fn assert_has_the_data(node: &Node) {
    let mut client = node.connect();
    assert_eq!(client.run("GET text"), Reply::bulk("hello"));
    assert_eq!(client.run("LRANGE list 0 -1").texts(), ["a", "b", "c"]);
    assert_eq!(client.run("HGET hash field"), Reply::bulk("value"));
    assert_eq!(client.run("GETRANGE long 1500000 -1"), Reply::bulk("end"));
}

#[test]
fn compressed_snapshot_is_loaded_and_checked() {
    for (codec, file) in FILES {
        assert_has_the_data(&Start::ringfort(4).with_file("dump.rdb", file).node());
        CheckDirectory::new()
            .check("backup", file)
            .is(0, &[codec, "1 hash, 1 list, 2 string", "checksum      valid"])
            .lacks("Warning");
    }
}

#[test]
fn compressed_aof_base_is_loaded_with_the_commands_after_it() {
    for (codec, file) in FILES {
        let desk = CheckDirectory::new();
        desk.put("aof/appendonly.aof.1.base.rdb", [file, &frame(&["SET", "first", "1"])].concat());
        desk.put("aof/appendonly.aof.1.incr.aof", frame(&["SET", "second", "2"]));
        desk.put(
            "aof/appendonly.aof.manifest",
            "file appendonly.aof.1.base.rdb seq 1 type b\n\
             file appendonly.aof.1.incr.aof seq 1 type i\n",
        );
        desk.ours("ringfort", &["check", "aof"], "").is(0, &[codec, "RDB preamble", "1 set"]);
        let directory = fs::canonicalize(desk.path(".")).unwrap();
        let start = appending("always").option("--dir", directory.to_str().unwrap());
        let mut node = start.option("--appenddirname", "aof").node();
        assert_has_the_data(&node);
        assert_eq!(node.connect().run("MGET first second").texts(), ["1", "2"]);
        run_all(&mut node.connect(), &["SET third 3"]);
        assert_survives_a_kill(&mut node);
    }
}

/// The damage is in the frame's last bytes, so the RDB in it is complete.
#[test]
fn damaged_envelope_stops_the_startup() {
    for (_, file) in FILES {
        let (last, truncated) = file.split_last().unwrap();
        for (damaged, told) in [
            (truncated.to_vec(), "compressed RDB truncated at offset"),
            ([truncated, &[!last]].concat(), "content checksum mismatch"),
        ] {
            let (_, log) = Start::ringfort(1).with_file("dump.rdb", &damaged).refused();
            assert!(log.contains(told), "{log}");
            CheckDirectory::new().check("dump.rdb", &damaged).is(1, &[told]);
        }
    }
}
