//! Pipelined GETs and SETs of numbered keys, with values of one size.
//!
//! Requests are copied from a template and replies are compared as bytes, so that even an
//! unoptimized build of this program sends millions of requests in seconds.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::ops::Range;

use crate::client::{Client, encode_command};
use crate::error::Failure;
use crate::server::Server;

const KEY: &[u8] = b"key:000000000000";
pub const KEY_BYTES: usize = KEY.len();

/// The maximum size in bytes of one pipelined batch of SETs. A larger value is a batch of its own.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_COMMANDS: usize = 1_000;

const OK: &[u8] = b"+OK\r\n";
const MISS: &[u8] = b"$-1\r\n";

/// A pre-encoded GET or SET command. The benchmark copies it for each request and fills in the
/// key's number.
pub struct Template {
    bytes: Vec<u8>,
    key_end: usize,
}

impl Template {
    pub fn get() -> Template {
        Template::new(&[b"GET", KEY])
    }

    pub fn set(value_bytes: usize) -> Template {
        Template::new(&[b"SET", KEY, &vec![b'x'; value_bytes]])
    }

    fn new(arguments: &[&[u8]]) -> Template {
        let (mut bytes, mut up_to_key) = (Vec::new(), Vec::new());
        encode_command(&mut bytes, arguments);
        encode_command(&mut up_to_key, &arguments[..2]);
        Template { bytes, key_end: up_to_key.len() - 2 }
    }

    pub fn append(&self, mut key: u64, out: &mut Vec<u8>) {
        let mut at = out.len() + self.key_end;
        out.extend_from_slice(&self.bytes);
        let out = out.as_mut_slice();
        while key > 0 {
            at -= 1;
            out[at] = b'0' + (key % 10) as u8;
            key /= 10;
        }
    }
}

pub struct Connection {
    server_name: String,
    stream: TcpStream,
    buffer: Vec<u8>,
    /// The range of the connection's receive `buffer` that holds reply bytes not yet consumed.
    unread: Range<usize>,
    oks: Vec<u8>,
}

impl Connection {
    /// Opens `workers` connections to `server`. Each worker gets one, because a node gives a new
    /// connection to the worker with the fewest.
    pub fn open_all(server: &Server, workers: usize) -> Result<Vec<Connection>, Failure> {
        (0..workers).map(|_| Connection::open(server)).collect()
    }

    pub fn open(server: &Server) -> Result<Connection, Failure> {
        let stream = Client::open(server.port)
            .map_err(Failure::io(format!("connecting to {}", server.name)))?;
        Ok(Connection {
            server_name: server.name.clone(),
            stream,
            buffer: vec![0; 1 << 20],
            unread: 0..0,
            oks: OK.repeat(BATCH_COMMANDS),
        })
    }

    /// Sets each key whose number is in `keys` to a value of `value_bytes` bytes, with pipelined
    /// SETs. Fails if a SET is refused.
    pub fn set_all(&mut self, keys: Range<u64>, value_bytes: usize) -> Result<(), Failure> {
        let set = Template::set(value_bytes);
        let batch = (BATCH_BYTES / set.bytes.len()).clamp(1, BATCH_COMMANDS);
        let mut request = Vec::new();
        for first in keys.clone().step_by(batch) {
            let end = keys.end.min(first + batch as u64);
            request.clear();
            (first..end).for_each(|key| set.append(key, &mut request));
            self.send(&request)?;
            self.expect_oks((end - first) as usize)?;
        }
        Ok(())
    }

    pub fn send(&mut self, request: &[u8]) -> Result<(), Failure> {
        self.stream.write_all(request).map_err(|error| self.failure(error))
    }

    /// Reads the replies to `count` SETs, and fails unless all are OK. `count` must not exceed
    /// [`BATCH_COMMANDS`].
    pub fn expect_oks(&mut self, count: usize) -> Result<(), Failure> {
        let bytes = count * OK.len();
        self.receive(bytes)?;
        let replies = &self.buffer[self.unread.start..][..bytes];
        if replies != &self.oks[..bytes] {
            return Err(self.unexpected_reply());
        }
        self.unread.start += bytes;
        Ok(())
    }

    /// Reads the reply to a GET, and returns true if the key existed. `hit_bytes` is the length of
    /// the whole RESP reply in that case.
    pub fn is_hit(&mut self, hit_bytes: usize) -> Result<bool, Failure> {
        self.receive(MISS.len())?;
        let buffer = self.buffer.as_slice();
        let (is_hit, bytes) = match (buffer[self.unread.start], buffer[self.unread.start + 1]) {
            (b'$', b'-') => (false, MISS.len()),
            (b'$', _) => (true, hit_bytes),
            _ => return Err(self.unexpected_reply()),
        };
        self.receive(bytes)?;
        self.unread.start += bytes;
        Ok(is_hit)
    }

    /// Reads from the socket until at least `bytes` unconsumed bytes are buffered.
    fn receive(&mut self, bytes: usize) -> Result<(), Failure> {
        while self.unread.end - self.unread.start < bytes {
            self.buffer.copy_within(self.unread.clone(), 0);
            self.unread = 0..self.unread.len();
            match self.stream.read(&mut self.buffer[self.unread.end..]) {
                Ok(0) => return Err(self.failure(io::ErrorKind::UnexpectedEof.into())),
                Ok(count) => self.unread.end += count,
                Err(error) => return Err(self.failure(error)),
            }
        }
        Ok(())
    }

    fn failure(&self, error: io::Error) -> Failure {
        Failure::server(&self.server_name, error.to_string())
    }

    fn unexpected_reply(&self) -> Failure {
        let replies = String::from_utf8_lossy(&self.buffer[self.unread.clone()]);
        let reply = replies.lines().find(|line| *line != "+OK").unwrap_or_default();
        Failure::server(&self.server_name, format!("unexpected reply: {reply:.100}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_gives_the_command_for_a_key() {
        let (mut requests, mut expected) = (Vec::new(), Vec::new());
        Template::get().append(0, &mut requests);
        Template::set(3).append(1_204, &mut requests);
        encode_command(&mut expected, &[b"GET", b"key:000000000000"]);
        encode_command(&mut expected, &[b"SET", b"key:000000001204", b"xxx"]);
        assert_eq!(requests, expected);
    }
}
