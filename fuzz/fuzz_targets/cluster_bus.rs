#![no_main]

use ringfort_fuzz::{cluster_bus, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("cluster_bus", &cluster_bus::seeds()),
    |input: &[u8]| cluster_bus::run(input)
);
