//! The timeout argument of blocking commands such as BLPOP and XREAD BLOCK.

use ringfort_commands::table::{Command, WaitsFor};
use ringfort_resp::encode::write_command;
use ringfort_resp::text::number;

/// Returns the blocking command's timeout in milliseconds, or `None` if it blocks forever or its
/// timeout is invalid.
pub fn timeout_ms(command: &Command) -> Option<u64> {
    let value = number::parse_double(command.args.at(timeout_position(command)?))?;
    let ms = if counts_milliseconds(command) { value } else { value * 1000.0 };
    (ms > 0.0).then(|| ms.ceil() as u64)
}

/// Encodes the blocking command with its timeout replaced by `ms` milliseconds: at least 2, and
/// rounded up to whole seconds if it was given in whole seconds. Returns `None` if it has no
/// timeout argument.
pub fn with_timeout(command: &Command, ms: u64) -> Option<Vec<u8>> {
    let position = timeout_position(command)?;
    // A node that rounds the timeout down to 0 would block forever.
    let ms = ms.max(2);
    let timeout = if counts_milliseconds(command) {
        ms.to_string()
    } else if number::parse_integer(command.args.at(position)).is_some() {
        // Redis 5 accepts only whole seconds.
        ms.div_ceil(1000).to_string()
    } else {
        format!("{}.{:03}", ms / 1000, ms % 1000)
    };
    let words = command.args.iter().enumerate();
    let words = words.map(|(at, word)| if at == position { timeout.as_bytes() } else { word });
    let mut bytes = Vec::new();
    write_command(&mut bytes, words);
    Some(bytes)
}

fn counts_milliseconds(command: &Command) -> bool {
    reads_streams(command) || command.spec.waits_for == WaitsFor::Samples
}

fn reads_streams(command: &Command) -> bool {
    matches!(command.spec.waits_for, WaitsFor::Entries | WaitsFor::EntriesForGroup)
}

fn timeout_position(command: &Command) -> Option<usize> {
    let args = &command.args;
    if command.spec.waits_for == WaitsFor::Samples {
        return (4..args.len()).find(|at| args.is(at - 1, "block"));
    }
    if !reads_streams(command) {
        return Some(match command.spec.name {
            "blmpop" | "bzmpop" => 1,
            "blmovem" => 5,
            _ => args.len() - 1,
        });
    }
    let mut at = 1;
    let mut position = None;
    while at + 1 < args.len() && !args.is(at, "streams") {
        if args.is(at, "block") {
            position = Some(at + 1);
        }
        // A group or a consumer may be named like an option.
        at += if args.is(at, "group") { 3 } else { 1 };
    }
    position
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    #[test]
    fn the_timeout_is_found_and_replaced() {
        for (line, ms, shortened) in [
            ("BLPOP a b 5", Some(5000), "BLPOP a b 2"),
            ("BLMOVE a b LEFT LEFT 2.5", Some(2500), "BLMOVE a b LEFT LEFT 1.050"),
            (
                "BLMOVEM a b LEFT LEFT 5 COUNT 3 OBO",
                Some(5000),
                "BLMOVEM a b LEFT LEFT 2 COUNT 3 OBO",
            ),
            ("TS.READ block 0 BLOCK 7000 1", Some(7000), "TS.READ block 0 BLOCK 1050 1"),
            ("BZMPOP 0 1 a MIN", None, "BZMPOP 2 1 a MIN"),
            ("XREAD BLOCK 7000 STREAMS block 0", Some(7000), "XREAD BLOCK 1050 STREAMS block 0"),
            (
                "XREADGROUP BLOCK 9 GROUP block 1 STREAMS a >",
                Some(9),
                "XREADGROUP BLOCK 1050 GROUP block 1 STREAMS a >",
            ),
        ] {
            let args = OwnedArgs::new(line.split(' ').map(str::as_bytes));
            let command = Command::of(args.args()).unwrap();
            assert_eq!(timeout_ms(&command), ms, "{line}");
            let mut expected = Vec::new();
            write_command(
                &mut expected,
                shortened.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter(),
            );
            assert_eq!(with_timeout(&command, 1050), Some(expected), "{line}");
        }
    }
}
