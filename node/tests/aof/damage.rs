//! Truncated and corrupt AOFs. An incomplete tail left by a crash is dropped and logged; any other
//! corruption stops startup.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::common::append_only::{aof_directory, appending, files, kill, last_file, rewrite};
use crate::common::check::CheckDirectory;
use crate::common::client::{frame, words};
use crate::common::{Node, Random};

/// The bytes of a generated AOF, with the end offset of each entry. An entry is a command that
/// pushes one element to `list`, or a transaction that pushes it to `list` and `other`.
struct File {
    bytes: Vec<u8>,
    /// The end offset of each command or transaction in the generated AOF, preceded by 0.
    ends: Vec<usize>,
    /// The indexes of the generated AOF's entries that are transactions instead of single commands.
    transactions: Vec<usize>,
}

impl File {
    fn new(random: &mut Random, pieces: usize) -> File {
        let mut file = File { bytes: Vec::new(), ends: vec![0], transactions: Vec::new() };
        for piece in 0..pieces {
            let most = if random.one_in(20) { 30_000 } else { 60 };
            let length = random.below(most);
            let value = random.bytes(length);
            let push = |key: &str| frame(&[b"RPUSH", key.as_bytes(), value.as_slice()]);
            if random.one_in(3) {
                file.transactions.push(piece);
                let lines =
                    [frame(&["MULTI"]), push("list"), push("other"), frame(&["EXEC"])].concat();
                file.bytes.extend(lines);
            } else {
                file.bytes.extend(push("list"));
            }
            file.ends.push(file.bytes.len());
        }
        file
    }

    /// Returns the number of complete commands and transactions in the first `length` bytes of the
    /// AOF, and the end offset of the last one.
    fn whole(&self, length: usize) -> (usize, usize) {
        let pieces =
            self.ends.iter().rposition(|end| *end <= length).expect("`ends` starts with 0");
        (pieces, self.ends[pieces])
    }

    /// Returns the expected lengths of the lists `list` and `other` after loading the first
    /// `pieces` commands and transactions of the AOF.
    fn lengths(&self, pieces: usize) -> [i64; 2] {
        let transactions = self.transactions.iter().filter(|piece| **piece < pieces).count();
        [pieces as i64, transactions as i64]
    }
}

/// Starts a node with an AOF and kills it. Returns the node, and the path of the incremental AOF
/// file that it appends to after a restart.
fn killed() -> (Node, PathBuf) {
    let mut node = appending("everysec").in_memory().node();
    kill(&mut node);
    let path = last_file(&node);
    (node, path)
}

/// Writes `bytes` to the AOF at `path` and restarts the killed node. Asserts that it loads the
/// commands and transactions that are complete within the first `length` bytes of `file`, that it
/// logs and saves the dropped tail, and that a later write survives another restart. Leaves the
/// node killed. `what` labels failure messages.
#[track_caller]
fn starts_with(
    node: &mut Node,
    path: &PathBuf,
    file: &File,
    bytes: &[u8],
    length: usize,
    what: &str,
) {
    fs::write(path, bytes).unwrap();
    node.restart_without_retry();
    let (pieces, end) = file.whole(length);
    let mut client = node.connect();
    let lengths = ["LLEN list", "LLEN other"].map(|line| client.run(line).integer());
    assert_eq!(lengths, file.lengths(pieces), "{what}: {}", node.log());
    let dropped = bytes.len() - end;
    let told = format!("at offset {end}: removing {dropped} bytes");
    assert_eq!(node.log().contains(&told), dropped > 0, "{what}: {}", node.log());
    if dropped > 0 {
        let side_file = path.with_extension(format!("aof.cut-{end}"));
        assert!(fs::read(&side_file).unwrap() == bytes[end..], "{what}");
        fs::remove_file(side_file).unwrap();
    }
    // New writes must be appended right after the last complete piece.
    client.run("SET later value");
    kill(node);
    node.restart_without_retry();
    let mut client = node.connect();
    assert_eq!(client.run("GET later").text(), "value", "{what}");
    assert_eq!(client.run("LLEN list").integer(), lengths[0], "{what}");
    kill(node);
}

#[test]
fn truncated_aof_loads_up_to_the_last_complete_command() {
    let mut random = Random::new(11);
    let (mut node, path) = killed();
    for round in 0..24 {
        let file = File::new(&mut random, 300);
        // Every second iteration truncates inside a transaction.
        let length = match round % 2 {
            0 => random.below(file.bytes.len() + 1),
            _ => {
                let piece = *random.pick(&file.transactions);
                let (begin, end) = (file.ends[piece], file.ends[piece + 1]);
                begin + 1 + random.below(end - begin - 1)
            }
        };
        let what = format!("round {round}, truncated at {length}");
        starts_with(&mut node, &path, &file, &file.bytes[..length], length, &what);
    }
}

#[test]
fn a_tail_of_zeros_is_dropped() {
    let mut random = Random::new(12);
    let (mut node, path) = killed();
    for round in 0..12 {
        let file = File::new(&mut random, 300);
        let length = random.below(file.bytes.len() + 1);
        let mut bytes = file.bytes[..length].to_vec();
        let tail = 1 + random.below(40_000);
        let what = format!("round {round}, {tail} zero bytes after offset {length}");
        bytes.resize(length + tail, 0);
        starts_with(&mut node, &path, &file, &bytes, length, &what);
    }
}

/// Regression: corruption that a crash cannot cause must stop startup, report its cause, and leave
/// the file unchanged. `check --fix` repairs the file and saves the bytes that it removes.
#[test]
fn garbage_tail_stops_startup_until_fixed() {
    let (mut node, path) = killed();
    let set = frame(&words("SET key value"));
    let text = String::from_utf8(set.repeat(50)).unwrap();
    fs::write(&path, &text).unwrap();
    let gzipped = Command::new("gzip").arg("-c").arg(&path).output().unwrap().stdout;
    let not_a_command = "not the beginning of a command";
    let cases: [(&[u8], Vec<u8>, &str); 8] = [
        (b"", text.replace("\r\n", "\n").into(), "line endings are not CRLF"),
        (&set, text.replace("\r\n", "\r\r\n").into(), "line endings are not CRLF"),
        (b"", gzipped, "gzip-compressed"),
        (b"", b"<html>404</html>\n".into(), not_a_command),
        (&set, vec![0x93; 9000], not_a_command),
        (&set, b"*3\r\nSET".into(), not_a_command),
        (&set, b"\0\0\0\0alue\r\n".into(), not_a_command),
        (&set, [&frame(&["MULTI"]), &set[..], b"?"].concat(), not_a_command),
    ];
    let directory = aof_directory(&node);
    let (desk, directory) = (CheckDirectory::new(), directory.to_str().unwrap());
    for (valid, tail, cause) in cases {
        let bytes = [valid, &tail].concat();
        fs::write(&path, &bytes).unwrap();
        let (status, log) = appending("no").in_directory_of(&node).refused();
        assert!(!status.success() && log.contains(cause), "{log}");
        assert_eq!(fs::read(&path).unwrap(), bytes);
        desk.ours("ringfort", &["check", directory], "")
            .is(1, &[cause])
            .lacks("typical after a crash");
        let fixed = desk.ours("ringfort", &["check", "--fix", directory], "y\n");
        let saved = fixed.is(0, &[]).text.split("are saved in ").nth(1).unwrap().lines().next();
        assert_eq!(fs::read(saved.unwrap()).unwrap(), tail);
        assert_eq!(fs::read(&path).unwrap(), valid);
    }
    // One side file per truncation, plus the manifest, the base and the incremental file.
    assert_eq!(fs::read_dir(directory).unwrap().count(), 8 + 3);
    node.start_again();
    assert_eq!(node.connect().run("GET key").text(), "value");
}

#[test]
fn corruption_in_the_middle_stops_startup_and_reports_file_and_offset() {
    let mut random = Random::new(13);
    let (node, path) = killed();
    for round in 0..24 {
        let file = File::new(&mut random, 300);
        let piece = match round % 2 {
            0 => random.below(200),
            _ => *random.pick(&file.transactions[..50]),
        };
        let (begin, end) = (file.ends[piece], file.ends[piece + 1]);
        // Corrupt a length prefix.
        let signs = (begin..end).filter(|at| file.bytes[*at..].starts_with(b"$5\r\nRPUSH"));
        let signs: Vec<usize> = signs.collect();
        let at = *random.pick(&signs) + random.below(2);
        let mut bytes = file.bytes.clone();
        bytes[at] = *random.pick(b"\0x9");
        fs::write(&path, &bytes).unwrap();
        let (status, log) = appending("everysec").in_directory_of(&node).refused();
        let what = format!("round {round}, corrupted at {at}: {log}");
        assert!(!status.success(), "{what}");
        assert!(log.contains(path.file_name().unwrap().to_str().unwrap()), "{what}");
        assert!(log.contains(&format!("at offset {begin}")), "{what}");
        assert_eq!(fs::read(&path).unwrap(), bytes, "{what}");
    }
}

#[test]
fn truncated_base_stops_startup_even_without_later_writes() {
    let mut node = appending("no").option("--aof-use-rdb-preamble", "no").in_memory().node();
    node.connect().run("SET key value");
    rewrite(&mut node.connect());
    kill(&mut node);
    let base = &files(&aof_directory(&node))[0];
    let bytes = fs::read(base).unwrap();
    fs::write(base, &bytes[..bytes.len() - 3]).unwrap();
    let (status, log) = appending("no").in_directory_of(&node).refused();
    assert!(!status.success() && log.contains("not the last one"), "{log}");
}

#[test]
fn aof_load_truncated_no_rejects_a_truncated_file() {
    let (node, path) = killed();
    let bytes = [frame(&words("SET key value")), frame(&words("SET key other"))].concat();
    fs::write(&path, &bytes[..bytes.len() - 3]).unwrap();
    let start = || appending("everysec").in_directory_of(&node);
    let (status, log) = start().option("--aof-load-truncated", "no").refused();
    assert!(!status.success() && log.contains("Unexpected end of file"), "{log}");
    assert_eq!(start().node().connect().run("GET key").text(), "value");
}
