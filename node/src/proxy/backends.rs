//! The nodes behind a proxy, from the configuration lines that begin with `backend`.

use std::ops::RangeInclusive;

use ringfort_proxy::cluster_slots::Address;
use ringfort_proxy::groups::{Group, SLOTS};
use ringfort_proxy::ring::{Distribution, HashFunction, RingOptions, Server};

use crate::config::OwnLine;

/// What a proxy stands in front of.
#[derive(Clone, Debug)]
pub struct Backends {
    pub kind: Kind,
    /// The default user where there is none.
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
    /// The same two for sentinels.
    pub sentinel_login: (Option<Vec<u8>>, Option<Vec<u8>>),
    /// How long a command may take, with all attempts, and how long a node may be silent that was asked.
    pub timeout_ms: u64,
    /// How many connections each core has to each node, for each protocol and database. Connections that one client needs for
    /// itself are not counted.
    pub connections: usize,
    pub reads: Reads,
}

#[derive(Clone, Debug)]
pub enum Kind {
    /// A Redis Cluster, with some of its nodes.
    Cluster(Vec<Address>),
    /// Nodes that know nothing of each other, each with its part of the keys.
    Ring {
        options: RingOptions,
        servers: Vec<Server>,
        /// A node that does not answer is put out until it does again.
        ejects: bool,
    },
    /// Groups of a primary and its replicas, which share slots that can be moved.
    Groups {
        groups: Vec<GroupLine>,
        /// They know the primaries of groups that have a name in place of an address.
        sentinels: Vec<Address>,
    },
}

#[derive(Clone, Debug)]
pub struct GroupLine {
    pub group: Group,
    pub primary: Primary,
    /// What it has while nothing is stored about that.
    pub slots: Vec<RangeInclusive<u16>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Primary {
    At(Address),
    /// As sentinels call it.
    Named(String),
}

/// Which nodes of a cluster serve commands that only read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reads {
    #[default]
    Primary,
    /// The nearest replica, else the primary.
    Replica,
    /// Whichever is nearest.
    Nearest,
}

/// A line that cannot be followed; `None`: what is missing.
#[derive(Debug, PartialEq, Eq)]
pub struct BadLine {
    pub at: Option<usize>,
    pub reason: String,
}

pub fn read(lines: &[OwnLine]) -> Result<Backends, BadLine> {
    let mut seeds = Vec::new();
    // Nutcracker's own default would put most keys of a common form on one server.
    let mut options = RingOptions { hash: HashFunction::Murmur, ..RingOptions::default() };
    let (mut servers, mut ejects) = (Vec::new(), false);
    let (mut groups, mut sentinels) = (Vec::<GroupLine>::new(), Vec::new());
    let mut backends = Backends {
        kind: Kind::Cluster(Vec::new()),
        user: None,
        password: None,
        sentinel_login: (None, None),
        timeout_ms: 5000,
        connections: 1,
        reads: Reads::default(),
    };
    for (at, line) in lines.iter().enumerate() {
        let bad = |reason: String| BadLine { at: Some(at), reason };
        let words: Vec<&str> = line.words.iter().map(String::as_str).collect();
        match words[..] {
            ["cluster", ref nodes @ ..] if !nodes.is_empty() => {
                seeds.extend(addresses(nodes).map_err(bad)?);
            }
            ["sentinels", ref nodes @ ..] if !nodes.is_empty() => {
                sentinels.extend(addresses(nodes).map_err(bad)?);
            }
            ["group", number, primary, ref slots @ ..] => {
                let group = group(number, primary, slots).map_err(bad)?;
                if groups.iter().any(|other| other.group == group.group) {
                    return Err(bad(format!("there is a group {number} already")));
                }
                groups.push(group);
            }
            ["server", place] => servers.push(server(place, None).map_err(bad)?),
            ["server", place, name] => servers.push(server(place, Some(name)).map_err(bad)?),
            ["ring", ref how @ ..] => options = ring(options, how).map_err(bad)?,
            ["eject", "yes"] => ejects = true,
            ["eject", "no"] => ejects = false,
            ["auth", password] => backends.password = Some(password.into()),
            ["auth", user, password] => {
                backends.user = Some(user.into());
                backends.password = Some(password.into());
            }
            ["sentinel-auth", ref user @ .., password] if user.len() <= 1 => {
                backends.sentinel_login =
                    (user.first().map(|user| (*user).into()), Some(password.into()));
            }
            ["timeout", ms] => {
                let ms = ms.parse().ok().filter(|ms| *ms > 0);
                backends.timeout_ms =
                    ms.ok_or_else(|| bad("not a number of milliseconds".into()))?;
            }
            ["connections", count] => {
                let count = count.parse().ok().filter(|count| (1..=64).contains(count));
                backends.connections = count.ok_or_else(|| bad("not between 1 and 64".into()))?;
            }
            ["reads", from] => {
                backends.reads = match from {
                    "primary" => Reads::Primary,
                    "replica" => Reads::Replica,
                    "nearest" => Reads::Nearest,
                    _ => return Err(bad("'reads' is primary, replica or nearest".into())),
                }
            }
            _ => {
                let known = "cluster, server, group, sentinels, ring, eject, auth, sentinel-auth, timeout, connections or reads";
                return Err(bad(format!("After 'backend' comes {known}, with what belongs to it")));
            }
        }
    }
    backends.kind = match (seeds.is_empty(), servers.is_empty(), groups.is_empty()) {
        (false, true, true) => Kind::Cluster(seeds),
        (true, false, true) => Kind::Ring { options, servers, ejects },
        (true, true, false) => {
            share_slots(&mut groups);
            Kind::Groups { groups, sentinels }
        }
        (true, true, true) => {
            let reason = "A proxy needs nodes: 'backend cluster host:port' for a cluster, or a line 'backend \
                          server host:port' or 'backend group number host:port' for each of several";
            return Err(BadLine { at: None, reason: reason.to_owned() });
        }
        _ => {
            let reason =
                "A proxy stands in front of one thing: a cluster, single servers or groups";
            return Err(BadLine { at: None, reason: reason.to_owned() });
        }
    };
    if let Kind::Ring { servers, .. } = &backends.kind {
        let mut names: Vec<String> = servers.iter().map(Server::ring_name).collect();
        names.sort();
        if let Some(twice) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            let reason =
                format!("Two servers are called '{}', by which their keys are found", twice[0]);
            return Err(BadLine { at: None, reason });
        }
    }
    Ok(backends)
}

fn addresses(nodes: &[&str]) -> Result<Vec<Address>, String> {
    let address =
        |node: &&str| Address::parse(node).ok_or_else(|| format!("'{node}' is not host:port"));
    nodes.iter().map(address).collect()
}

/// The group's number, where its primary is or what sentinels call it, and ranges of slots.
fn group(number: &str, primary: &str, slots: &[&str]) -> Result<GroupLine, String> {
    let group = number.parse().ok().and_then(Group::new);
    let group = group
        .ok_or_else(|| format!("'{number}' is not a group's number, which is below {SLOTS}"))?;
    let primary = match primary.contains(':') {
        true => Primary::At(addresses(&[primary])?.remove(0)),
        false => Primary::Named(primary.to_owned()),
    };
    let range = |text: &&str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (first, last) = (first.parse::<u16>().ok()?, last.parse::<u16>().ok()?);
        (first <= last && last < SLOTS).then_some(first..=last)
    };
    let slots = slots.iter().map(|text| {
        range(text)
            .ok_or_else(|| format!("'{text}' is not a slot or a range of slots below {SLOTS}"))
    });
    Ok(GroupLine { group, primary, slots: slots.collect::<Result<_, _>>()? })
}

/// Where no group says what it has, each has as much as the others.
fn share_slots(groups: &mut [GroupLine]) {
    if groups.iter().any(|group| !group.slots.is_empty()) {
        return;
    }
    let (count, all) = (groups.len(), usize::from(SLOTS));
    for (number, group) in groups.iter_mut().enumerate() {
        let (first, end) = (number * all / count, (number + 1) * all / count);
        group.slots = vec![first as u16..=end as u16 - 1];
    }
}

/// `host:port`, or `host:port:weight` as in nutcracker's configuration.
fn server(place: &str, name: Option<&str>) -> Result<Server, String> {
    let wrong = || format!("'{place}' is not host:port or host:port:weight");
    let weighted = place.rsplit_once(':').and_then(|(node, weight)| {
        // An IPv6 address stands in brackets if there is a weight behind it.
        let is_whole = node.ends_with(']') || !node.contains(':');
        let weight = weight.parse().ok().filter(|_| !is_whole)?;
        Some((Address::parse(node)?, weight))
    });
    let (address, weight) = match weighted {
        Some(weighted) => weighted,
        None => (Address::parse(place).ok_or_else(wrong)?, 1),
    };
    if weight == 0 {
        return Err(wrong());
    }
    let name = name.map(str::to_owned);
    Ok(Server { host: address.host, port: address.port, name, weight })
}

/// The distribution, the hash function and the hash tag, each if it is given.
fn ring(mut options: RingOptions, words: &[&str]) -> Result<RingOptions, String> {
    for word in words {
        if let Some(distribution) = Distribution::named(word) {
            options.distribution = distribution;
        } else if let Some(hash) = HashFunction::named(word) {
            options.hash = hash;
        } else if let [open, close] = *word.as_bytes() {
            options.hash_tag = Some([open, close]);
        } else {
            return Err(format!("'{word}' is no distribution, no hash function and no hash tag"));
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Place, Source};

    fn read_text(text: &str) -> Result<Backends, BadLine> {
        let line = |(at, text): (usize, &str)| OwnLine {
            place: Place { source: Source::StandardInput, line: at, text: text.into() },
            words: text.split(' ').map(str::to_owned).collect(),
        };
        read(&text.split('\n').enumerate().map(line).collect::<Vec<_>>())
    }

    #[test]
    fn a_cluster_is_known_by_some_of_its_nodes() {
        let backends = read_text("cluster a:1 [::1]:2\nauth me secret\nreads nearest").unwrap();
        let Kind::Cluster(seeds) = backends.kind else { panic!("{backends:?}") };
        assert_eq!(seeds.iter().map(Address::to_string).collect::<Vec<_>>(), ["a:1", "[::1]:2"]);
        assert_eq!(
            (backends.user, backends.password),
            (Some(b"me".to_vec()), Some(b"secret".to_vec()))
        );
        assert_eq!(backends.reads, Reads::Nearest);
    }

    #[test]
    fn a_ring_has_servers_with_weights_and_names() {
        let backends =
            read_text("ring ketama md5 {}\nserver 10.0.0.1:6379:2 one\nserver b:1\neject yes");
        let Kind::Ring { options, servers, ejects: true } = backends.unwrap().kind else {
            panic!("no ring")
        };
        assert_eq!((options.hash.word(), options.hash_tag), ("md5", Some(*b"{}")));
        let told: Vec<_> =
            servers.iter().map(|it| (&*it.host, it.port, it.weight, it.name.as_deref())).collect();
        assert_eq!(told, [("10.0.0.1", 6379, 2, Some("one")), ("b", 1, 1, None)]);
        assert_eq!(server("[::1]:7:3", None).unwrap().weight, 3);
    }

    #[test]
    fn groups_share_the_slots_where_they_do_not_say_what_they_have() {
        let slots = |text| match read_text(text).unwrap().kind {
            Kind::Groups { groups, .. } => {
                groups.iter().map(|group| group.slots.clone()).collect::<Vec<_>>()
            }
            other => panic!("{other:?}"),
        };
        let even = slots("group 0 a:1\ngroup 1 main\ngroup 7 c:3\nsentinels s:1 s:2");
        assert_eq!(even, [0..=340, 341..=681, 682..=1023].map(|it| vec![it]));
        assert_eq!(slots("group 0 a:1 0-1023\ngroup 1 b:1"), [vec![0..=1023], vec![]]);
        assert_eq!(slots("group 0 a:1 5 7-9"), [vec![5..=5, 7..=9]]);
    }

    #[test]
    fn what_makes_no_sense_is_refused_with_its_line() {
        let refused = |text| read_text(text).unwrap_err();
        assert_eq!(refused("cluster a:1\ncluster a").at, Some(1));
        assert_eq!(refused("cluster a:1\nserver b:1").at, None);
        assert_eq!(refused("timeout 5").at, None);
        assert_eq!(refused("server a:1 x\nserver b:1 x").at, None);
        assert_eq!(refused("group 1 a:1\ngroup 1 b:1").at, Some(1));
        for line in ["group x a:1", "group 0 a:1 9-3", "group 0 a:1 1024", "sentinels"] {
            assert_eq!(refused(line).at, Some(0), "{line}");
        }
        for line in
            ["cluster", "server a:1:0", "ring sha1", "reads all", "timeout x", "connections 0", "x"]
        {
            assert_eq!(refused(line).at, Some(0), "{line}");
        }
    }
}
