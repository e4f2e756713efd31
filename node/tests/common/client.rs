//! A blocking RESP client over TCP, TLS or a Unix socket, with a deadline on every read.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use ringfort_tls::TlsContext;
use ringfort_tls::testing::{self, ClientStream};

use super::reply::{Reply, Source, decode};

/// The test client's connect, read and write timeout: the test fails if the server is silent for
/// this long. The value is generous because the server is a debug build and may share its CPUs.
pub const TIMEOUT: Duration = Duration::from_secs(60);

enum Stream {
    Tcp(TcpStream),
    Tls(Box<ClientStream<TcpStream>>),
    Unix(UnixStream),
}

pub struct Client {
    stream: Stream,
    received: Vec<u8>,
    consumed: usize,
}

impl Client {
    pub fn connect(address: SocketAddr) -> Client {
        Client::try_connect(address).unwrap_or_else(|error| panic!("connect {address}: {error}"))
    }

    pub fn try_connect(address: SocketAddr) -> io::Result<Client> {
        Client::over(TcpStream::connect_timeout(&address, TIMEOUT)?)
    }

    /// Speaks RESP on a connected socket. On an accepted one, it reads commands as replies.
    pub fn over(stream: TcpStream) -> io::Result<Client> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Client { stream: Stream::Tcp(stream), received: Vec::new(), consumed: 0 })
    }

    /// Wraps the connection in TLS. The handshake happens with the first command.
    pub fn with_tls(self, context: &TlsContext) -> Client {
        let Stream::Tcp(stream) = self.stream else { panic!("not plain TCP") };
        Client { stream: Stream::Tls(Box::new(testing::client(context, stream))), ..self }
    }

    pub fn connect_unix(path: &Path) -> Client {
        let stream = UnixStream::connect(path)
            .unwrap_or_else(|error| panic!("connect {}: {error}", path.display()));
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        Client { stream: Stream::Unix(stream), received: Vec::new(), consumed: 0 }
    }

    /// Sends raw bytes to the server.
    pub fn send(&mut self, bytes: &[u8]) {
        self.try_send(bytes).expect("send")
    }

    pub fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.stream {
            Stream::Tcp(stream) => stream.write_all(bytes),
            Stream::Tls(stream) => stream.write_all(bytes).and_then(|()| stream.flush()),
            Stream::Unix(stream) => stream.write_all(bytes),
        }
    }

    /// Sends a command without waiting for its reply.
    pub fn send_command<T: AsRef<[u8]>>(&mut self, arguments: &[T]) {
        self.send(&frame(arguments))
    }

    pub fn try_call<T: AsRef<[u8]>>(&mut self, arguments: &[T]) -> io::Result<Reply> {
        self.try_send(&frame(arguments))?;
        self.try_read()
    }

    pub fn call<T: AsRef<[u8]>>(&mut self, arguments: &[T]) -> Reply {
        self.try_call(arguments).unwrap_or_else(|error| panic!("{}: {error}", show(arguments)))
    }

    /// Runs a command written in redis-cli syntax and returns its reply.
    pub fn run(&mut self, line: &str) -> Reply {
        self.call(&words(line))
    }

    /// Sends all commands at once, then reads one reply for each.
    pub fn pipeline<T: AsRef<[u8]>>(&mut self, commands: &[Vec<T>]) -> Vec<Reply> {
        let mut bytes = Vec::new();
        for command in commands {
            bytes.extend_from_slice(&frame(command));
        }
        self.send(&bytes);
        commands.iter().map(|_| self.read()).collect()
    }

    pub fn read(&mut self) -> Reply {
        self.try_read().expect("read a reply")
    }

    pub fn try_read(&mut self) -> io::Result<Reply> {
        if self.consumed == self.received.len() || self.consumed > 1 << 20 {
            self.received.drain(..self.consumed);
            self.consumed = 0;
        }
        let mut at = self.consumed;
        let reply = decode(self, &mut at)?;
        self.consumed = at;
        Ok(reply)
    }

    /// Reads a reply, or returns `None` if none arrives within `wait`.
    pub fn read_within(&mut self, wait: Duration) -> Option<Reply> {
        self.set_read_timeout(wait);
        let answer = self.try_read();
        self.set_read_timeout(TIMEOUT);
        match answer {
            Ok(reply) => Some(reply),
            Err(error)
                if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) =>
            {
                None
            }
            Err(error) => panic!("read a reply: {error}"),
        }
    }

    /// Returns all remaining bytes until the server closes or resets the connection.
    pub fn read_to_close(&mut self) -> Vec<u8> {
        loop {
            match self.receive_some() {
                Ok(0) => break,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => break,
                Err(error) => panic!(
                    "expected the server to close the connection: {error}; received \"{}\"",
                    self.received[self.consumed..].escape_ascii()
                ),
            }
        }
        let rest = self.received[self.consumed..].to_vec();
        self.consumed = self.received.len();
        rest
    }

    /// Reads exactly `count` raw bytes.
    pub fn read_bytes(&mut self, count: usize) -> Vec<u8> {
        while self.received.len() - self.consumed < count {
            assert_ne!(self.receive_some().expect("read"), 0, "closed early");
        }
        let bytes = self.received[self.consumed..self.consumed + count].to_vec();
        self.consumed += count;
        bytes
    }

    pub fn shutdown_write(&mut self) {
        match &mut self.stream {
            Stream::Tcp(stream) => stream.shutdown(Shutdown::Write).unwrap(),
            Stream::Tls(stream) => {
                stream.conn.send_close_notify();
                stream.flush().unwrap();
            }
            Stream::Unix(stream) => stream.shutdown(Shutdown::Write).unwrap(),
        }
    }

    pub fn local_address(&self) -> SocketAddr {
        self.tcp().local_addr().unwrap()
    }

    /// Returns the underlying TCP socket. Panics for a Unix socket.
    pub fn tcp(&self) -> &TcpStream {
        match &self.stream {
            Stream::Tcp(stream) => stream,
            Stream::Tls(stream) => &stream.sock,
            Stream::Unix(_) => panic!("not a TCP connection"),
        }
    }

    pub fn set_read_timeout(&self, timeout: Duration) {
        match &self.stream {
            Stream::Tcp(_) | Stream::Tls(_) => self.tcp().set_read_timeout(Some(timeout)).unwrap(),
            Stream::Unix(stream) => stream.set_read_timeout(Some(timeout)).unwrap(),
        }
    }

    fn receive_some(&mut self) -> io::Result<usize> {
        let mut chunk = [0; 64 * 1024];
        let count = loop {
            let answer = match &mut self.stream {
                Stream::Tcp(stream) => stream.read(&mut chunk),
                Stream::Tls(stream) => stream.read(&mut chunk),
                Stream::Unix(stream) => stream.read(&mut chunk),
            };
            match answer {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                answer => break answer?,
            }
        };
        self.received.extend_from_slice(&chunk[..count]);
        Ok(count)
    }
}

impl Source for Client {
    fn bytes(&self) -> &[u8] {
        &self.received
    }

    fn receive(&mut self) -> io::Result<()> {
        if self.receive_some()? == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }
}

/// Encodes a command as a RESP array of bulk strings.
pub fn frame<T: AsRef<[u8]>>(arguments: &[T]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments {
        let argument = argument.as_ref();
        bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        bytes.extend_from_slice(argument);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Formats a command so that it can be pasted into redis-cli.
pub fn show<T: AsRef<[u8]>>(arguments: &[T]) -> String {
    let mut line = String::new();
    for argument in arguments {
        let argument = argument.as_ref();
        if !line.is_empty() {
            line.push(' ');
        }
        let plain = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\');
        if !argument.is_empty() && argument.iter().all(plain) {
            line.push_str(&String::from_utf8_lossy(argument));
        } else {
            line.push('"');
            for byte in argument {
                match byte {
                    b'"' | b'\\' => line.extend(['\\', *byte as char]),
                    b' '..=b'~' => line.push(*byte as char),
                    _ => line.push_str(&format!("\\x{byte:02x}")),
                }
            }
            line.push('"');
        }
    }
    line
}

/// Splits a line into arguments at spaces. A double-quoted argument may contain spaces and the
/// escapes `\xHH`, `\n`, `\r`, `\t`, `\\` and `\"`.
pub fn words(line: &str) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    let mut rest = line.trim().bytes().peekable();
    while let Some(first) = rest.next() {
        if first == b' ' {
            continue;
        }
        let mut word = Vec::new();
        if first != b'"' {
            word.push(first);
            word.extend(std::iter::from_fn(|| rest.next_if(|byte| *byte != b' ')));
            found.push(word);
            continue;
        }
        loop {
            match rest.next().expect("a closing quote") {
                b'"' => break,
                b'\\' => match rest.next().expect("an escaped byte") {
                    b'n' => word.push(b'\n'),
                    b'r' => word.push(b'\r'),
                    b't' => word.push(b'\t'),
                    b'x' => {
                        let hex = [rest.next().unwrap(), rest.next().unwrap()];
                        let hex = std::str::from_utf8(&hex).unwrap();
                        word.push(u8::from_str_radix(hex, 16).unwrap());
                    }
                    other => word.push(other),
                },
                other => word.push(other),
            }
        }
        found.push(word);
    }
    found
}

/// Runs a transcript and asserts each reply. A line that starts with `> ` is a command, and the
/// next line is its expected reply as [`Reply`] displays it. A trailing `...` matches any suffix.
/// Blank lines are ignored.
pub fn transcript(client: &mut Client, script: &str) {
    let mut command = None;
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if let Some(text) = line.strip_prefix("> ") {
            assert!(command.is_none(), "no reply given for {command:?}");
            client.send_command(&words(text));
            command = Some(text);
            continue;
        }
        let reply = client.read().to_string();
        let asked = command.take().unwrap_or("(one more reply)");
        match line.strip_suffix("...") {
            Some(start) => {
                assert!(reply.starts_with(start), "{asked}\n  expected {line}\n       got {reply}")
            }
            None => assert_eq!(reply, line, "{asked}\n  expected {line}\n       got {reply}"),
        }
    }
    assert!(command.is_none(), "no reply given for {command:?}");
}
