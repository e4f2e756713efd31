//! Parses the slot map of a Redis Cluster from CLUSTER SLOTS replies and from MOVED and ASK
//! redirections.

use ringfort_resp::slot::SLOTS;
use ringfort_resp::text::plain::is_plain;
use ringfort_resp::{RemoteError, Value};
use ringfort_sort::ColdSort;

/// The host and port on which a node accepts client connections.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Address {
    pub host: String,
    pub port: u16,
}

impl std::fmt::Display for Address {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.host.contains(':') {
            true => write!(out, "[{}]:{}", self.host, self.port),
            false => write!(out, "{}:{}", self.host, self.port),
        }
    }
}

impl Address {
    /// Parses `host:port`. An IPv6 address may be written with or without brackets.
    pub fn parse(text: &str) -> Option<Address> {
        let (host, port) = text.rsplit_once(':')?;
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        named(host, port.parse::<u16>().ok()?.into())
    }
}

/// A range of slots, with the primary and the replicas that serve it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotRange {
    pub first: u16,
    pub last: u16,
    pub primary: Address,
    pub replicas: Vec<Address>,
}

/// Parses a CLUSTER SLOTS reply into sorted slot ranges, or returns `None` if it is malformed.
/// `asked` is the node that replied; its host is used for entries that have none.
pub fn read(reply: &Value, asked: &Address) -> Option<Vec<SlotRange>> {
    let Value::Array(ranges) = reply else { return None };
    let mut read: Vec<SlotRange> =
        ranges.iter().map(|entry| range(entry, asked)).collect::<Option<_>>()?;
    read.cold_sort_by_key(|range| range.first);
    Some(read)
}

fn range(range: &Value, asked: &Address) -> Option<SlotRange> {
    let [Value::Integer(first), Value::Integer(last), primary, replicas @ ..] = range.members()
    else {
        return None;
    };
    let slot = |number: i64| u16::try_from(number).ok().filter(|slot| usize::from(*slot) < SLOTS);
    let first = slot(*first)?;
    let last = slot(*last)?;
    let replicas = replicas.iter().map(|node| address(node, asked)).collect::<Option<_>>()?;
    (first <= last).then_some(SlotRange {
        first,
        last,
        primary: address(primary, asked)?,
        replicas,
    })
}

fn address(node: &Value, asked: &Address) -> Option<Address> {
    let [host, Value::Integer(port), ..] = node.members() else { return None };
    let host = if *host == Value::Null { "" } else { std::str::from_utf8(host.bytes()?).ok()? };
    // Nodes that do not know their own address report an empty host or `?`.
    named(if matches!(host, "" | "?") { &asked.host } else { host }, *port)
}

fn named(host: &str, port: i64) -> Option<Address> {
    let port = u16::try_from(port).ok().filter(|port| *port > 0)?;
    // Reject special characters, because addresses are written to the log and to INFO.
    is_plain(host).then(|| Address { host: host.to_owned(), port })
}

/// Parses a RESP redirection error into its slot and target address. `code` is the expected one,
/// `Moved` or `Ask`; any other error gives `None`. `asked` is the node that replied, whose host is
/// used if the error has none.
pub fn redirection(error: &[u8], code: RemoteError, asked: &Address) -> Option<(u16, Address)> {
    let mut words = std::str::from_utf8(error).ok()?.trim_end().split(' ').skip(1);
    if RemoteError::of(error.strip_prefix(b"-")?) != code {
        return None;
    }
    let slot = words.next()?.parse().ok().filter(|slot| usize::from(*slot) < SLOTS)?;
    let place = words.next()?;
    // A missing host means the host of the node that sent the redirection.
    let port = place.strip_prefix("?:").or(place.strip_prefix(':'));
    let address = match port.and_then(|port| port.parse().ok()) {
        Some(port) => named(&asked.host, port)?,
        None => Address::parse(place)?,
    };
    Some((slot, address))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_resp::{ReplyLimits, ReplyParser};

    use super::*;

    fn asked() -> Address {
        Address { host: "10.0.0.9".to_owned(), port: 7009 }
    }

    fn parsed(text: &str) -> Value {
        let parser = &mut ReplyParser::new(ReplyLimits::default());
        parser.next(&mut text.as_bytes()).unwrap().unwrap()
    }

    fn at(text: &str) -> Address {
        Address::parse(text).unwrap()
    }

    #[test]
    fn ranges_have_a_primary_and_replicas() {
        let reply = parsed(
            "*2\r\n*4\r\n:5461\r\n:16383\r\n*4\r\n$8\r\n10.0.0.2\r\n:7002\r\n$1\r\nb\r\n*0\r\n\
             *3\r\n$0\r\n\r\n:7003\r\n$1\r\nc\r\n*3\r\n:0\r\n:5460\r\n*3\r\n$-1\r\n:7001\r\n$1\r\na\r\n",
        );
        let expected = [
            SlotRange { first: 0, last: 5460, primary: at("10.0.0.9:7001"), replicas: vec![] },
            SlotRange {
                first: 5461,
                last: 16_383,
                primary: at("10.0.0.2:7002"),
                replicas: vec![at("10.0.0.9:7003")],
            },
        ];
        assert_eq!(read(&reply, &asked()), Some(expected.to_vec()));
        for nonsense in
            ["+OK\r\n", "*1\r\n:1\r\n", "*1\r\n*3\r\n:7\r\n:3\r\n*2\r\n$1\r\na\r\n:1\r\n"]
        {
            assert_eq!(read(&parsed(nonsense), &asked()), None, "{nonsense}");
        }
        assert_eq!(
            read(&parsed("*1\r\n*3\r\n:0\r\n:16384\r\n*2\r\n$1\r\na\r\n:1\r\n"), &asked()),
            None
        );
    }

    #[test]
    fn redirections_are_parsed() {
        let to = |error: &str, code| redirection(error.as_bytes(), code, &asked());
        assert_eq!(
            to("-MOVED 3999 127.0.0.1:6381\r\n", RemoteError::Moved),
            Some((3999, at("127.0.0.1:6381")))
        );
        assert_eq!(to("-ASK 1 ::1:6381\r\n", RemoteError::Ask), Some((1, at("[::1]:6381"))));
        assert_eq!(to("-MOVED 1 :6381\r\n", RemoteError::Moved), Some((1, at("10.0.0.9:6381"))));
        assert_eq!(to("-MOVED 1 ?:6381\r\n", RemoteError::Moved), Some((1, at("10.0.0.9:6381"))));
        assert_eq!(to("-ASK 1 a:1\r\n", RemoteError::Moved), None);
        assert_eq!(to("-MOVED 16384 a:1\r\n", RemoteError::Moved), None);
        assert_eq!(to("-MOVEDX\r\n", RemoteError::Moved), None);
    }

    proptest! {
        #[test]
        fn parsing_a_redirection_never_panics(error: Vec<u8>) {
            redirection(&error, RemoteError::Moved, &asked());
        }
    }
}
