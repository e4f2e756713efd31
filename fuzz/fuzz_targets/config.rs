#![no_main]

use ringfort_fuzz::{config, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("config", &config::seeds()),
    |input: &[u8]| config::run(input)
);
