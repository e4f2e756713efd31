//! Splits a multi-key command into one command per node, and merges the replies into one.

use std::collections::HashMap;

use ahash::RandomState;
use ringfort_commands::table::spec::FindKeys;
use ringfort_commands::table::{Command, Split};
use ringfort_resp::encode::write_command;
use ringfort_resp::frame::members;
use ringfort_resp::text::number;

/// The RESP encoding of the OK reply.
const OK: &[u8] = b"+OK\r\n";

/// The part of a multi-key command, split by the proxy, that covers the keys of one slot or backend
/// server.
#[derive(Debug, PartialEq, Eq)]
pub struct CommandPart<P> {
    pub place: P,
    /// One part of a split multi-key command, RESP-encoded and ready to send to a backend.
    pub command: Vec<u8>,
}

/// Collects the replies to the parts of a split command and merges them.
#[derive(Debug)]
pub struct Gather {
    split: Split,
    /// For each key of a split multi-key command, in order, the index of the part that contains it.
    order: Vec<u32>,
    replies: Vec<Vec<u8>>,
    missing: usize,
}

/// Splits a multi-key command such as MGET into one part per destination. `place_of` maps a key to
/// its destination. Returns `None` if the command cannot be split or has the wrong number of
/// arguments.
pub fn take_apart<P: Copy + Eq + std::hash::Hash>(
    command: &Command,
    place_of: impl Fn(&[u8]) -> P,
) -> Option<(Vec<CommandPart<P>>, Gather)> {
    let Command { spec, args } = command;
    // The number of arguments per key, including the key itself.
    let step = match (spec.split, spec.keys.first()?.find) {
        (Split::Sum | Split::Elements | Split::Ok, FindKeys::Range { step, .. }) => {
            usize::from(step)
        }
        _ => return None,
    };
    if !(args.len() - 1).is_multiple_of(step) {
        return None;
    }
    let mut numbers: HashMap<P, u32, RandomState> = HashMap::default();
    let mut keys_in: Vec<(P, usize)> = Vec::new();
    let mut order = Vec::with_capacity(args.len());
    for key in command.keys() {
        let place = place_of(key);
        let number = *numbers.entry(place).or_insert_with(|| {
            keys_in.push((place, 0));
            keys_in.len() as u32 - 1
        });
        keys_in[number as usize].1 += 1;
        order.push(number);
    }
    let mut words: Vec<Vec<&[u8]>> =
        keys_in.iter().map(|(_, keys)| Vec::with_capacity(1 + keys * step)).collect();
    words.iter_mut().for_each(|words| words.push(args.at(0)));
    for (key, number) in order.iter().enumerate() {
        let first = 1 + key * step;
        words[*number as usize].extend((first..first + step).map(|at| args.at(at)));
    }
    let parts = keys_in.into_iter().zip(words).map(|((place, _), mut words)| {
        let mut command = Vec::new();
        // JSON.MGET has a path after its keys.
        words.extend(args.from(1 + order.len() * step).iter());
        write_command(&mut command, words.into_iter());
        CommandPart { place, command }
    });
    let parts: Vec<CommandPart<P>> = parts.collect();
    let missing = parts.len();
    Some((parts, Gather { split: spec.split, order, replies: vec![Vec::new(); missing], missing }))
}

impl Gather {
    /// Records the reply to one part. Once all parts have replied, returns the merged reply, or the
    /// first error among them.
    pub fn put(&mut self, part: usize, reply: &[u8]) -> Option<Vec<u8>> {
        self.replies[part] = reply.to_vec();
        self.missing -= 1;
        (self.missing == 0).then(|| self.whole())
    }

    fn whole(&self) -> Vec<u8> {
        if let Some(error) = self.replies.iter().find(|reply| reply.starts_with(b"-")) {
            return error.clone();
        }
        let is_array = |reply: &Vec<u8>| reply.starts_with(b"*");
        if self.split == Split::Elements && !self.replies.iter().all(is_array) {
            return b"-ERR a node did not reply with an array\r\n".to_vec();
        }
        match self.split {
            Split::Sum => {
                let numbers = self.replies.iter().filter_map(|reply| {
                    number::parse_integer(reply.strip_prefix(b":")?.strip_suffix(b"\r\n")?)
                });
                format!(":{}\r\n", numbers.sum::<i64>()).into_bytes()
            }
            Split::Elements => {
                let bytes: usize = self.replies.iter().map(Vec::len).sum();
                let mut whole = Vec::with_capacity(bytes + 16);
                whole.extend_from_slice(format!("*{}\r\n", self.order.len()).as_bytes());
                let mut members: Vec<_> = self.replies.iter().map(|reply| members(reply)).collect();
                for part in &self.order {
                    // If a node returned too few elements, the missing ones are nil.
                    let member = members[*part as usize].next();
                    whole.extend_from_slice(member.unwrap_or(b"$-1\r\n"));
                }
                whole
            }
            _ => OK.to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    fn apart(line: &str) -> Option<(Vec<CommandPart<u8>>, Gather)> {
        let owned = OwnedArgs::new(line.split(' ').map(str::as_bytes));
        let command = Command::of(owned.args()).expect("a command");
        // A key's first byte is its destination.
        take_apart(&command, |key| key[0])
    }

    #[track_caller]
    fn check(line: &str, parts: &[&str], replies: &[&str], whole: &str) {
        let (found, mut gather) = apart(line).expect("the command can be split");
        let expected: Vec<CommandPart<u8>> = parts
            .iter()
            .map(|part| {
                let words: Vec<&[u8]> = part.split(' ').map(str::as_bytes).collect();
                let mut command = Vec::new();
                write_command(&mut command, words.iter().copied());
                CommandPart { place: words[1][0], command }
            })
            .collect();
        assert_eq!(found, expected, "{line}");
        let mut last = None;
        for (part, reply) in replies.iter().enumerate().rev() {
            assert_eq!(last, None);
            last = gather.put(part, reply.as_bytes());
        }
        assert_eq!(
            String::from_utf8(last.expect("all replies have arrived")).unwrap(),
            whole,
            "{line}"
        );
    }

    #[test]
    fn commands_are_split_by_destination_and_replies_are_merged() {
        check(
            "mget a1 b1 a2 a1",
            &["mget a1 a2 a1", "mget b1"],
            &["*3\r\n$1\r\nx\r\n$-1\r\n$1\r\nx\r\n", "*1\r\n$1\r\ny\r\n"],
            "*4\r\n$1\r\nx\r\n$1\r\ny\r\n$-1\r\n$1\r\nx\r\n",
        );
        check(
            "MSET a1 1 b1 2 a2 3",
            &["MSET a1 1 a2 3", "MSET b1 2"],
            &["+OK\r\n", "+OK\r\n"],
            "+OK\r\n",
        );
        check("del a b c", &["del a", "del b", "del c"], &[":1\r\n", ":0\r\n", ":1\r\n"], ":2\r\n");
        check("exists a b", &["exists a", "exists b"], &[":1\r\n", "-ERR no\r\n"], "-ERR no\r\n");
    }

    #[test]
    fn atomic_and_malformed_commands_are_not_split() {
        assert!(apart("rename a b").is_none());
        assert!(apart("msetnx a 1 b 2").is_none());
        assert!(apart("mset a 1 b").is_none());
    }
}
