#![no_main]

use ringfort_fuzz::{filter_chunks, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("filter_chunks", &filter_chunks::seeds()),
    |input: &[u8]| filter_chunks::run(input)
);
