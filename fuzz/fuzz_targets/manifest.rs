#![no_main]

use ringfort_fuzz::{manifest, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("manifest", &manifest::seeds()),
    |input: &[u8]| manifest::run(input)
);
