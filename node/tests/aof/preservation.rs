//! A node deletes or overwrites an AOF file only if it can prove that the file is obsolete.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::common::append_only::{
    aof_directory, appending, assert_survives_a_kill, files, kill, last_file, rewrite, run_all,
    wait_for_rewrite,
};
use crate::common::check::CheckDirectory;
use crate::common::client::frame;
use crate::common::{Node, Start, eventually};

const MANIFEST: &str = "appendonly.aof.manifest";

fn contents(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    entries
        .map(|it| (it.file_name().into_string().unwrap(), fs::read(it.path()).unwrap()))
        .collect()
}

/// Starts a node with an AOF, writes one key, and kills it. Returns the node, whose first
/// incremental AOF file holds that write.
fn killed() -> Node {
    let mut node = appending("no").in_memory().node();
    run_all(&mut node.connect(), &["SET key value"]);
    kill(&mut node);
    node
}

#[track_caller]
fn assert_refused_by_startup_and_check(node: &Node, reason: &str) {
    let directory = aof_directory(node);
    let before = contents(&directory);
    let (status, log) = appending("no").in_directory_of(node).refused();
    assert!(!status.success() && log.contains(reason), "{log}");
    let arguments = ["check", "--fix", directory.to_str().unwrap()];
    CheckDirectory::new().ours("ringfort", &arguments, "y\n").is(1, &[reason]);
    assert_eq!(contents(&directory), before);
}

/// Regression: if AOF files exist without a manifest, startup must fail instead of replacing them.
#[test]
fn files_without_a_manifest_stop_startup() {
    let mut node = killed();
    let (path, increment) = (aof_directory(&node).join(MANIFEST), last_file(&node));
    let manifest = fs::read(&path).unwrap();
    let reason = "is missing or names no files, but the directory holds appendonly.aof.1.base.rdb";
    for text in ["# nothing\n", "file appendonly.aof.1.incr.aof seq 1 type h\n"] {
        fs::write(&path, text).unwrap();
        assert_refused_by_startup_and_check(&node, reason);
    }
    fs::remove_file(&path).unwrap();
    assert_refused_by_startup_and_check(&node, reason);
    // A legacy file must not take the place of the missing manifest either.
    fs::write(node.directory().join("appendonly.aof"), frame(&["SET", "key", "old"])).unwrap();
    assert_refused_by_startup_and_check(&node, reason);
    fs::write(&path, manifest).unwrap();
    let compressed = increment.with_extension("aof.gz");
    fs::rename(&increment, &compressed).unwrap();
    assert_refused_by_startup_and_check(&node, "1.incr.aof: No such file");
    fs::rename(&compressed, &increment).unwrap();
    node.start_again();
    assert_eq!(node.connect().run("GET key").text(), "value");
}

/// Regression: an AOF whose base RDB file is empty must stop startup and fail `ringfort check`.
/// Such a file is a failed copy, not an empty database.
#[test]
fn an_empty_base_rdb_stops_startup() {
    let node = killed();
    fs::write(&files(&aof_directory(&node))[0], "").unwrap();
    assert_refused_by_startup_and_check(&node, "the base RDB is empty");
}

/// Regression: moving a single-file AOF from before Redis 7.0 into the AOF directory must not
/// overwrite a file there.
#[test]
fn legacy_file_does_not_overwrite_a_file_of_the_same_name() {
    let start = appending("no").in_memory();
    let mut node = start.with_file("appendonly.aof", &frame(&["SET", "key", "first"])).node();
    kill(&mut node);
    fs::remove_file(aof_directory(&node).join(MANIFEST)).unwrap();
    fs::write(node.directory().join("appendonly.aof"), frame(&["SET", "key", "second"])).unwrap();
    let before = contents(&aof_directory(&node));
    appending("no").in_directory_of(&node).refused();
    assert_eq!(contents(&aof_directory(&node)), before);
}

/// Regression: with an outdated AOF manifest, new files must not take the names of unlisted ones,
/// and a file that is listed both as data and as history must not be deleted.
#[test]
fn files_that_the_manifest_omits_or_lists_twice_are_kept() {
    let mut node = killed();
    let directory = aof_directory(&node);
    let unlisted =
        ["1.incr.aof", "2.base.rdb", "3.incr.aof"].map(|it| format!("appendonly.aof.{it}"));
    unlisted.iter().for_each(|name| fs::write(directory.join(name), name).unwrap());
    let base = "file appendonly.aof.1.base.rdb seq 1 type";
    fs::write(directory.join(MANIFEST), format!("{base} b\n{base} h\n")).unwrap();
    node.start_again();
    assert!(node.log().contains("does not list appendonly.aof.2.base.rdb"), "{}", node.log());
    run_all(&mut node.connect(), &["SET other value"]);
    assert_survives_a_kill(&mut node);
    assert_eq!(rewrite(&mut node.connect()), "ok");
    assert_survives_a_kill(&mut node);
    let after = contents(&directory);
    assert!(unlisted.iter().all(|name| after[name] == name.as_bytes()));
    assert_eq!(after.len(), unlisted.len() + 3);
}

/// Regression: a node that started with `appendonly no` never loaded the AOF, so its rewrite must
/// not delete those files.
#[test]
fn a_rewrite_keeps_an_aof_that_was_never_loaded() {
    for command in ["CONFIG SET appendonly yes", "BGREWRITEAOF"] {
        let old = killed();
        let (directory, legacy) = (aof_directory(&old), old.directory().join("appendonly.aof"));
        let mut node = Start::ringfort(1).in_directory_of(&old).node();
        let mut client = node.connect();
        run_all(&mut client, &[command]);
        assert_eq!(wait_for_rewrite(&mut client), "ok");
        assert_eq!(rewrite(&mut client), "ok");
        kill(&mut node);
        fs::rename(directory.join(format!("{MANIFEST}.replaced")), directory.join(MANIFEST))
            .unwrap();
        let mut node = appending("no").in_directory_of(&old).node();
        assert_eq!(node.connect().run("GET key").text(), "value");
        kill(&mut node);

        fs::remove_dir_all(&directory).unwrap();
        fs::write(&legacy, frame(&["SET", "key", "value"])).unwrap();
        let node = Start::ringfort(1).in_directory_of(&old).node();
        run_all(&mut node.connect(), &[command]);
        assert_eq!(wait_for_rewrite(&mut node.connect()), "ok");
        assert!(legacy.exists());
    }
}

#[test]
fn the_leftovers_of_a_first_rewrite_that_crashed_do_not_stop_startup() {
    let mut node = Start::ringfort(2).in_memory().node();
    let mut client = node.connect();
    let slow = "CONFIG SET rdb-key-save-delay 100000000";
    run_all(&mut client, &["SET saved 1", "SAVE", slow, "CONFIG SET appendonly yes"]);
    let increment = aof_directory(&node).join("appendonly.aof.1.incr.aof");
    eventually("writes reach the increment", || {
        run_all(&mut client, &["INCR unsaved"]);
        increment.metadata().ok().filter(|file| file.len() > 0)
    });
    kill(&mut node);
    assert!(!aof_directory(&node).join(MANIFEST).exists());
    let node = appending("no").in_directory_of(&node).node();
    assert_eq!(node.connect().run("KEYS *").texts(), ["saved"]);
    assert_eq!(contents(&aof_directory(&node)).len(), 3);
}

/// Regression: an operator who adds a backup's RDB file must learn that the AOF is loaded instead.
#[test]
fn an_rdb_file_that_is_newer_than_the_aof_causes_a_warning() {
    const WARNING: &str = "dump.rdb is newer than the AOF, but is not loaded";
    let mut node = appending("always").option("--save", "3600 1").node();
    run_all(&mut node.connect(), &["SET key value"]);
    node.signal(libc::SIGTERM);
    node.wait();
    node.start_again();
    assert!(!node.log().contains(WARNING), "{}", node.log());
    kill(&mut node);
    let path = node.directory().join("dump.rdb");
    fs::write(&path, fs::read(&path).unwrap()).unwrap();
    node.start_again();
    assert!(node.log().contains(WARNING), "{}", node.log());
}
