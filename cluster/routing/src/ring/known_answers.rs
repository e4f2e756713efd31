//! Key placements recorded from the real nutcracker.
//!
//! Nutcracker 0.5.0 (Debian, x86-64) proxied five Redis servers, with these lines under `servers:`
//!
//! ```text
//! - 10.0.0.1:6379:1
//! - 10.0.0.2:11211:1
//! - 10.0.0.3:6379:2 zebra
//! - 10.0.0.10:6379:4 ant
//! - /tmp/cache.sock:1
//! ```
//!
//! For each row below, 64 keys were set through it and then looked up on each server. Digit *n* is
//! the zero-based index, in the list above, of the server that had key *n*.

use super::{Distribution, HashFunction, Ring, RingOptions, Server};

type Answers = &'static [(&'static str, &'static str, &'static str)];

#[rustfmt::skip]
const WHOLE_KEYS: Answers = &[
    ("one_at_a_time", "ketama", "2333312314323033334344303440110344043143440343332433133433431323"),
    ("one_at_a_time", "modula", "2233120333343204333410343302423233132312330334220230424323314321"),
    ("md5", "ketama", "2131333320233344233433231033333333433130313122303323433033123223"),
    ("md5", "modula", "1033433233431231322313332433233331330244333033333131320432211430"),
    ("crc16", "ketama", "1203323113322433033333302241031143233332332313321331313033023122"),
    ("crc16", "modula", "3333303330334222011331433323333013314323202233423222123331343301"),
    ("crc32", "ketama", "3333333333333333333333333333333333333333333333333333333333333333"),
    ("crc32", "modula", "2333321333322343040332232033334342320203123230132330333120312412"),
    ("crc32a", "ketama", "4134000231343322411312311343021343022233124313321202221341440321"),
    ("crc32a", "modula", "0302321231330021313133042134133023433333332023322312001333321132"),
    ("fnv1_64", "ketama", "3003334403031031133043322233323332433431332320332333033234323333"),
    ("fnv1_64", "modula", "0330114023332132342323213324343321303022303122340321302320233222"),
    ("fnv1a_64", "ketama", "3333333321333233303331110320314203244213234234132234302132333331"),
    ("fnv1a_64", "modula", "2423233342343122403330430333033033304233231033142333333330220031"),
    ("fnv1_32", "ketama", "3230412333323430142330113301413334342332234042024322333223330041"),
    ("fnv1_32", "modula", "2004342223212343423432431303202333132322333233302333232044333043"),
    ("fnv1a_32", "ketama", "3022232302232343333303003442431332223411333222323333223333023313"),
    ("fnv1a_32", "modula", "3311213323224233343333033332323123332023203003313323332333331034"),
    ("hsieh", "ketama", "3313313031320144233033222133331212103313242223034342233332243302"),
    ("hsieh", "modula", "3133310304320312302232322203331323203334343433102340122202033303"),
    ("murmur", "ketama", "3024314132112223233033333233203403233402321323404222334111132302"),
    ("murmur", "modula", "2044333103332243302333434433420314423342332330203023021423233014"),
    ("jenkins", "ketama", "1342224122303421333403321331033134320333133332332211431102332333"),
    ("jenkins", "modula", "1303234333441223141302434330334133332332432203323331332110322113"),
];

/// The servers on which nutcracker places the test keys with `hash_tag: "{}"`. Each row has a hash
/// function, a distribution, and one digit (a server index) per key.
#[rustfmt::skip]
const TAGS: Answers = &[
    ("md5", "ketama", "2441231043133143224001232342333331331331002403433343232343333033"),
    ("md5", "modula", "1343433122310243333310322333432134330231233021131113213333222023"),
];

/// The servers on which nutcracker places the test keys with `auto_eject_hosts: true`, after the
/// server `ant` was stopped and ejected. Each row has a hash function, a distribution, and one
/// digit (a server index) per key.
#[rustfmt::skip]
const WITHOUT_ANT: Answers = &[
    ("md5", "ketama", "2141404020220014242412101040244201412100411122400022422001220220"),
    ("md5", "modula", "2204041012021201400220222210211202210100222401142202204412120212"),
];

const ANT: usize = 3;

/// Returns test key `number`: `{0}é`, `é{1}é`, `éé{2}é` and so on, with at most seven `é` before
/// the brace. The lengths cover every partial final block of the hash functions, and some bytes are
/// negative as a C `char`.
fn key(number: usize) -> String {
    format!("{}{{{number}}}é", "é".repeat(number % 8))
}

fn check(answers: Answers, hash_tag: Option<[u8; 2]>, is_alive: &dyn Fn(usize) -> bool) {
    let server = |host: &str, port, weight, name: Option<&str>| Server {
        host: host.to_owned(),
        port,
        name: name.map(str::to_owned),
        weight,
    };
    let servers = [
        server("10.0.0.1", 6379, 1, None),
        server("10.0.0.2", 11211, 1, None),
        server("10.0.0.3", 6379, 2, Some("zebra")),
        server("10.0.0.10", 6379, 4, Some("ant")),
        server("/tmp/cache.sock", 0, 1, None),
    ];
    for (hash, distribution, expected) in answers {
        let options = RingOptions {
            hash: HashFunction::named(hash).unwrap(),
            distribution: Distribution::named(distribution).unwrap(),
            hash_tag,
        };
        let ring = Ring::new(options, &servers, is_alive);
        let found: String = (0..64)
            .map(|number| ring.server_of(key(number).as_bytes()).unwrap().to_string())
            .collect();
        assert_eq!(found, *expected, "{hash} {distribution}");
    }
}

#[test]
fn key_placement_matches_nutcracker() {
    check(WHOLE_KEYS, None, &|_| true);
}

#[test]
fn tagged_key_placement_matches_nutcracker() {
    check(TAGS, Some(*b"{}"), &|_| true);
}

#[test]
fn key_placement_after_ejection_matches_nutcracker() {
    check(WITHOUT_ANT, None, &|server| server != ANT);
}
