//! Sends commands to the checked server in RESP2, and reads its replies.

use std::borrow::Cow;

use ringfort_resp::encode::write_command;
use ringfort_resp::{RemoteError, ReplyLimits, ReplyParser, Value};

use super::target::Target;
use super::transport::Transport;

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The server replied with an error, or with something unexpected. The connection still works.
    #[error("{0}")]
    Refused(String),
    /// The check cannot continue.
    #[error("{0}")]
    Fatal(String),
}

pub struct Connection {
    transport: Transport,
    parser: ReplyParser,
}

/// The text of an INFO section.
pub struct Info(String);

impl Connection {
    /// Connects and authenticates.
    pub fn open(target: &Target) -> Result<Connection, Failure> {
        let transport = Transport::open(target).map_err(Failure::Fatal)?;
        let mut server = Connection { transport, parser: ReplyParser::new(ReplyLimits::default()) };
        let password = target.password.as_deref();
        let greeting: Vec<&[u8]> = match (&target.user, password) {
            // A `nopass` user accepts any password.
            (Some(user), _) => vec![b"AUTH", user, password.unwrap_or_default()],
            (None, Some(password)) => vec![b"AUTH", password],
            (None, None) => vec![b"INFO", b"server"],
        };
        // A mismatch in the use of TLS shows only as a broken connection, at the first command.
        let hint = match target.tls {
            Some(_) => "if the server requires a client certificate, use --cert and --key",
            None => "if the server requires TLS, use rediss://",
        };
        let replies = server.pipeline(&[greeting]);
        let reply = replies.map_err(|it| Failure::Fatal(format!("{it}; {hint}")))?.remove(0);
        match reply {
            Value::Error(error) if RemoteError::of(&error) == RemoteError::NoAuth => {
                let text = "the server requires a password; put it in the URL or in REDISCLI_AUTH";
                Err(Failure::Fatal(text.to_owned()))
            }
            Value::Error(error) => Err(Failure::Fatal(error_text(&error))),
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
        Ok(Info(info))
    }

    /// Sends all `commands`, and returns one reply for each, including error replies.
    pub fn pipeline(&mut self, commands: &[Vec<&[u8]>]) -> Result<Vec<Value>, Failure> {
        let mut request = Vec::new();
        commands.iter().for_each(|parts| write_command(&mut request, parts.iter().copied()));
        self.transport.send(&request).map_err(Failure::Fatal)?;
        let invalid = |error| Failure::Fatal(format!("the server's reply is not RESP: {error}"));
        let mut replies = Vec::new();
        while replies.len() < commands.len() {
            let received = self.transport.receive().map_err(Failure::Fatal)?;
            let mut rest = &received[..];
            while let Some(reply) = self.parser.next(&mut rest).map_err(invalid)? {
                replies.push(reply);
            }
        }
        Ok(replies)
    }
}

impl Info {
    /// Iterates over the names and values of the fields.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields().find(|(own, _)| *own == name).map(|(_, value)| value)
    }
}

/// Returns the value of `name` in an INFO field of the form `name=value,name=value`.
pub fn attribute<'a>(field: &'a str, name: &str) -> Option<&'a str> {
    field.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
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
