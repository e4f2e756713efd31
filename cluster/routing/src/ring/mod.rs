//! Consistent hashing, which maps a key to one of several independent cache servers. It picks
//! exactly the server that nutcracker (twemproxy) would, so that keys written through nutcracker
//! are found.
//!
//! A ring is immutable, and is rebuilt when a server is ejected or returns. This module has no IO
//! or clock, and does not decide which servers are alive.
//!
//! Source: twitter/twemproxy 0.5.0. `known_answers.rs` records its key placements.

mod hash_function;
#[cfg(test)]
mod known_answers;

use std::num::NonZeroU32;

pub use hash_function::HashFunction;
use ringfort_sort::ColdSort;

/// How a ring hashes and distributes keys. The defaults are nutcracker's: `fnv1a_64`, `ketama`, no
/// hash tag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RingOptions {
    pub hash: HashFunction,
    pub distribution: Distribution,
    /// The opening and closing bytes that delimit the hashed part of a key. They may be equal.
    pub hash_tag: Option<[u8; 2]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Distribution {
    /// Consistent hashing: adding or removing a server remaps few keys.
    #[default]
    Ketama,
    /// A key's server is chosen by its hash modulo the sum of the servers' weights.
    Modula,
    /// Any live server, regardless of weight. Nutcracker picks one at random for each command, so a
    /// key has no fixed location. Here the key's hash picks the server, so its location is stable.
    Random,
}

impl Distribution {
    /// Returns the distribution whose configuration name is `word`.
    pub fn named(word: &str) -> Option<Distribution> {
        match word {
            "ketama" => Some(Distribution::Ketama),
            "modula" => Some(Distribution::Modula),
            "random" => Some(Distribution::Random),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The host exactly as configured, because key placement depends on the spelling. For a Unix
    /// socket, its path.
    pub host: String,
    /// The TCP port of a server on the hash ring, or 0 for a Unix socket.
    pub port: u16,
    pub name: Option<String>,
    /// The server's weight on the hash ring, at least 1. The weights of a pool must sum to less
    /// than 2³².
    pub weight: u32,
}

impl Server {
    /// Returns the name that, with the weight, determines the server's position on the ring: its
    /// configured name, or else one derived from its host and port. It must be unique within a
    /// pool.
    pub fn ring_name(&self) -> String {
        /// Memcached's default port, which libmemcached omits from the server name that it hashes
        /// onto the ring.
        const PORT_LEFT_OUT: u16 = 11211;
        match (&self.name, self.port) {
            (Some(name), _) => name.clone(),
            (None, PORT_LEFT_OUT) => self.host.clone(),
            (None, 0) => format!("{}:", self.host),
            (None, port) => format!("{}:{port}", self.host),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Ring {
    hash: HashFunction,
    hash_tag: Option<[u8; 2]>,
    /// If set, a key's hash is reduced modulo this value before it is looked up among the hash
    /// ring's points.
    modulus: Option<NonZeroU32>,
    /// The hash ring's points, sorted by position. Each ends a range of hashes that map to one
    /// server.
    points: Vec<Point>,
}

/// The inclusive end of a range of hashes that map to one server. The first point's range wraps
/// around from the last point.
#[derive(Clone, Copy, Debug)]
struct Point {
    place: u32,
    server: u32,
}

impl Ring {
    /// Builds a ring from the servers for whose index `is_alive` returns true. Nutcracker omits a
    /// server only with `auto_eject_hosts`.
    ///
    /// Cost: with ketama, about forty MD5 digests per server.
    pub fn new(options: RingOptions, servers: &[Server], is_alive: &dyn Fn(usize) -> bool) -> Ring {
        let alive = servers.iter().enumerate().filter(|(index, _)| is_alive(*index));
        let mut members: Vec<Member> = alive
            .map(|(index, server)| Member {
                name: server.ring_name(),
                weight: server.weight,
                server: index as u32,
            })
            .collect();
        // Configuration order is irrelevant: nutcracker sorts the servers by name, shortest first.
        members.cold_sort_by(|one, other| {
            (one.name.len(), &one.name).cmp(&(other.name.len(), &other.name))
        });
        let (modulus, points) = match options.distribution {
            Distribution::Ketama => (None, ketama(&members)),
            Distribution::Modula => stretches(&members, |member| member.weight),
            Distribution::Random => stretches(&members, |_| 1),
        };
        Ring { hash: options.hash, hash_tag: options.hash_tag, modulus, points }
    }

    /// The index of the key's server, or `None` if no server is alive.
    ///
    /// Cost: a hash of the key, and a binary search in about 160 points for each server.
    pub fn server_of(&self, key: &[u8]) -> Option<usize> {
        let first = match *self.points.as_slice() {
            [] => return None,
            [only] => return Some(only.server as usize),
            [first, ..] => first,
        };
        let hash = self.hash.hash(self.part_hashed(key));
        let place = self.modulus.map_or(hash, |modulus| hash % modulus);
        let next = self.points.partition_point(|point| point.place < place);
        Some(self.points.get(next).unwrap_or(&first).server as usize)
    }

    /// Whether a hash tag is configured, so that only part of a key may be hashed.
    pub fn has_tags(&self) -> bool {
        self.hash_tag.is_some()
    }

    /// Returns the part of the key between the tag's first opening byte and the next closing byte.
    /// Returns the whole key if there is no such part or it is empty.
    fn part_hashed<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let tagged = |[open, close]: [u8; 2]| {
            let rest = &key[key.iter().position(|byte| *byte == open)? + 1..];
            let length = rest.iter().position(|byte| *byte == close)?;
            (length > 0).then(|| &rest[..length])
        };
        self.hash_tag.and_then(tagged).unwrap_or(key)
    }
}

/// A live backend server on the consistent hashing ring, with its name and weight.
struct Member {
    name: String,
    weight: u32,
    /// The server's index among all configured servers.
    server: u32,
}

/// Computes the ketama points: up to forty MD5 digests for a server of average weight, and four
/// points per digest.
fn ketama(members: &[Member]) -> Vec<Point> {
    if let [only] = members {
        // A single point covers all keys, and lets lookups skip hashing.
        return vec![Point { place: 0, server: only.server }];
    }
    let total = members.iter().fold(0, |total: u32, member| total.saturating_add(member.weight));
    let mut points = Vec::with_capacity(members.len() * 160);
    for member in members {
        // Keep the single precision and this order of operations: when the result falls just short
        // of a whole number, the server gets one digest fewer.
        let share = member.weight as f32 / total as f32;
        let digests = (share * 160.0 / 4.0 * members.len() as f32) as u32;
        for digest in 0..digests {
            let places = hash_function::md5_words(format!("{}-{digest}", member.name).as_bytes());
            points.extend(places.map(|place| Point { place, server: member.server }));
        }
    }
    // If two points have the same position, the first gets the keys, so the sort must be stable.
    points.cold_sort_by_key(|point| point.place);
    points
}

/// Gives each server a range of hashes as long as its weight. Returns the total length and the
/// ranges' end points.
fn stretches(
    members: &[Member],
    weight: impl Fn(&Member) -> u32,
) -> (Option<NonZeroU32>, Vec<Point>) {
    let mut total: u32 = 0;
    let mut points = Vec::with_capacity(members.len());
    for member in members.iter().filter(|member| weight(member) > 0) {
        total = total.saturating_add(weight(member));
        points.push(Point { place: total - 1, server: member.server });
    }
    (NonZeroU32::new(total), points)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn servers(weights: &[u32]) -> Vec<Server> {
        let server = |(number, weight): (usize, &u32)| Server {
            host: format!("10.0.0.{}", number + 10),
            port: 6379,
            name: None,
            weight: *weight,
        };
        weights.iter().enumerate().map(server).collect()
    }

    fn ring(distribution: Distribution, weights: &[u32], is_alive: &dyn Fn(usize) -> bool) -> Ring {
        Ring::new(
            RingOptions { distribution, ..RingOptions::default() },
            &servers(weights),
            is_alive,
        )
    }

    fn check_tag(tag: &[u8; 2], key: &str, part: &str) {
        let options = RingOptions { hash_tag: Some(*tag), ..RingOptions::default() };
        let found = Ring::new(options, &[], &|_| true).part_hashed(key.as_bytes()).to_vec();
        assert_eq!(String::from_utf8(found).unwrap(), part, "{key}");
    }

    #[test]
    fn tag_is_the_text_between_the_first_delimiters() {
        check_tag(b"{}", "user:{7}:{8}", "7");
        check_tag(b"{}", "a}b{c}", "c");
        check_tag(b"{}", "{{a}}", "{a");
        check_tag(b"$$", "a$b$c$", "b");
        for whole in ["", "{", "{a", "a}", "{}{a}"] {
            check_tag(b"{}", whole, whole);
        }
    }

    #[test]
    fn pool_without_a_live_server_maps_no_key() {
        for distribution in [Distribution::Ketama, Distribution::Modula, Distribution::Random] {
            assert_eq!(ring(distribution, &[1, 2], &|_| false).server_of(b"key"), None);
            assert_eq!(ring(distribution, &[], &|_| true).server_of(b"key"), None);
        }
    }

    #[test]
    fn last_live_server_has_every_key() {
        for distribution in [Distribution::Ketama, Distribution::Modula, Distribution::Random] {
            let ring = ring(distribution, &[1, 2, 3], &|server| server == 1);
            assert!((0..100_u32).all(|key| ring.server_of(&key.to_le_bytes()) == Some(1)));
        }
    }

    proptest! {
        /// Compares modula with a naive table that has one entry per unit of weight.
        #[test]
        fn modula_distributes_by_weight(
            weights in prop::collection::vec(1_u32..20, 1..9),
            key: Vec<u8>,
        ) {
            let entries = |(server, weight): (usize, &u32)| vec![server; *weight as usize];
            let entries: Vec<usize> = weights.iter().enumerate().flat_map(entries).collect();
            let hash = HashFunction::default().hash(&key) as usize;
            let ring = ring(Distribution::Modula, &weights, &|_| true);
            prop_assert_eq!(ring.server_of(&key), Some(entries[hash % entries.len()]));
        }

        /// Compares ketama with a naive search for the next point at or above the hash, wrapping
        /// around.
        #[test]
        fn ketama_takes_the_next_point(
            weights in prop::collection::vec(1_u32..20, 2..9),
            key: Vec<u8>,
        ) {
            let ring = ring(Distribution::Ketama, &weights, &|_| true);
            let hash = HashFunction::default().hash(&key);
            let nearest = ring.points.iter().min_by_key(|point| point.place.wrapping_sub(hash));
            prop_assert_eq!(ring.server_of(&key), nearest.map(|point| point.server as usize));
        }
    }
}
