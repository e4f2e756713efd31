#![no_main]

use ringfort_fuzz::{rdb, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("rdb", &rdb::seeds()),
    |input: &[u8]| rdb::run(input)
);
