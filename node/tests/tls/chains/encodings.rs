//! Assembles and signs the unusual and malformed certificates in `encodings.txt`.

use std::collections::HashMap;
use std::fs;

use ringfort_tls::testing::present;

use super::comparison::{Comparison, Side, VERSIONS};
use super::hierarchy::root;
use crate::common::tls::CertificateDirectory;

type Variables<'a> = HashMap<&'a str, &'a str>;

/// Regression: a correctly signed certificate is rejected if OpenSSL finds it malformed or outside
/// a name constraint, and is accepted if it only has an unusual encoding.
#[test]
fn unusual_encodings_get_the_same_verdicts() {
    let mut both = Comparison::start();
    // All certificates share the root's key, which becomes `peer.key`.
    both.install(&[root().subject("/CN=root").key("rsa:2048")]);
    let directory = &both.directory;
    directory.openssl("pkey -in peer.key -pubout -outform DER -out public");
    let key = fs::read(directory.path("public")).unwrap();
    let key: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    let mut defaults = Variables::from([("key", key.as_str())]);
    let mut peers = VERSIONS.map(|version| both.peer(version));
    let mut signed = HashMap::new();
    let mut failures = Vec::new();
    let lines = include_str!("encodings.txt").lines();
    for (number, line) in lines.filter(|it| !it.is_empty() && !it.starts_with('#')).enumerate() {
        let (verdict, changes) = line.split_once(' ').unwrap();
        let mut variables = defaults.clone();
        for change in changes.split(';') {
            let (name, value) = change.split_once('=').unwrap();
            variables.insert(name.trim(), value);
        }
        let expected = match verdict {
            "let" => {
                defaults = variables;
                continue;
            }
            "accept" => [true, true],
            "reject" => [false, false],
            "only-redis" => [true, false],
            _ => panic!("unknown verdict: {line}"),
        };
        let options = format!("{} {}", variables["digest"], variables["padding"]);
        let algorithm = assemble("$algorithm", &variables);
        let chain = ["$leaf", "$ca"].map(|name| {
            let body = assemble(name, &variables);
            let entry = signed.entry((body.clone(), options.clone()));
            entry.or_insert_with(|| sign(directory, &body, &algorithm, &options)).clone()
        });
        // Parsing depends on neither the TLS version nor the side, so the cases take turns.
        let (peer, side) = (&mut peers[number % 2], [Side::Client, Side::Primary][number / 2 % 2]);
        present(peer, &chain, &directory.text("peer.key"));
        let verdicts = both.verdicts_on(peer, side);
        if verdicts != expected {
            failures.push(format!("{verdicts:?} as {side:?}: {line}"));
        }
    }
    assert!(failures.is_empty(), "[Redis, Ringfort]: {failures:#?}");
}

/// Completes a certificate by signing `body` with these options of `openssl dgst`.
fn sign(directory: &CertificateDirectory, body: &[u8], algorithm: &[u8], options: &str) -> Vec<u8> {
    fs::write(directory.path("body"), body).unwrap();
    directory.openssl(&format!("dgst {options} -sign peer.key -out signature body"));
    let bits = [vec![0], fs::read(directory.path("signature")).unwrap()].concat();
    let fields = [body.to_vec(), algorithm.to_vec(), vec![0x03], with_length(bits)].concat();
    [vec![0x30], with_length(fields)].concat()
}

fn assemble(text: &str, variables: &Variables) -> Vec<u8> {
    let mut open: Vec<Vec<u8>> = vec![Vec::new()];
    for word in text.replace('{', " { ").replace('}', " } ").split_whitespace() {
        let bytes = match (word, word.strip_prefix('$')) {
            ("{", _) => {
                open.push(Vec::new());
                continue;
            }
            ("}", _) => with_length(open.pop().unwrap()),
            (_, Some(name)) => assemble(variables[name], variables),
            _ => {
                let (hex, quoted) = word.split_once('\'').unwrap_or((word, ""));
                let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
                let quoted = quoted.trim_end_matches('\'').bytes();
                (0..hex.len()).step_by(2).map(byte).chain(quoted).collect()
            }
        };
        open.last_mut().unwrap().extend(bytes);
    }
    assert_eq!(open.len(), 1, "unbalanced braces: {text}");
    open.remove(0)
}

fn with_length(content: Vec<u8>) -> Vec<u8> {
    let length = match u16::try_from(content.len()).unwrap().to_be_bytes() {
        [0, low @ 0..=0x7f] => vec![low],
        [0, low] => vec![0x81, low],
        [high, low] => vec![0x82, high, low],
    };
    [length, content].concat()
}
