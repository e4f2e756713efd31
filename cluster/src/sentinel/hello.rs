//! Hello messages, through which sentinels discover each other. Every two seconds, each sentinel
//! publishes its own address and the primary's address on the data nodes that it monitors.
//!
//! A hello does not prove who sent it. Sentinels rely on the ACL check of the process on which it
//! was published.
//!
//! Source: Redis 7.2 and Valkey 9.1, which use the same format.

use ringfort_resp::text::plain::is_plain;

/// The Pub/Sub channel for hello messages, on data nodes and on other sentinels.
pub const CHANNEL: &str = ringfort_resp::SENTINEL_HELLO_CHANNEL;

/// A sentinel's announcement of itself, and of the address that it knows for one primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The IP address of the sentinel that sent a hello message, or its host name if the sentinels
    /// resolve names.
    pub host: String,
    pub port: u16,
    pub id: String,
    pub current_epoch: u64,
    /// The name under which the primary is monitored.
    pub primary: Vec<u8>,
    pub primary_host: String,
    pub primary_port: u16,
    /// The epoch of the failover that chose this primary. The hello with the highest one wins.
    pub config_epoch: u64,
}

impl Hello {
    /// Parses a sentinel's hello message. Returns `None` if it is malformed or has invalid values.
    pub fn read(message: &[u8]) -> Option<Hello> {
        let words: Vec<&[u8]> = message.split(|byte| *byte == b',').collect();
        let [host, port, id, current, primary, primary_host, primary_port, config] = words[..]
        else {
            return None;
        };
        // Only the name may have any bytes. Another invalid word fails the checks as an empty one.
        let [host, port, id, current, primary_host, primary_port, config] =
            [host, port, id, current, primary_host, primary_port, config]
                .map(|word| str::from_utf8(word).unwrap_or_default());
        let port_of = |word: &str| word.parse::<u16>().ok().filter(|port| *port > 0);
        // Epochs must fit in a signed 64-bit RESP integer.
        let epoch_of = |word: &str| word.parse::<i64>().ok()?.try_into().ok();
        if ![host, id, primary_host].into_iter().all(is_plain) {
            return None;
        }
        Some(Hello {
            host: host.to_owned(),
            port: port_of(port)?,
            id: id.to_owned(),
            current_epoch: epoch_of(current)?,
            primary: primary.to_owned(),
            primary_host: primary_host.to_owned(),
            primary_port: port_of(primary_port)?,
            config_epoch: epoch_of(config)?,
        })
    }

    /// Returns the PUBLISH command that sends this hello.
    pub fn publish_command(&self) -> [Vec<u8>; 3] {
        [b"PUBLISH".to_vec(), CHANNEL.as_bytes().to_vec(), self.message()]
    }

    fn message(&self) -> Vec<u8> {
        let before = format!("{},{},{},{},", self.host, self.port, self.id, self.current_epoch);
        let after = format!(",{},{},{}", self.primary_host, self.primary_port, self.config_epoch);
        [before.as_bytes(), &self.primary, after.as_bytes()].concat()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const REAL: &str =
        "127.0.0.1,7340,64986498649864986498649864986498649e8f2d,3,mym,127.0.0.1,7330,2";

    #[test]
    fn hello_round_trips() {
        let hello = Hello::read(REAL.as_bytes()).unwrap();
        assert_eq!((hello.port, hello.primary_port), (7340, 7330));
        assert_eq!((hello.current_epoch, hello.config_epoch), (3, 2));
        assert_eq!(hello.message(), REAL.as_bytes());
    }

    #[test]
    fn invalid_hellos_are_rejected() {
        for (from, to) in [
            (",2", ""),
            (",2", ",2,3"),
            (",2", ",-2"),
            (",2", ",18446744073709551615"),
            ("7340", "0"),
            ("7330", "99999"),
            ("127.0.0.1,7330", ",7330"),
            ("127.0.0.1,7330", "a\nsentinel monitor x,7330"),
        ] {
            assert_eq!(Hello::read(REAL.replace(from, to).as_bytes()), None, "{to}");
        }
    }

    proptest! {
        /// Regression: a hello carries a primary's name that is not UTF-8 unchanged.
        #[test]
        fn names_are_bytes(name: Vec<u8>) {
            let primary = name.into_iter().filter(|byte| *byte != b',').collect();
            let hello = Hello { primary, ..Hello::read(REAL.as_bytes()).unwrap() };
            prop_assert_eq!(Hello::read(&hello.message()), Some(hello));
        }

        #[test]
        fn random_bytes_never_panic(message: Vec<u8>) {
            let _ = Hello::read(&message);
        }

        #[test]
        fn changed_hellos_are_refused_or_keep_their_meaning(at in 0..REAL.len(), byte: u8) {
            let mut message = REAL.as_bytes().to_vec();
            message[at] = byte;
            if let Some(hello) = Hello::read(&message) {
                prop_assert_eq!(Hello::read(&hello.message()), Some(hello.clone()));
                prop_assert!(is_plain(&hello.host) && is_plain(&hello.id));
            }
        }
    }
}
