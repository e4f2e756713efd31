//! Random bytes from the operating system, for IDs and seeds.

use std::io::Read;

use ringfort_replication::identity::Replid;

pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut bytes))
        .expect("/dev/urandom can be read");
    bytes
}

/// Returns random seeds for the key hasher.
pub fn seeds() -> [u64; 4] {
    let seeds = bytes::<32>();
    std::array::from_fn(|at| {
        u64::from_ne_bytes(seeds[at * 8..at * 8 + 8].try_into().expect("a slice of 8 bytes"))
    })
}

/// Returns a new random replication ID.
pub fn replid() -> Replid {
    Replid::from_random(bytes())
}

/// Returns 40 random hexadecimal digits.
pub fn hex() -> String {
    ringfort_resp::text::number::hex(&bytes::<20>())
}
