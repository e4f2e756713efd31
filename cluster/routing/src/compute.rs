//! Runs a command in the proxy, on copies of its keys. It uses a node's own handlers, so that the
//! replies and errors are the same.

use ringfort_commands::handlers::context::{Cx, Wait};
use ringfort_commands::table::{Command, Handler};
use ringfort_core::keyspace::keys::{Caller, Keys};
use ringfort_core::keyspace::view::Keyspace;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::{Protocol, Reply};
use ringfort_store::Hasher;

/// A temporary database.
pub struct Copies {
    keyspace: Keyspace,
    now_ms: i64,
}

impl Copies {
    /// `now_ms` is the Unix time with which commands run.
    pub fn new(hasher: Hasher, now_ms: i64) -> Copies {
        Copies { keyspace: Keyspace::new(hasher, 1, 1), now_ms }
    }

    /// Adds a key, whose value is the `payload` that DUMP has returned.
    pub fn add(&mut self, key: &[u8], payload: &[u8]) -> Result<(), Error> {
        let args = OwnedArgs::new([&b"RESTORE"[..], key, b"0", payload]);
        let restored = self.run(&Command::of(args.args())?, Protocol::Resp2);
        restored.map(drop).map_err(|error| {
            Error::text(format!("ERR the proxy cannot read a value of its backend: {}", error.0))
        })
    }

    /// Returns the reply to a command on keys, or else its request to block.
    pub fn run(
        &mut self,
        command: &Command,
        protocol: Protocol,
    ) -> Result<Result<Vec<u8>, Wait>, Error> {
        let Handler::Keys(handler) = command.spec.handler else { unreachable!("no data command") };
        let keyspace = &mut self.keyspace;
        let caller = Caller::default();
        let mut reply = Vec::new();
        let keys = Keys { keyspace, database: 0, now: self.now_ms, caller, first: None };
        let mut cx = Cx::new(keys, Reply::new(&mut reply, protocol));
        handler(&mut cx, &command.args)?;
        Ok(cx.wait.map_or(Ok(reply), Err))
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::{ReplyLimits, ReplyParser};

    use super::*;

    fn copies() -> Copies {
        Copies::new(Hasher::new([1, 2, 3, 4]), 1000)
    }

    fn run(copies: &mut Copies, line: &str) -> Result<Result<Vec<u8>, Wait>, Error> {
        let args = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        copies.run(&Command::of(args.args()).unwrap(), Protocol::Resp2)
    }

    #[test]
    fn commands_run_on_dumped_values() {
        let mut node = copies();
        let mut proxy = copies();
        for (key, line) in [("a", "SADD a 1 2"), ("b", "ZADD b 5 2"), ("c", "SET c 1")] {
            run(&mut node, line).unwrap().unwrap();
            let dumped = run(&mut node, &format!("DUMP {key}")).unwrap().unwrap();
            let dumped = ReplyParser::new(ReplyLimits::default()).next(&mut &dumped[..]);
            proxy.add(key.as_bytes(), dumped.unwrap().unwrap().bytes().unwrap()).unwrap();
        }
        let common = run(&mut proxy, "ZINTER 2 a b WITHSCORES");
        assert_eq!(common, Ok(Ok(b"*2\r\n$1\r\n2\r\n$1\r\n6\r\n".to_vec())));
        assert!(run(&mut proxy, "SUNION a c").unwrap_err().0.starts_with("WRONGTYPE"));
        assert!(proxy.add(b"d", b"not a payload").unwrap_err().0.contains("cannot read"));
    }

    #[test]
    fn a_blocking_command_reports_its_deadline() {
        assert_eq!(run(&mut copies(), "BLPOP a b 1.5").unwrap().unwrap_err().deadline, Some(2500));
        assert!(run(&mut copies(), "BLPOP a b -1").is_err());
    }
}
