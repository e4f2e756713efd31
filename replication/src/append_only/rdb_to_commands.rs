//! Converts an RDB to commands that create the same data. This produces the AOF base with
//! `aof-use-rdb-preamble no`.
//!
//! The conversion is streaming, and needs memory for only one entry at a time.
//!
//! Source: the files that redis-server 7.0 writes.

use ringfort_core::propagation::recreate::{each_command, select};
use ringfort_resp::Value;
use ringfort_resp::encode::write_command;
use ringfort_store::rdb::DecodeContext;
use ringfort_store::rdb::module::INDEXES_AUX_FIELD;

use crate::rdb::{Entry, RdbError, RdbItem, Reader};

/// Commands converted from an RDB are emitted in chunks of about this many bytes.
const PIECE_BYTES: usize = 64 << 10;

/// A converter for one RDB, which is fed with chunks of any length.
pub struct RdbToCommands {
    reader: Reader,
    database: usize,
    commands: Vec<u8>,
}

impl RdbToCommands {
    /// Creates a converter from RDB to commands. `builder` is used to build each collection
    /// temporarily.
    pub fn new(builder: DecodeContext) -> RdbToCommands {
        RdbToCommands { reader: Reader::new(builder), database: 0, commands: Vec::new() }
    }

    /// Consumes the next bytes of the RDB, and converts its keys and functions to RESP commands
    /// that recreate them. Calls `write` whenever a chunk of commands is full, and at the end of
    /// the RDB.
    pub fn push(&mut self, bytes: &[u8], mut write: impl FnMut(&[u8])) -> Result<(), RdbError> {
        let RdbToCommands { reader, database, commands } = self;
        reader.push(bytes);
        while let Some(item) = reader.next()? {
            match item {
                RdbItem::Select { database: next } => {
                    select(commands, *database, next as usize);
                    *database = next as usize;
                }
                RdbItem::Function { source } => {
                    write_command(commands, [&b"FUNCTION"[..], b"LOAD", &source].into_iter());
                }
                RdbItem::Aux { name, value } if *name == *INDEXES_AUX_FIELD.as_bytes() => {
                    let catalog = Value::parse(&value);
                    for command in catalog.iter().flat_map(|reply| reply.members().iter().skip(2)) {
                        write_command(
                            commands,
                            command.members().iter().map(|word| word.bytes().unwrap_or_default()),
                        );
                    }
                }
                RdbItem::Entry(Entry { key, value, expire_at, .. }) => {
                    each_command(&key, &value.get(), expire_at, |words| {
                        write_command(commands, words.iter().copied());
                        if commands.len() >= PIECE_BYTES {
                            write(commands);
                            commands.clear();
                            commands.shrink_to(2 * PIECE_BYTES);
                        }
                    });
                }
                RdbItem::End => {
                    write(commands);
                    commands.clear();
                }
                RdbItem::Header { .. }
                | RdbItem::Aux { .. }
                | RdbItem::Definitions(_)
                | RdbItem::Resize { .. }
                | RdbItem::Empty { .. } => {}
            }
        }
        Ok(())
    }

    /// Checks, at the end of the input, that the RDB was complete and valid. If not, the commands
    /// converted from it are incomplete too.
    pub fn finish(&self) -> Result<(), RdbError> {
        self.reader.finish()
    }
}

#[cfg(test)]
mod tests {
    use ringfort_collections::Limits;
    use ringfort_store::rdb::entry::write_entry;
    use ringfort_store::rdb::{AccessHint, Format};
    use ringfort_store::{Hasher, StringValue, Value};

    use super::*;
    use crate::rdb::writer;

    fn transcript() -> RdbToCommands {
        RdbToCommands::new(DecodeContext {
            hasher: Hasher::new([1, 2, 3, 4]),
            limits: Limits::default(),
        })
    }

    fn add(rdb: &mut Vec<u8>, key: &str, value: &[u8], expire_at: Option<i64>) {
        let value = Value::String(StringValue::Bytes(value));
        let format = Format { version: 10, compress: false };
        write_entry(rdb, key.as_bytes(), &value, expire_at, AccessHint::None, format);
    }

    fn rdb() -> Vec<u8> {
        let mut rdb = Vec::new();
        writer::write_header(&mut rdb, 10);
        rdb.extend_from_slice(b"\xf5\x05#!lua");
        writer::write_select(&mut rdb, 0);
        add(&mut rdb, "a", b"b", None);
        writer::write_select(&mut rdb, 12);
        add(&mut rdb, "a", b"c", Some(1_700_000_000_000));
        writer::write_end(&mut rdb, None);
        rdb
    }

    #[test]
    fn rdb_is_converted_for_any_chunk_size() {
        let rdb = rdb();
        for piece in [1, 7, rdb.len()] {
            let mut transcript = transcript();
            let mut written = Vec::new();
            for bytes in rdb.chunks(piece) {
                transcript.push(bytes, |commands| written.extend_from_slice(commands)).unwrap();
            }
            assert_eq!(transcript.finish(), Ok(()));
            let expected = "*3\r\n$8\r\nFUNCTION\r\n$4\r\nLOAD\r\n$5\r\n#!lua\r\n\
                *3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n\
                *2\r\n$6\r\nSELECT\r\n$2\r\n12\r\n\
                *3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nc\r\n\
                *3\r\n$9\r\nPEXPIREAT\r\n$1\r\na\r\n$13\r\n1700000000000\r\n";
            assert_eq!(String::from_utf8_lossy(&written), expected);
        }
    }

    #[test]
    fn truncated_rdb_is_an_error() {
        let rdb = rdb();
        let mut transcript = transcript();
        transcript.push(&rdb[..rdb.len() - 9], |_| ()).unwrap();
        assert!(transcript.finish().is_err());
    }

    /// Converting an RDB of 1,000 keys that is pushed all at once emits the commands in chunks of
    /// bounded size.
    #[test]
    fn commands_are_emitted_in_bounded_chunks() {
        let mut rdb = Vec::new();
        writer::write_header(&mut rdb, 10);
        (0..1000).for_each(|key| add(&mut rdb, &key.to_string(), &[b'x'; 1000], None));
        writer::write_end(&mut rdb, None);
        let mut pieces = Vec::new();
        transcript().push(&rdb, |commands| pieces.push(commands.len())).unwrap();
        assert!(pieces.iter().sum::<usize>() > 1_000_000);
        assert!(pieces.iter().all(|piece| *piece < PIECE_BYTES + 2000), "{pieces:?}");
    }
}
