//! Parses the `backend` lines of the configuration, which describe the nodes behind a proxy.

use std::ops::RangeInclusive;

use ringfort_config::{OwnLine, parse_memory};
use ringfort_routing::cluster_slots::Address;
use ringfort_routing::groups::{Group, SLOTS};
use ringfort_routing::ring::{Distribution, HashFunction, RingOptions, Server};
use ringfort_sort::ColdSort;

/// The nodes behind a proxy, and how to connect to them.
#[derive(Clone, Debug)]
pub struct Backends {
    pub kind: BackendTopology,
    /// The user name with which the proxy authenticates to backend nodes, or `None` for the default
    /// user.
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
    /// The user name and password with which the proxy authenticates to sentinels, each `None` if
    /// not configured.
    pub sentinel_login: (Option<Vec<u8>>, Option<Vec<u8>>),
    /// The proxy's time limit for a command including all retries, and for a backend node's silence
    /// while replies are pending.
    pub timeout_ms: u64,
    /// The number of shared connections from each worker to each node, per protocol and database.
    /// Exclusive connections of single clients are extra.
    pub connections: usize,
    pub reads: Reads,
    /// The most memory, as the backends count it, of the values that the proxy has fetched to
    /// compute commands such as SUNION.
    pub fetch_bytes_max: usize,
    /// Whether the operator guarantees that scripts and functions use only their declared keys.
    pub trusts_scripts: bool,
}

impl Backends {
    /// Whether a replica can take over from a primary.
    pub fn has_failovers(&self) -> bool {
        match &self.kind {
            BackendTopology::Cluster(_) => true,
            BackendTopology::Ring { .. } => false,
            BackendTopology::Groups { sentinels, .. } => !sentinels.is_empty(),
        }
    }

    /// Whether a command whose node has failed is worth retrying.
    pub fn replaces_nodes(&self) -> bool {
        !matches!(self.kind, BackendTopology::Ring { ejects: false, .. })
    }
}

#[derive(Clone, Debug)]
pub enum BackendTopology {
    /// A Redis Cluster, given by its seed nodes.
    Cluster(Vec<Address>),
    /// Independent nodes, over which keys are distributed by consistent hashing.
    Ring {
        options: RingOptions,
        servers: Vec<Server>,
        /// Whether an unresponsive node is ejected from the ring until it answers again.
        ejects: bool,
    },
    /// Backend groups, each a primary with its replicas, over which the proxy spreads 1,024 slots
    /// that can be moved between them.
    Groups {
        groups: Vec<GroupLine>,
        /// The sentinels that resolve the primaries of groups configured by name.
        sentinels: Vec<Address>,
    },
}

#[derive(Clone, Debug)]
pub struct GroupLine {
    pub group: Group,
    pub primary: Primary,
    /// The slots configured for a backend group, used only while the groups store no slot table.
    pub slots: Vec<RangeInclusive<u16>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Primary {
    At(Address),
    /// A backend group's primary, given by the name under which sentinels monitor it.
    Named(Vec<u8>),
}

/// Which nodes of a cluster serve read-only commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reads {
    #[default]
    Primary,
    /// The replica with the lowest latency, or the primary if there is no replica.
    Replica,
    /// Whichever of the primary and its replicas has the lowest latency.
    Nearest,
}

/// An error in the `backend` lines. `at` is the index of the invalid line, or `None` if no single
/// line is at fault.
#[derive(Debug, PartialEq, Eq)]
pub struct BadLine {
    pub at: Option<usize>,
    pub reason: String,
}

pub fn read(lines: &[OwnLine]) -> Result<Backends, BadLine> {
    let mut seeds = Vec::new();
    // Nutcracker's default hash would put most keys of a common pattern on one server.
    let mut options = RingOptions { hash: HashFunction::Murmur, ..RingOptions::default() };
    let mut servers = Vec::new();
    let mut ejects = false;
    let mut groups = Vec::<GroupLine>::new();
    let mut sentinels = Vec::new();
    let mut backends = Backends {
        kind: BackendTopology::Cluster(Vec::new()),
        user: None,
        password: None,
        sentinel_login: (None, None),
        timeout_ms: 5000,
        connections: 1,
        reads: Reads::default(),
        fetch_bytes_max: 1 << 30,
        trusts_scripts: false,
    };
    for (at, line) in lines.iter().enumerate() {
        let bad = |reason: String| BadLine { at: Some(at), reason };
        let bytes = &line.words;
        let words = text_words(bytes).map_err(bad)?;
        match words[..] {
            ["cluster", ref nodes @ ..] if !nodes.is_empty() => {
                seeds.extend(addresses(nodes).map_err(bad)?);
            }
            ["sentinels", ref nodes @ ..] if !nodes.is_empty() => {
                sentinels.extend(addresses(nodes).map_err(bad)?);
            }
            ["group", number, _, ref slots @ ..] => {
                let group = group(number, &bytes[2], slots).map_err(bad)?;
                if groups.iter().any(|other| other.group == group.group) {
                    return Err(bad(format!("duplicate group {number}")));
                }
                groups.push(group);
            }
            ["server", place] => servers.push(server(place, None).map_err(bad)?),
            ["server", place, name] => servers.push(server(place, Some(name)).map_err(bad)?),
            ["ring", ref how @ ..] => options = ring(options, how).map_err(bad)?,
            ["eject", "yes"] => ejects = true,
            ["eject", "no"] => ejects = false,
            ["auth", _] => backends.password = Some(bytes[1].clone()),
            ["auth", _, _] => {
                backends.user = Some(bytes[1].clone());
                backends.password = Some(bytes[2].clone());
            }
            ["sentinel-auth", _] => backends.sentinel_login = (None, Some(bytes[1].clone())),
            ["sentinel-auth", _, _] => {
                backends.sentinel_login = (Some(bytes[1].clone()), Some(bytes[2].clone()));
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
            ["fetch-limit", size] => {
                let size = parse_memory(size.as_bytes()).filter(|size| *size > 0);
                let size = size.and_then(|size| isize::try_from(size).ok());
                backends.fetch_bytes_max =
                    size.ok_or_else(|| bad("not a size such as 512mb".into()))? as usize;
            }
            ["trust-scripts", answer] => {
                backends.trusts_scripts = match answer {
                    "yes" => true,
                    "no" => false,
                    _ => return Err(bad("'trust-scripts' must be yes or no".into())),
                }
            }
            ["reads", from] => {
                backends.reads = match from {
                    "primary" => Reads::Primary,
                    "replica" => Reads::Replica,
                    "nearest" => Reads::Nearest,
                    _ => return Err(bad("'reads' must be primary, replica or nearest".into())),
                }
            }
            _ => {
                let known = "cluster, server, group, sentinels, ring, eject, auth, sentinel-auth, timeout, connections, fetch-limit, trust-scripts or reads";
                return Err(bad(format!(
                    "'backend' must be followed by {known}, and its arguments"
                )));
            }
        }
    }
    backends.kind = match (seeds.is_empty(), servers.is_empty(), groups.is_empty()) {
        (false, true, true) => BackendTopology::Cluster(seeds),
        (true, false, true) => BackendTopology::Ring { options, servers, ejects },
        (true, true, false) => {
            share_slots(&mut groups);
            BackendTopology::Groups { groups, sentinels }
        }
        (true, true, true) => {
            let reason = "No backends configured: add 'backend cluster host:port' for a cluster, or one line 'backend \
                          server host:port' or 'backend group number host:port' per server or group";
            return Err(BadLine { at: None, reason: reason.to_owned() });
        }
        _ => {
            let reason =
                "'backend cluster', 'backend server' and 'backend group' cannot be combined";
            return Err(BadLine { at: None, reason: reason.to_owned() });
        }
    };
    if let BackendTopology::Ring { servers, .. } = &backends.kind {
        let mut names: Vec<String> = servers.iter().map(Server::ring_name).collect();
        names.cold_sort();
        if let Some(twice) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            let reason = format!(
                "Duplicate server name '{}': names determine key placement and must be unique",
                twice[0]
            );
            return Err(BadLine { at: None, reason });
        }
    }
    Ok(backends)
}

/// Converts the words of a `backend` line to text. Credentials and a group's primary may have any
/// bytes, so an empty word stands in for them.
fn text_words(words: &[Vec<u8>]) -> Result<Vec<&str>, String> {
    let texts = words.iter().enumerate().map(|(at, word)| match (words[0].as_slice(), at) {
        (b"auth" | b"sentinel-auth", 1..) | (b"group", 2) => Ok(""),
        _ => as_text(word),
    });
    texts.collect()
}

fn as_text(word: &[u8]) -> Result<&str, String> {
    str::from_utf8(word).map_err(|_| "Not UTF-8".to_owned())
}

fn addresses(nodes: &[&str]) -> Result<Vec<Address>, String> {
    let address =
        |node: &&str| Address::parse(node).ok_or_else(|| format!("'{node}' is not host:port"));
    nodes.iter().map(address).collect()
}

/// Parses a `backend group` line: the group's number, its primary's address or Sentinel name, and
/// its slot ranges.
fn group(number: &str, primary: &[u8], slots: &[&str]) -> Result<GroupLine, String> {
    let group = number.parse().ok().and_then(Group::new);
    let group =
        group.ok_or_else(|| format!("invalid group number '{number}': must be below {SLOTS}"))?;
    let primary = match primary.contains(&b':') {
        true => Primary::At(addresses(&[as_text(primary)?])?.remove(0)),
        false => Primary::Named(primary.to_owned()),
    };
    let range = |text: &&str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let first = first.parse::<u16>().ok()?;
        let last = last.parse::<u16>().ok()?;
        (first <= last && last < SLOTS).then_some(first..=last)
    };
    let slots = slots.iter().map(|text| {
        range(text)
            .ok_or_else(|| format!("'{text}' is not a slot or a range of slots below {SLOTS}"))
    });
    Ok(GroupLine { group, primary, slots: slots.collect::<Result<_, _>>()? })
}

/// Divides the proxy's 1,024 slots evenly among the backend groups, unless any group has slots
/// configured.
fn share_slots(groups: &mut [GroupLine]) {
    if groups.iter().any(|group| !group.slots.is_empty()) {
        return;
    }
    let count = groups.len();
    let all = usize::from(SLOTS);
    for (number, group) in groups.iter_mut().enumerate() {
        let first = number * all / count;
        let end = (number + 1) * all / count;
        group.slots = vec![first as u16..=end as u16 - 1];
    }
}

/// Parses a `backend server` line. `place` is `host:port`, or `host:port:weight` like in
/// nutcracker's configuration. `name`, if given, determines the server's position on the hash ring
/// instead of its address.
fn server(place: &str, name: Option<&str>) -> Result<Server, String> {
    let wrong = || format!("'{place}' is not host:port or host:port:weight");
    let weighted = place.rsplit_once(':').and_then(|(node, weight)| {
        // An IPv6 address must be in brackets if a weight follows.
        let is_whole = node.ends_with(']') || !node.contains(':');
        if is_whole {
            return None;
        }
        let weight = weight.parse().ok()?;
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

/// Applies the words of `backend ring` to `options`. Each is a distribution, a hash function or a
/// hash tag.
fn ring(mut options: RingOptions, words: &[&str]) -> Result<RingOptions, String> {
    for word in words {
        if let Some(distribution) = Distribution::named(word) {
            options.distribution = distribution;
        } else if let Some(hash) = HashFunction::named(word) {
            options.hash = hash;
        } else if let [open, close] = *word.as_bytes() {
            options.hash_tag = Some([open, close]);
        } else {
            return Err(format!("'{word}' is not a distribution, hash function or hash tag"));
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use ringfort_config::{ConfigLine, ConfigSource};

    use super::*;

    fn read_text(text: &str) -> Result<Backends, BadLine> {
        let line = |(at, text): (usize, &str)| OwnLine {
            is_included: false,
            place: ConfigLine { source: ConfigSource::StandardInput, line: at, text: text.into() },
            words: ringfort_resp::request::split_words(text.as_bytes()).unwrap(),
        };
        read(&text.split('\n').enumerate().map(line).collect::<Vec<_>>())
    }

    #[test]
    fn cluster_is_configured_by_seed_nodes() {
        let backends = read_text("cluster a:1 [::1]:2\nauth me secret\nreads nearest").unwrap();
        let BackendTopology::Cluster(seeds) = backends.kind else { panic!("{backends:?}") };
        assert_eq!(seeds.iter().map(Address::to_string).collect::<Vec<_>>(), ["a:1", "[::1]:2"]);
        assert_eq!(
            (backends.user, backends.password),
            (Some(b"me".to_vec()), Some(b"secret".to_vec()))
        );
        assert_eq!(backends.reads, Reads::Nearest);
    }

    /// Regression: credentials and a primary's name keep bytes that are not UTF-8.
    #[test]
    fn credentials_and_primary_names_are_bytes() {
        let lines =
            [r#"group 0 "\xe0""#, r#"auth "\xe1" "\xe2""#, r#"sentinel-auth "\xe3" "\xe4""#];
        let backends = read_text(&lines.join("\n")).unwrap();
        let BackendTopology::Groups { groups, .. } = backends.kind else { panic!("no groups") };
        assert_eq!(groups[0].primary, Primary::Named(vec![0xe0]));
        assert_eq!((backends.user, backends.password), (Some(vec![0xe1]), Some(vec![0xe2])));
        assert_eq!(backends.sentinel_login, (Some(vec![0xe3]), Some(vec![0xe4])));
        for line in [r#"group 0 "\xe0:1""#, r#"cluster "\xe0:1""#] {
            assert_eq!(read_text(line).unwrap_err().reason, "Not UTF-8");
        }
    }

    #[test]
    fn a_ring_has_servers_with_weights_and_names() {
        let backends =
            read_text("ring ketama md5 {}\nserver 10.0.0.1:6379:2 one\nserver b:1\neject yes");
        let BackendTopology::Ring { options, servers, ejects: true } = backends.unwrap().kind
        else {
            panic!("no ring")
        };
        assert_eq!((options.hash, options.hash_tag), (HashFunction::Md5, Some(*b"{}")));
        let told: Vec<_> = servers
            .iter()
            .map(|server| (&*server.host, server.port, server.weight, server.name.as_deref()))
            .collect();
        assert_eq!(told, [("10.0.0.1", 6379, 2, Some("one")), ("b", 1, 1, None)]);
        assert_eq!(server("[::1]:7:3", None).unwrap().weight, 3);
    }

    #[test]
    fn groups_without_slots_share_them_evenly() {
        let slots = |text| match read_text(text).unwrap().kind {
            BackendTopology::Groups { groups, .. } => {
                groups.iter().map(|group| group.slots.clone()).collect::<Vec<_>>()
            }
            other => panic!("{other:?}"),
        };
        let even = slots("group 0 a:1\ngroup 1 main\ngroup 7 c:3\nsentinels s:1 s:2");
        assert_eq!(even, [0..=340, 341..=681, 682..=1023].map(|range| vec![range]));
        assert_eq!(slots("group 0 a:1 0-1023\ngroup 1 b:1"), [vec![0..=1023], vec![]]);
        assert_eq!(slots("group 0 a:1 5 7-9"), [vec![5..=5, 7..=9]]);
    }

    #[test]
    fn invalid_lines_are_rejected_with_their_position() {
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
