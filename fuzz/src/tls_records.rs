//! The TLS record layer and the X.509 reader.
//!
//! An input that starts like DER is a certificate chain. In any other, the first byte selects the
//! TLS version and the direction, and records follow, each as a content type, a length byte and
//! plaintext. The target encrypts them, because a fuzzer cannot forge an authentication tag. A
//! record of type 0 is sent as raw bytes instead. The receiver must return only the application
//! data that was sent, in order.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::LazyLock;
use std::time::Duration;

use ringfort_tls::{
    Cipher, ClientAuth, HandshakeProgress, Identity, PeerKind, TlsContext, TlsOptions,
    inspect_certificates,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::{fixtures, split};

const RAW: u8 = 0;
const APPLICATION_DATA: u8 = 23;
const DER_SEQUENCE: u8 = 0x30;

/// The Unix time that the fuzz target uses as the current time. The certificates in `fixtures` are
/// valid then.
const NOW: Duration = Duration::from_secs(2_000_000_000);

static CONTEXTS: LazyLock<[TlsContext; 2]> = LazyLock::new(|| {
    let file = fixtures::path("fuzz/fixtures/localhost.pem");
    ["TLSv1.3", "TLSv1.2"].map(|version| {
        let (certificate_file, key_file) = (file.clone(), file.clone());
        let options = TlsOptions {
            identity: Identity { certificate_file, key_file, pass_phrase: None },
            authorities_file: Some(file.clone()),
            client_auth: ClientAuth::NotAsked,
            protocols: version.to_owned(),
            ..TlsOptions::default()
        };
        TlsContext::load(options).unwrap()
    })
});

pub fn run(input: &[u8]) {
    match input {
        [DER_SEQUENCE, ..] => _ = inspect_certificates(input, UnixTime::since_unix_epoch(NOW)),
        [mode, records @ ..] => {
            let mut ciphers = connect(&CONTEXTS[usize::from(mode & 1)]);
            ciphers.rotate_left(usize::from(mode >> 1 & 1));
            check_records(ciphers, records);
        }
        [] => {}
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let records: [&[u8]; 4] = [
        b"\x17\x04PING\x17\x00\x17\x01a\x15\x02\x01\x5a\x15\x02\x01\x00",
        b"\x16\x05\x18\0\0\x01\x01\x17\x01a",
        b"\x16\x03\x04\0\0\x16\x03\x02ab\x17\x01a",
        b"\x17\x01a\x00\x07\x17\x03\x03\x00\x02ab",
    ];
    let mut seeds = Vec::new();
    for mode in 0..4 {
        seeds.extend(records.map(|records| [&[mode][..], records].concat()));
    }
    for file in fixtures::read("fuzz/fixtures", ".pem") {
        let chain = CertificateDer::pem_slice_iter(&file).flat_map(|der| der.unwrap().to_vec());
        let chain: Vec<u8> = chain.collect();
        assert!(inspect_certificates(&chain, UnixTime::since_unix_epoch(NOW)) > 0);
        seeds.push(chain);
    }
    seeds
}

fn check_records([mut sender, mut receiver]: [Cipher; 2], mut records: &[u8]) {
    let (mut wire, mut sent, mut has_raw_bytes) = (Vec::new(), Vec::new(), false);
    while let [content_type, length, rest @ ..] = records {
        let (plain, after) = rest.split_at(rest.len().min(usize::from(*length)));
        records = after;
        if *content_type == RAW {
            wire.extend_from_slice(plain);
            has_raw_bytes = true;
            continue;
        }
        let Ok(record) = sender.seal_unchecked(*content_type, plain) else { break };
        wire.extend(record);
        if *content_type == APPLICATION_DATA {
            sent.extend_from_slice(plain);
        }
    }

    // The keys are random, so take the chunk lengths from bytes that are the same in every run.
    let mut pattern = sent.clone();
    pattern.resize(wire.len(), 0);
    let (mut received, mut has_ended) = (Vec::new(), false);
    let mut rest = &mut wire[..];
    for length in split::chunks(&pattern).iter().map(|chunk| chunk.len()) {
        let chunk = rest.split_off_mut(..length).unwrap();
        let opened = receiver.open(chunk);
        if let Some((record, range)) = opened.joined {
            received.extend_from_slice(&record[range]);
        }
        received.extend_from_slice(&chunk[opened.in_place]);
        has_ended |= opened.end.is_some();
    }
    assert!(sent.starts_with(&received));
    assert!(has_ended || has_raw_bytes || received == sent);
    std::hint::black_box((receiver.seal(&[b"reply"]).is_ok(), receiver.close()));
}

/// Performs a TLS handshake in memory, and returns the record encryption state of the client and of
/// the server, in that order.
fn connect(context: &TlsContext) -> [Cipher; 2] {
    let mut client = context.connect("localhost").unwrap();
    let mut server = context.accept(PeerKind::Clients).unwrap();
    let mut pipe = Pipe::default();
    loop {
        let progress = [&mut client, &mut server].map(|side| {
            let progress = side.advance(&mut pipe).unwrap();
            std::mem::swap(&mut pipe.input, &mut pipe.output);
            progress
        });
        if progress == [HandshakeProgress::Done; 2] {
            return [client, server].map(|side| side.finish().unwrap().cipher);
        }
    }
}

/// An in-memory stand-in for one end of a non-blocking socket: a queue of input bytes and one of
/// output bytes. Swapping the fields makes it the other end.
#[derive(Default)]
struct Pipe {
    input: VecDeque<u8>,
    output: VecDeque<u8>,
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.input.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.input.read(buffer)
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
