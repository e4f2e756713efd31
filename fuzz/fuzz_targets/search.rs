#![no_main]

use ringfort_fuzz::{search, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("search", &search::seeds()),
    |input: &[u8]| search::run(input)
);
