//! Finds syntax and payload errors in a write command without touching the data.
//!
//! A replica or an AOF loader must not skip a write that it does not understand, such as one with
//! an option of a newer Redis. Handlers parse and execute in one function, so the command is run
//! against an empty database: an error there that does not concern a missing key is caused by the
//! arguments alone.

use ringfort_core::keyspace::keys::{Caller, Keys};
use ringfort_core::keyspace::view::Keyspace;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_resp::{Protocol, Reply};
use ringfort_store::Hasher;

use crate::handlers::context::Cx;
use crate::table::spec::Argument;
use crate::table::{Command, Flags, Handler, NodeCommand, SessionCommand, Spec};

/// Validates the arguments of commands by running them against an empty key space, which is reused
/// from one command to the next.
pub struct DryRun {
    keyspace: Keyspace,
    reply: Vec<u8>,
}

impl Default for DryRun {
    fn default() -> DryRun {
        let mut keyspace = Keyspace::new(Hasher::new([1, 2, 3, 4]), 1, 1);
        // SETRANGE and SETBIT would otherwise allocate up to their offset.
        keyspace.settings.string_bytes_max = 1 << 12;
        DryRun { keyspace, reply: Vec::new() }
    }
}

impl DryRun {
    /// Runs a write command against an empty scratch database, and returns its error if the
    /// arguments alone caused it, so that it would fail on any data. Commands that write no keys
    /// always pass.
    pub fn check(&mut self, command: &Command) -> Result<(), Error> {
        if !command.spec.flags.contains(Flags::WRITE) {
            return Ok(());
        }
        if matches!(command.spec.name, "xclaim" | "xautoclaim" | "xnack" | "xcfgset") {
            // These look up their stream or consumer group before they parse options.
            let (key, group) = (command.args.at(1), command.args.get(2).unwrap_or_default());
            let create = OwnedArgs::new([&b"XGROUP"[..], b"CREATE", key, group, b"0", b"MKSTREAM"]);
            self.run(&Command::of(create.args())?)?;
        }
        let result = self.run(command);
        for name in command.keys() {
            let key = self.keyspace.hasher.key(name);
            self.keyspace.databases[0].remove(&key);
        }
        // The scratch database has no keys and low limits, and its caller is not a primary.
        result.or_else(|error| match error.kind() {
            ErrorKind::State | ErrorKind::PrimaryOnlySyntax => Ok(()),
            _ => Err(error),
        })
    }

    fn run(&mut self, command: &Command) -> Result<(), Error> {
        let Handler::Keys(handler) = command.spec.handler else { return Ok(()) };
        let (keyspace, caller) = (&mut self.keyspace, Caller::default());
        let keys = Keys { keyspace, database: 0, now: 0, caller, first: None };
        self.reply.clear();
        let mut cx = Cx::new(keys, Reply::new(&mut self.reply, Protocol::Resp2));
        crate::cost::unlimited(|| handler(&mut cx, &command.args))
    }
}

/// Returns whether a replicated command's error of this `kind` means that this node cannot apply
/// the write. Covers the syntax and payload errors that a dry run does not find: those of commands
/// without keys, and those reported only when the key exists. A write that exceeds the size limit
/// of a collection is lost in the same way, and so is a transaction that is aborted.
pub fn is_unsupported_write(spec: &Spec, kind: ErrorKind) -> bool {
    use ErrorKind::{CollectionFull, ExecAbort, PrimaryOnlySyntax, State, Syntax};
    match spec.handler {
        Handler::Session(SessionCommand::Exec) => kind == ExecAbort,
        _ if !spec.flags.contains(Flags::WRITE) => false,
        // All other errors of FUNCTION concern its options, its code or its payload.
        Handler::Node(NodeCommand::Function) => kind != State,
        _ => matches!(kind, Syntax | PrimaryOnlySyntax | CollectionFull),
    }
}

/// Whether a command has keyword options or a payload, which is where newer servers extend
/// commands. Cheaper than a dry run, and false for the plain forms of the common writes.
pub fn has_options_or_payload(command: &Command) -> bool {
    fn has_token(argument: &Argument) -> bool {
        argument.token.is_some() || argument.children.iter().any(has_token)
    }
    let spec = command.spec;
    let has_optional = command.args.len() > spec.arity.unsigned_abs().into();
    let is_used = |argument: &&Argument| has_optional || !argument.optional;
    spec.name.starts_with("restore") || spec.docs.arguments.iter().filter(is_used).any(has_token)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::words;

    fn with_command<T>(line: &str, work: impl FnOnce(&Command) -> T) -> T {
        let args = OwnedArgs::new(words(line).iter().map(Vec::as_slice));
        work(&Command::of(args.args()).expect(line))
    }

    #[test]
    fn unknown_options_and_payloads_are_found() {
        let mut dry_run = DryRun::default();
        for line in [
            "SET k v NEW",
            "SET k v IFEQ",
            "BITOP NEW d a",
            "ZUNIONSTORE d 1 a AGGREGATE NEW",
            "ZADD z NEW 1 a",
            "HSETEX h FIELDS 1 f v NEW",
            "HPEXPIREAT h 1 FIELDS 1 f NEW",
            "PEXPIREAT k 1 NEW",
            "GEOSEARCHSTORE d s BYNEW 1 2 3 4",
            "RESTORE k 0 payload",
            "XADD s NEW 1-1 f v",
            "XTRIM s MAXLEN 1 NEW",
            "XNACK s g FAIL IDS 1 1-1 NEW",
            "XCFGSET s NEW 1",
            "XDELEX s NEW IDS 1 1-1",
            "MOVE k 1 NEW",
            "XCLAIM s g c 0 1-1 NEW",
            "XGROUP CREATE s g 0 NEW",
            "XSETID s 1-1 NEW 1",
            "LINSERT l NEW a b",
            "LMOVE a b LEFT NEW",
            "COPY a b NEW",
            "SORT l STORE d NEW",
            "BITFIELD k NEW u8 0 1",
        ] {
            assert!(with_command(line, |command| dry_run.check(command)).is_err(), "{line}");
            assert!(with_command(line, has_options_or_payload), "{line}");
        }
    }

    #[test]
    fn data_dependent_commands_pass_and_leave_no_keys() {
        let mut dry_run = DryRun::default();
        for line in [
            "SET k v PXAT 5",
            "LPUSH k a",
            "RENAME a b",
            "LSET l 5 v",
            "MOVE k 0",
            "COPY a a DB 3 REPLACE",
            "SETRANGE k 100000000 v",
            "BITFIELD k SET u8 4000000000000 1",
            "XADD s MAXLEN = 1 LIMIT 100 1-1 f v",
            "XTRIM s MINID = 1-1 LIMIT 100",
            "XADD s 1-1 f v",
            "XADD s 1-1 f v",
            "XCLAIM s g c 0 1-1 TIME 5 RETRYCOUNT 1 FORCE JUSTID LASTID 1-1",
            "XGROUP CREATE s g 0",
            "XGROUP CREATE s g 0 MKSTREAM",
            "XGROUP SETID s g 1-1 ENTRIESREAD 1",
            "XREADGROUP GROUP g c STREAMS s >",
            "XSETID s 1-1",
            "XADD s IDMP p i 1-1 f v",
            "XIDMPRECORD s p i 1-1",
            "XNACK s g FAIL IDS 1 1-1",
            "PFDEBUG TODENSE k",
            "ZRANGESTORE d s 0 -1",
            "GEORADIUSBYMEMBER g m 1 km STORE d",
            "BLPOP l 0",
        ] {
            assert_eq!(with_command(line, |command| dry_run.check(command)), Ok(()), "{line}");
            assert!(dry_run.keyspace.is_empty(), "{line}");
        }
    }

    #[test]
    fn the_error_kind_decides_whether_a_write_is_unsupported() {
        for (line, error, expected) in [
            ("FLUSHALL NEW", Error::SYNTAX, true),
            ("SADD s a", Error::COLLECTION_FULL, true),
            ("SADD s a", Error::WRONG_TYPE, false),
            ("SADD s a", Error::new("ERR syntax error"), false),
            ("RENAME a b", Error::NO_SUCH_KEY, false),
            ("XGROUP CREATE s g 0 NEW", Error::subcommand_arity("XGROUP", b"CREATE"), true),
            ("GET k", Error::SYNTAX, false),
            ("EXEC", Error::EXEC_ABORT, true),
            ("EXEC", Error::exec_abort("OOM"), true),
            ("EXEC", Error::EXEC_WITHOUT_MULTI, false),
            ("FUNCTION RESTORE payload", Error::BAD_PAYLOAD, true),
            ("FUNCTION DELETE name", Error::state("ERR Library not found"), false),
        ] {
            let spec = with_command(line, |command| command.spec);
            assert_eq!(is_unsupported_write(spec, error.kind()), expected, "{line}: {error:?}");
        }
    }

    #[test]
    fn handlers_mark_their_syntax_errors() {
        let mut dry_run = DryRun::default();
        for line in [
            "XADD s NEW f v",
            "XADD s IDMP p i IDMP p i * f v",
            "XTRIM s MAXLEN 1 MINID 1",
            "ZRANGESTORE d s 0 -1 LIMIT 0 1",
        ] {
            let error = with_command(line, |command| dry_run.check(command)).expect_err(line);
            assert_eq!(error.kind(), ErrorKind::Syntax, "{line}");
        }
    }

    #[test]
    fn plain_writes_have_no_options() {
        for line in ["SET k v", "DEL a b", "HSET h f v g w", "ZADD z 1 a", "INCR k"] {
            assert!(!with_command(line, has_options_or_payload), "{line}");
        }
    }
}
