#![no_main]

use ringfort_fuzz::{quorum, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("quorum", &quorum::seeds()),
    |input: &[u8]| quorum::run(input)
);
