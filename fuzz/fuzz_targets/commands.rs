#![no_main]

use ringfort_fuzz::{commands, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("commands", &commands::seeds()),
    |input: &[u8]| commands::run(input)
);
