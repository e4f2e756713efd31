//! Sends commands to a server in RESP2, and reads its replies.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use ringfort_health::Info;
use ringfort_resp::encode::write_command;
use ringfort_resp::{RemoteError, ReplyLimits, ReplyParser, Value};

use crate::transport::{NO_REPLY, Transport};
use crate::{Access, Address};

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The server replied with an error, or with something unexpected. The connection still works.
    #[error("{0}")]
    Refused(String),
    /// The credentials or the certificates are wrong, so another attempt would fail too.
    #[error("{0}")]
    Denied(String),
    /// The connection is unusable.
    #[error("{0}")]
    Fatal(String),
}

pub struct Connection {
    transport: Transport,
    parser: ReplyParser,
    /// The replies that have been parsed but not returned.
    replies: VecDeque<Value>,
}

impl Connection {
    /// Connects and authenticates.
    pub fn open(address: &Address, access: &Access) -> Result<Connection, Failure> {
        let transport = Transport::open(address, access)?;
        let parser = ReplyParser::new(ReplyLimits::default());
        let mut server = Connection { transport, parser, replies: VecDeque::new() };
        let password = access.password.as_deref();
        let greeting: Vec<&[u8]> = match (&access.user, password) {
            // A `nopass` user accepts any password.
            (Some(user), _) => vec![b"AUTH", user, password.unwrap_or_default()],
            (None, Some(password)) => vec![b"AUTH", password],
            (None, None) => vec![b"INFO", b"server"],
        };
        // A mismatch in the use of TLS shows only as a broken connection, at the first command.
        let hint = match access.tls {
            Some(_) => "if the server requires a client certificate, use --cert and --key",
            None => "if the server requires TLS, use rediss://",
        };
        let replies = server.pipeline(&[greeting]).map_err(|failure| match failure {
            Failure::Fatal(text) if text.starts_with(NO_REPLY) => Failure::Fatal(text),
            Failure::Denied(text) => Failure::Denied(format!("{text}; {hint}")),
            _ => Failure::Fatal(format!("{failure}; {hint}")),
        });
        match replies?.remove(0) {
            Value::Error(error) if RemoteError::of(&error) == RemoteError::NoAuth => {
                let text = "the server requires a password; put it in the URL, or see --help";
                Err(Failure::Denied(text.to_owned()))
            }
            // Other errors, such as that of `maxclients`, may be temporary.
            Value::Error(error) if RemoteError::of(&error) == RemoteError::WrongPassword => {
                Err(Failure::Denied(error_text(&error)))
            }
            Value::Error(error) => Err(Failure::Fatal(error_text(&error))),
            // Redis before 7.2 refuses this command.
            _ if access.keeps_idle_times => {
                server.pipeline(&[vec![b"CLIENT", b"NO-TOUCH", b"ON"]]).map(|_| server)
            }
            _ => Ok(server),
        }
    }

    /// Runs one command. An error reply is a failure.
    pub fn call(&mut self, command: &[&str]) -> Result<Value, Failure> {
        let parts = command.iter().map(|part| part.as_bytes()).collect();
        match self.pipeline(&[parts])?.remove(0) {
            Value::Error(error) => {
                Err(Failure::Refused(format!("{}: {}", command.join(" "), error_text(&error))))
            }
            reply => Ok(reply),
        }
    }

    /// Runs INFO. Fails if the server lacks `section`, for which it returns an empty text.
    pub fn info(&mut self, section: &str) -> Result<Info, Failure> {
        let info = text(&self.call(&["INFO", section])?).into_owned();
        if info.is_empty() {
            return Err(Failure::Refused(format!("INFO has no section {section}")));
        }
        Ok(Info::new(info))
    }

    /// Sends all `commands`, and returns one reply for each, including error replies.
    pub fn pipeline(&mut self, commands: &[Vec<&[u8]>]) -> Result<Vec<Value>, Failure> {
        let mut request = Vec::new();
        commands.iter().for_each(|parts| write_command(&mut request, parts.iter().copied()));
        self.send(&request)?;
        commands.iter().map(|_| self.receive()).collect()
    }

    /// Sends encoded commands without waiting for their replies.
    pub fn send(&mut self, request: &[u8]) -> Result<(), Failure> {
        self.transport.send(request).map_err(Failure::Fatal)
    }

    /// Waits for the next reply or message.
    pub fn receive(&mut self) -> Result<Value, Failure> {
        let invalid = |error| Failure::Fatal(format!("the server's reply is not RESP: {error}"));
        loop {
            if let Some(reply) = self.replies.pop_front() {
                return Ok(reply);
            }
            let received = self.transport.receive()?;
            let mut rest = &received[..];
            while let Some(reply) = self.parser.next(&mut rest).map_err(invalid)? {
                self.replies.push_back(reply);
            }
        }
    }

    /// Waits up to `time` for the start of a reply or message. Returns whether there is one.
    pub fn has_input_within(&mut self, time: Duration) -> bool {
        !self.replies.is_empty() || self.transport.has_input_within(time)
    }

    /// Waits for input that is not RESP, such as a snapshot. All replies must have been received.
    /// The result may be empty.
    pub fn receive_bytes(&mut self) -> Result<Vec<u8>, Failure> {
        self.transport.receive()
    }

    pub fn peer_ip(&self) -> IpAddr {
        self.transport.peer_ip()
    }
}

/// Returns the text of a string reply, or an empty text for other replies.
pub fn text(reply: &Value) -> Cow<'_, str> {
    String::from_utf8_lossy(reply.bytes().unwrap_or_default())
}

/// Returns an error reply's text without the arguments that it quotes, such as a password.
pub fn error_text(error: &[u8]) -> String {
    let error = String::from_utf8_lossy(error);
    format!("{:.300}", error.split(", with args").next().unwrap_or_default())
}
