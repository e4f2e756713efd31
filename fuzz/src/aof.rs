//! The AOF scanner and the manifest. The valid prefix of a file must not depend on how the file is
//! read, the request parser must accept that prefix, and a manifest must survive being written.

use std::hint::black_box;

use ringfort_replication::append_only::{
    AofPosition, Manifest, ScannedBytes, Scanner, damage, scan,
};
use ringfort_resp::{Batch, Limits, Parser};

use crate::{fixtures, split};

pub fn run(input: &[u8]) {
    black_box(scan::has_invalid_start(input));
    let valid_bytes = scan_file(&[input]).0;
    assert_eq!(valid_bytes, scan_file(&split::chunks(input)).0);
    black_box(damage::diagnose(&input[valid_bytes..]));

    // Truncating a file to its valid prefix must repair it.
    let (bytes, commands) = scan_file(&[&input[..valid_bytes]]);
    assert_eq!(bytes, valid_bytes);
    let parsed =
        Parser::default().parse(&commands, &Limits::default(), usize::MAX, &mut Batch::default());
    assert_eq!(parsed, (commands.len(), Ok(())));

    match Manifest::parse(input) {
        Ok(manifest) if manifest.is_empty() => {}
        Ok(manifest) => match Manifest::parse(manifest.to_string().as_bytes()) {
            Ok(again) => assert_eq!(again, manifest),
            // Escaping can make a line too long, but only for a name that no file can have.
            Err(error) => assert!(error.text.len() > 1024, "{error}"),
        },
        Err(error) => drop(black_box(error.to_string())),
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    const RELEASED: &str = "node/tests/released/d7f0f39/appendonlydir";
    let transaction = "*1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n*1\r\n$4\r\nEXEC\r\n";
    let position = format!("#PLACE:{}:10:0:00000000000000ff\r\n", "a".repeat(40));
    let mut seeds = vec![
        format!("#TS:1700000000\r\n{transaction}{position}").into_bytes(),
        b"# comment\nfile \"a b\\x41\" seq 1 type h\nfile c seq 2 type i more 1\n".to_vec(),
    ];
    seeds.extend(fixtures::read(RELEASED, ".aof"));
    seeds.extend(fixtures::read(RELEASED, ".manifest"));
    seeds
}

/// Runs the AOF scanner over a file that is given as `chunks`, up to the first error. Returns the
/// length of the file's valid prefix, and the scanned command bytes without the `#` annotation
/// lines. Asserts that each replication position annotation survives being written again.
fn scan_file(chunks: &[&[u8]]) -> (usize, Vec<u8>) {
    let (mut scanner, mut commands) = (Scanner::new(0), Vec::new());
    'file: for mut rest in chunks.iter().copied() {
        while !rest.is_empty() {
            let taken = match scanner.next(rest) {
                Ok(ScannedBytes::Commands(taken)) => {
                    commands.extend_from_slice(&rest[..taken]);
                    taken
                }
                Ok(ScannedBytes::Annotation(taken, line)) => {
                    let line = line.unwrap_or_default();
                    black_box(scan::parse_stamp(&line));
                    if let Some(position) = AofPosition::parse(&line) {
                        assert_eq!(AofPosition::parse(position.line().as_bytes()), Some(position));
                    }
                    taken
                }
                Err(_) => break 'file,
            };
            rest = &rest[taken..];
        }
    }
    (scanner.whole() as usize, commands)
}
