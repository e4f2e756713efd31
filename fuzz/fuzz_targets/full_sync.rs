#![no_main]

use ringfort_fuzz::{full_sync, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("full_sync", &full_sync::seeds()),
    |input: &[u8]| full_sync::run(input)
);
