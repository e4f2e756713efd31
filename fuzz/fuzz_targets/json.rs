#![no_main]

use ringfort_fuzz::{json, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("json", &json::seeds()),
    |input: &[u8]| json::run(input)
);
