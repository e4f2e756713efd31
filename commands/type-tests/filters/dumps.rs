//! Takes DUMP payloads apart and builds them.

use ringfort_commands::testing::TestKeyspace;
use ringfort_resp::args::OwnedArgs;
use ringfort_store::extension::Field;
use ringfort_store::rdb::input::Input;
use ringfort_store::rdb::{dump, length, string};

const MODULE_VALUE: u8 = 7;

#[derive(Clone, Debug, PartialEq)]
pub struct Dump {
    /// The type's name, and its version in the low ten bits.
    pub id: u64,
    pub fields: Vec<Field>,
}

impl Dump {
    /// Returns `None` for a value of a basic type.
    pub fn parse(payload: &[u8]) -> Option<Dump> {
        let input = &mut Input::new(payload.strip_prefix(&[MODULE_VALUE])?);
        let (id, mut fields) = (length::parse_plain(input).unwrap(), Vec::new());
        loop {
            fields.push(match length::parse_plain(input).unwrap() {
                0 => return Some(Dump { id, fields }),
                1 | 2 => Field::Integer(length::parse_plain(input).unwrap()),
                4 => Field::Double(f64::from_le_bytes(input.array().unwrap())),
                _ => Field::Bytes(string::parse_bytes(input).unwrap().into_owned()),
            });
        }
    }

    pub fn of(test: &mut TestKeyspace, key: &[u8]) -> Option<Dump> {
        Dump::parse(&last_bulk(test, &[b"DUMP", key], 1)?)
    }

    /// Stores the value at `key`, and returns RESTORE's reply.
    pub fn restore(&self, test: &mut TestKeyspace, key: &[u8]) -> String {
        let mut body = vec![MODULE_VALUE];
        length::write(&mut body, self.id);
        for field in &self.fields {
            match field {
                Field::Integer(number) => {
                    body.push(2);
                    length::write(&mut body, *number);
                }
                Field::Double(number) => body.extend([4].into_iter().chain(number.to_le_bytes())),
                Field::Bytes(bytes) => {
                    body.push(5);
                    string::write_plain(&mut body, bytes);
                }
            }
        }
        body.push(0);
        test.run_words(&[b"RESTORE", key, b"0", &dump::sealed(body, dump::VERSION), b"REPLACE"])
    }
}

/// Returns the bulk string that follows the first `lines` lines of a command's reply.
pub fn last_bulk(test: &mut TestKeyspace, words: &[&[u8]], lines: usize) -> Option<Vec<u8>> {
    let reply = test.run_for_bytes(&OwnedArgs::new(words.iter().copied()));
    Some(reply.splitn(lines + 1, |byte| *byte == b'\n').nth(lines)?.strip_suffix(b"\r\n")?.to_vec())
}
