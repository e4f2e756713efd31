//! Makes the TTLs in a primary's stream absolute, for the AOF.
//!
//! Redis before 7 replicates a TTL as a duration, which would start again at each load of the AOF.

use ringfort_resp::args::Args;
use ringfort_resp::encode::write_command;
use ringfort_resp::text::number::parse_integer;
use ringfort_resp::{Batch, Limits, Parser};

const BATCH_COMMANDS: usize = 64;
const MS_PER_SECOND: i64 = 1000;

/// Returns the whole commands of `stream`, which were applied at `now_ms`, with absolute times.
/// Returns `None` if none of them has a relative TTL.
pub fn with_absolute_ttls(stream: &[u8], now_ms: i64) -> Option<Vec<u8>> {
    if !each_command(stream, |args| absolute_form(args, now_ms).is_some())? {
        return None;
    }
    let mut commands = Vec::with_capacity(stream.len());
    each_command(stream, |args| {
        match absolute_form(args, now_ms) {
            Some(command) => commands.extend(command),
            None => write_command(&mut commands, args.iter()),
        }
        false
    })?;
    Some(commands)
}

/// Calls `visit` until it returns true, and returns whether it has. Returns `None` if the rest of
/// `stream` cannot be parsed.
fn each_command(mut stream: &[u8], mut visit: impl FnMut(&Args) -> bool) -> Option<bool> {
    let mut batch = Batch::default();
    while !stream.is_empty() {
        batch.clear();
        let (span, _) = Parser::default().parse(stream, &Limits::NONE, BATCH_COMMANDS, &mut batch);
        if span == 0 {
            return None;
        }
        if (0..batch.len()).any(|at| visit(&batch.args(at, stream))) {
            return Some(true);
        }
        stream = &stream[span..];
    }
    Some(false)
}

/// Returns the encoded equivalent of a command with a valid relative TTL.
fn absolute_form(args: &Args, now_ms: i64) -> Option<Vec<u8>> {
    let (at, unit_ms) = find_ttl(args)?;
    let ttl = parse_integer(args.get(at)?).filter(|ttl| *ttl > 0)?;
    let time = ttl.checked_mul(unit_ms)?.checked_add(now_ms)?.to_string();
    let mut words: Vec<&[u8]> = args.iter().collect();
    words[at] = time.as_bytes();
    if args.is(0, "set") {
        words[at - 1] = b"PXAT";
    } else if args.is(0, "restore") {
        words.push(b"ABSTTL");
    } else if args.is(0, "expire") || args.is(0, "pexpire") {
        words[0] = b"PEXPIREAT";
    } else {
        words = vec![&b"SET"[..], args.at(1), args.get(3)?, &b"PXAT"[..], time.as_bytes()];
    }
    let mut command = Vec::new();
    write_command(&mut command, words.into_iter());
    Some(command)
}

/// Returns the index of the command's relative TTL, and its unit in milliseconds.
fn find_ttl(args: &Args) -> Option<(usize, i64)> {
    if args.is(0, "set") {
        let option = (3..args.len()).find(|at| args.is(*at, "ex") || args.is(*at, "px"))?;
        Some((option + 1, if args.is(option, "ex") { MS_PER_SECOND } else { 1 }))
    } else if args.is(0, "expire") || args.is(0, "setex") {
        Some((2, MS_PER_SECOND))
    } else if args.is(0, "restore") {
        (4..args.len()).all(|at| !args.is(at, "absttl")).then_some((2, 1))
    } else {
        (args.is(0, "pexpire") || args.is(0, "psetex")).then_some((2, 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(lines: &str) -> Vec<u8> {
        let mut stream = Vec::new();
        for line in lines.split("; ") {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            write_command(&mut stream, words.into_iter());
        }
        stream
    }

    #[test]
    fn durations_become_times() {
        for (relative, absolute) in [
            ("MULTI; set k ex NX ex 2; EXEC", "MULTI; set k ex NX PXAT 2005; EXEC"),
            ("SET k v PX 2; SETEX k 2 v", "SET k v PXAT 7; SET k v PXAT 2005"),
            ("PSETEX k 2 v", "SET k v PXAT 7"),
            ("EXPIRE k 2; PEXPIRE k 2", "PEXPIREAT k 2005; PEXPIREAT k 7"),
            ("RESTORE k 2 payload REPLACE", "RESTORE k 7 payload REPLACE ABSTTL"),
        ] {
            assert_eq!(with_absolute_ttls(&encoded(relative), 5), Some(encoded(absolute)));
        }
    }

    #[test]
    fn other_commands_need_no_copy() {
        let lines = "SET k ex; SET k v PXAT 9; RESTORE k 0 p; RESTORE k 9 p ABSTTL; SETEX k; \
                     SET k v EX; EXPIRE k 9223372036854775807; PING";
        assert_eq!(with_absolute_ttls(&encoded(lines), 5), None);
    }
}
