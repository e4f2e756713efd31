//! Pops and stream reads on keys of several backends, as commands on one key that never block.
//!
//! If such a pop blocked at several backends, more than one could remove an element, and the proxy
//! could crash before it had put the others back. So only one pop is in flight at a time.

use ringfort_commands::table::Command;
use ringfort_resp::Protocol;
use ringfort_resp::encode::{push_argument, push_line, write_command};

fn encoded<'w>(words: impl IntoIterator<Item = &'w [u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_command(&mut bytes, words.into_iter().collect::<Vec<_>>().into_iter());
    bytes
}

/// Returns whether `reply` says that a pop, XREAD or EXISTS has found nothing.
pub fn is_nothing(reply: &[u8]) -> bool {
    matches!(reply, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n" | b"*0\r\n" | b":0\r\n")
}

/// Returns the arguments before the keys of a valid `command`, and those after them.
fn around_keys<'a>(command: &Command<'a>) -> [Vec<&'a [u8]>; 2] {
    let first = command.key_positions().next().expect("the command has keys");
    let end = first + command.keys().len();
    [command.args.first(first).iter().collect(), command.args.from(end).iter().collect()]
}

/// Encodes the attempt of the valid pop `command` on `key`.
pub fn pop(command: &Command, key: &[u8]) -> Vec<u8> {
    let name = command.spec.name;
    let name = name.strip_prefix('b').unwrap_or(name).as_bytes();
    match name {
        b"lmpop" | b"zmpop" => {
            let [_, options] = around_keys(command);
            encoded([name, b"1", key].into_iter().chain(options))
        }
        _ => encoded([name, key]),
    }
}

/// Converts the `reply` to [`pop`], which has found something, into the reply to `command`.
pub fn popped(command: &Command, key: &[u8], reply: &[u8]) -> Vec<u8> {
    if reply.starts_with(b"-") || command.spec.name.ends_with("mpop") {
        return reply.to_vec();
    }
    let (count, rest) = reply.strip_prefix(b"*2\r\n").map_or((2, reply), |pair| (3, pair));
    let mut whole = Vec::new();
    push_line(&mut whole, b'*', count);
    push_argument(&mut whole, key);
    whole.extend_from_slice(rest);
    whole
}

/// Returns each key of a valid XREAD with its ID argument.
pub fn streams<'a>(command: &Command<'a>) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
    let [_, ids] = around_keys(command);
    command.keys().zip(ids)
}

/// Encodes the part of a valid XREAD for `key`, which starts after `id`.
pub fn read(command: &Command, key: &[u8], id: &[u8]) -> Vec<u8> {
    let [before, _] = around_keys(command);
    let options = before[1..].chunks(2).filter(|option| !option[0].eq_ignore_ascii_case(b"block"));
    encoded([before[0]].into_iter().chain(options.flatten().copied()).chain([key, id]))
}

/// Merges the replies to the parts of an XREAD that have found something, if there are any.
pub fn merge_reads(replies: &[Vec<u8>], protocol: Protocol) -> Option<Vec<u8>> {
    if let Some(error) = replies.iter().find(|reply| reply.starts_with(b"-")) {
        return Some(error.clone());
    }
    let mut whole = Vec::new();
    push_line(&mut whole, if protocol == Protocol::Resp2 { b'*' } else { b'%' }, replies.len());
    replies.iter().for_each(|reply| whole.extend_from_slice(&reply[b"*1\r\n".len()..]));
    replies.first().map(|_| whole)
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    fn args(line: &str) -> OwnedArgs {
        OwnedArgs::new(line.split(' ').map(str::as_bytes))
    }

    #[test]
    fn a_pop_is_tried_on_one_key_without_blocking() {
        for (line, attempt, reply, whole) in [
            ("BRPOP a b 0", "rpop b", "$1.x.", "*2.$1.b.$1.x."),
            ("BZPOPMIN a b 0", "zpopmin b", "*2.$1.x.,5.", "*3.$1.b.$1.x.,5."),
            ("BLMPOP 0 2 a b LEFT COUNT 3", "lmpop 1 b LEFT COUNT 3", "*2.:1.:2.", "*2.:1.:2."),
            ("ZMPOP 2 a b MAX", "zmpop 1 b MAX", "-NO.", "-NO."),
        ] {
            let line = args(line);
            let bytes = |text: &str| text.replace('.', "\r\n").into_bytes();
            let command = Command::of(line.args()).unwrap();
            assert_eq!(pop(&command, b"b"), encoded(args(attempt).args().iter()));
            assert_eq!(popped(&command, b"b", &bytes(reply)), bytes(whole));
        }
    }

    #[test]
    fn streams_are_read_one_by_one() {
        let line = args("XREAD BLOCK 5 COUNT 2 STREAMS a b 1 2");
        let command = Command::of(line.args()).unwrap();
        let (key, id) = streams(&command).last().unwrap();
        assert_eq!(
            read(&command, key, id),
            encoded(args("XREAD COUNT 2 STREAMS b 2").args().iter())
        );
        let replies = ["%1\r\nA", "%1\r\nB"].map(Vec::from);
        assert_eq!(merge_reads(&replies, Protocol::Resp3).unwrap(), b"%2\r\nAB");
        assert_eq!(merge_reads(&[], Protocol::Resp3), None);
    }
}
