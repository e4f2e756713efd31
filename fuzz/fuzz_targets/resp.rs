#![no_main]

use ringfort_fuzz::{resp, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("resp", &resp::seeds()),
    |input: &[u8]| resp::run(input)
);
