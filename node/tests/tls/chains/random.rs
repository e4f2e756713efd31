//! Random combinations of the features that `named` tests one at a time. `RINGFORT_SEEDS` sets the
//! number of hierarchies.

use super::comparison::{Comparison, Side, VERSIONS};
use super::hierarchy::{FUTURE, Location, PAST, Spec, ca, leaf, root};
use crate::common::random::Random;
use crate::common::scaled;

const EXTENSIONS: &[&str] = &[
    "extendedKeyUsage = clientAuth",
    "extendedKeyUsage = serverAuth",
    "extendedKeyUsage = critical, serverAuth, clientAuth",
    "extendedKeyUsage = anyExtendedKeyUsage, nsSGC",
    "keyUsage = digitalSignature",
    "keyUsage = critical, keyCertSign",
    "keyUsage = keyCertSign, digitalSignature",
    "keyUsage = keyCertSign, keyEncipherment",
    "keyUsage = keyCertSign, keyAgreement",
    "basicConstraints = CA:false",
    "basicConstraints = CA:true",
    "basicConstraints = CA:true, pathlen:0",
    "basicConstraints = critical, CA:true, pathlen:1",
    "nsCertType = server",
    "nsCertType = client, sslCA",
    "nsCertType = client, server, objCA",
    "1.2.3.4 = critical, ASN1:NULL",
    "1.2.3.4 = ASN1:NULL",
    "certificatePolicies = critical, 1.2.3.4",
    "policyConstraints = critical, requireExplicitPolicy:0",
    "authorityKeyIdentifier = issuer:always",
];

const CONSTRAINTS: &[&str] = &[
    "critical, permitted;DNS:example.test",
    "permitted;DNS:.example.test, excluded;DNS:b.example.test",
    "excluded;DNS:other.test, excluded;IP:10.0.0.0/255.0.0.0",
    "permitted;IP:10.0.0.0/255.0.0.0, permitted;email:.example.test",
    "permitted;URI:example.test, permitted;email:alice@example.test",
    "permitted;dirName:test",
    "excluded;dirName:other",
];

const NAMES: &[&str] = &[
    "DNS:example.test",
    "DNS:*.example.test, IP:10.0.0.1",
    "DNS:a.b.example.test",
    "DNS:other.test",
    "IP:127.0.0.1",
    "URI:spiffe://example.test/redis",
    "URI:urn:alice",
    "email:alice@example.test",
    "email:bob@a.example.test",
    "otherName:1.2.3;UTF8:alice, dirName:test",
];

const SUBJECTS: &[&str] = &[
    "/O=Test/CN=a.example.test",
    "/O=Test/CN=other.test",
    "/O=Other/CN=alice",
    "/CN=bob/emailAddress=bob@example.test",
    "/O=Test/CN=root",
];

const TRUST: &[&str] = &[
    "-setalias name",
    "-addtrust clientAuth",
    "-addtrust serverAuth",
    "-addtrust anyExtendedKeyUsage",
    "-addreject clientAuth",
    "-addreject serverAuth -addtrust clientAuth",
];

#[test]
fn random_hierarchies_get_the_same_verdicts() {
    let seeds = std::env::var("RINGFORT_SEEDS")
        .map_or(scaled(100) as u64, |it| it.parse().expect("a number"));
    let mut both = Comparison::start();
    let mut accepted = 0;
    for seed in 0..seeds {
        let mut random = Random::new(seed);
        let hierarchy = generate(&mut random);
        both.install(&hierarchy);
        for side in [Side::Client, Side::Primary] {
            let version = random.pick(&VERSIONS);
            let [redis, ours] = both.verdicts(side, version);
            assert_eq!(ours, redis, "seed {seed}, {side:?}, {version}: {hierarchy:#?}");
            accepted += u64::from(ours);
        }
    }
    let percent = accepted * 100 / (2 * seeds);
    assert!((20..=80).contains(&percent), "the cases are one-sided: {percent}% were accepted");
}

fn generate(random: &mut Random) -> Vec<Spec> {
    let mut levels = vec![root()];
    if !random.one_in(12) {
        for level in 0..random.below(4) {
            let location =
                *random.pick(&[Location::File, Location::Sent, Location::Sent, Location::Both]);
            levels.push(ca().named(&format!("level{level}")).location(location));
        }
        levels.push(leaf());
    }
    let count = levels.len();
    // Few changes, so that one fault rarely hides another.
    for _ in 0..random.between(1, 4) {
        let level = random.below(count);
        levels[level] = change(levels[level].clone(), random);
    }
    if random.one_in(3) {
        let [upper, lower] = [random.below(count), count - 1 - random.below(2).min(count - 1)];
        let constraints = format!("nameConstraints = {}", random.pick(CONSTRAINTS));
        levels[upper] = levels[upper].clone().with(&constraints);
        levels[lower] = rename(levels[lower].clone(), random);
    }
    // A variant of one CA competes with the original as the issuer of the next level.
    if count > 1 && random.one_in(3) {
        let level = random.below(count - 1);
        let variant = change(levels[level].clone(), random);
        let original = std::mem::replace(&mut levels[level], variant);
        levels.insert(level + 1, if level == 0 { original } else { original.issued_by(level - 1) });
    }
    levels
}

fn change(spec: Spec, random: &mut Random) -> Spec {
    match random.below(18) {
        // Never combine these two: an expired, explicitly trusted CA is a known difference.
        0 => spec.trust("").years(*random.pick(&[PAST, FUTURE])),
        1 | 2 if ![PAST, FUTURE].contains(&spec.years) => {
            spec.location(Location::Both).trust(pick(random, TRUST))
        }
        3 | 4 => spec.location(*random.pick(&[
            Location::File,
            Location::Sent,
            Location::Both,
            Location::Nowhere,
        ])),
        5 => spec.version_1(),
        6 => spec.without("basicConstraints"),
        7 => spec.without_key_ids(),
        8 => rename(spec, random),
        9 => spec.key(pick(random, &["rsa:2048", "curve:P-384", "ec:other"])),
        10 => spec.signature(pick(random, &["-md sha1", "-md sha384"])),
        _ => spec.with(pick(random, EXTENSIONS)),
    }
}

fn rename(spec: Spec, random: &mut Random) -> Spec {
    match random.below(2) {
        0 => spec.subject(pick(random, SUBJECTS)),
        _ => spec.with(&format!("subjectAltName = {}", random.pick(NAMES))),
    }
}

fn pick(random: &mut Random, from: &[&'static str]) -> &'static str {
    from[random.below(from.len())]
}
