//! Consistent hashing: which of several independent cache servers has a key. It is exactly the server that nutcracker
//! (twemproxy) would choose, so that keys written through nutcracker are found.
//!
//! A ring is built anew when a server is ejected or comes back. In between it is only read. Absent: IO, clocks, and the
//! decision which servers are alive.
//!
//! Source: twitter/twemproxy 0.5.0. `known_answers.rs` has where it puts keys.

mod hash_function;
#[cfg(test)]
mod known_answers;

use std::num::NonZeroU32;

pub use hash_function::HashFunction;

/// The default is nutcracker's: `fnv1a_64`, `ketama`, no hash tag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RingOptions {
    pub hash: HashFunction,
    pub distribution: Distribution,
    /// The two bytes between which a key has the part that is hashed. Both may be the same.
    pub hash_tag: Option<[u8; 2]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Distribution {
    /// Consistent hashing: a server that comes or goes moves few keys.
    #[default]
    Ketama,
    /// The hash modulo the sum of the weights.
    Modula,
    /// Any server that is alive, whatever its weight. Nutcracker draws one for each command, so nobody can tell where a
    /// key lies; here the key's hash draws, and it stays where it is.
    Random,
}

impl Distribution {
    pub const ALL: [Distribution; 3] =
        [Distribution::Ketama, Distribution::Modula, Distribution::Random];

    /// The one that a configuration calls `word`.
    pub fn named(word: &str) -> Option<Distribution> {
        Distribution::ALL.into_iter().find(|distribution| distribution.word() == word)
    }

    pub fn word(self) -> &'static str {
        match self {
            Distribution::Ketama => "ketama",
            Distribution::Modula => "modula",
            Distribution::Random => "random",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// As the configuration spells it, for keys follow the spelling; of a Unix socket, its path.
    pub host: String,
    /// 0 for a Unix socket.
    pub port: u16,
    pub name: Option<String>,
    /// At least 1, and less than 2³² for all servers of a pool together.
    pub weight: u32,
}

impl Server {
    /// What decides, with the weight, which keys are the server's. No two servers of a pool may have the same.
    pub fn ring_name(&self) -> String {
        /// Memcached's, which libmemcached leaves out of the name.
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
    /// A hash is taken modulo this before its place is looked up.
    modulus: Option<NonZeroU32>,
    /// In the order of their places.
    points: Vec<Point>,
}

/// The end of a stretch of hashes that are one server's. The first point's stretch begins after the last point.
#[derive(Clone, Copy, Debug)]
struct Point {
    place: u32,
    server: u32,
}

impl Ring {
    /// `is_alive` is asked for each index of `servers`. Nutcracker leaves a server out only with `auto_eject_hosts`.
    ///
    /// Cost: with ketama about forty MD5 digests for each server.
    pub fn new(options: RingOptions, servers: &[Server], is_alive: &dyn Fn(usize) -> bool) -> Ring {
        let alive = servers.iter().enumerate().filter(|(index, _)| is_alive(*index));
        let mut members: Vec<Member> = alive
            .map(|(index, server)| Member {
                name: server.ring_name(),
                weight: server.weight,
                server: index as u32,
            })
            .collect();
        // The order of the configuration has no say: nutcracker sorts the servers, short names first.
        members.sort_by(|one, other| {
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

    /// Whether a part of a key can decide where it lives.
    pub fn has_tags(&self) -> bool {
        self.hash_tag.is_some()
    }

    /// What stands between the first opening byte of the tag and the next closing one, if that is not empty, else the
    /// whole key.
    fn part_hashed<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let tagged = |[open, close]: [u8; 2]| {
            let rest = &key[key.iter().position(|byte| *byte == open)? + 1..];
            let length = rest.iter().position(|byte| *byte == close)?;
            (length > 0).then(|| &rest[..length])
        };
        self.hash_tag.and_then(tagged).unwrap_or(key)
    }
}

/// A server that is alive.
struct Member {
    name: String,
    weight: u32,
    /// Its index among all servers.
    server: u32,
}

/// Up to forty digests for each server of average weight, and four points of each digest.
fn ketama(members: &[Member]) -> Vec<Point> {
    if let [only] = members {
        // One point has all keys too, and spares them the hash.
        return vec![Point { place: 0, server: only.server }];
    }
    let total = members.iter().fold(0, |total: u32, member| total.saturating_add(member.weight));
    let mut points = Vec::with_capacity(members.len() * 160);
    for member in members {
        // In single precision and in this order: where that falls just short of a whole number, the server has one
        // digest less.
        let share = member.weight as f32 / total as f32;
        let digests = (share * 160.0 / 4.0 * members.len() as f32) as u32;
        for digest in 0..digests {
            let places = hash_function::md5_words(format!("{}-{digest}", member.name).as_bytes());
            points.extend(places.map(|place| Point { place, server: member.server }));
        }
    }
    // Of two points at one place the first has the keys, so the sort has to be stable.
    points.sort_by_key(|point| point.place);
    points
}

/// A stretch as long as its weight for each server, and the length of all.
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
    fn tag_is_what_first_stands_between_its_two_bytes() {
        check_tag(b"{}", "user:{7}:{8}", "7");
        check_tag(b"{}", "a}b{c}", "c");
        check_tag(b"{}", "{{a}}", "{a");
        check_tag(b"$$", "a$b$c$", "b");
        for whole in ["", "{", "{a", "a}", "{}{a}"] {
            check_tag(b"{}", whole, whole);
        }
    }

    #[test]
    fn pool_without_a_live_server_has_no_place_for_a_key() {
        for distribution in Distribution::ALL {
            assert_eq!(ring(distribution, &[1, 2], &|_| false).server_of(b"key"), None);
            assert_eq!(ring(distribution, &[], &|_| true).server_of(b"key"), None);
        }
    }

    #[test]
    fn last_live_server_has_every_key() {
        for distribution in Distribution::ALL {
            let ring = ring(distribution, &[1, 2, 3], &|server| server == 1);
            assert!((0..100_u32).all(|key| ring.server_of(&key.to_le_bytes()) == Some(1)));
        }
    }

    proptest! {
        /// The plain version of modula has an entry for each unit of weight.
        #[test]
        fn modula_counts_off_the_weights(
            weights in prop::collection::vec(1_u32..20, 1..9),
            key: Vec<u8>,
        ) {
            let entries = |(server, weight): (usize, &u32)| vec![server; *weight as usize];
            let entries: Vec<usize> = weights.iter().enumerate().flat_map(entries).collect();
            let hash = HashFunction::default().hash(&key) as usize;
            let ring = ring(Distribution::Modula, &weights, &|_| true);
            prop_assert_eq!(ring.server_of(&key), Some(entries[hash % entries.len()]));
        }

        /// The plain version of ketama walks up from the hash, past the end to the start, to the nearest point.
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
