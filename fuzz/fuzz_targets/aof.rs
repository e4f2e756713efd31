#![no_main]

use ringfort_fuzz::{aof, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("aof", &aof::seeds()),
    |input: &[u8]| aof::run(input)
);
