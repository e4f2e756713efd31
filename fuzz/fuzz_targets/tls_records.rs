#![no_main]

use ringfort_fuzz::{tls_records, write_corpus};

libfuzzer_sys::fuzz_target!(
    init: write_corpus("tls_records", &tls_records::seeds()),
    |input: &[u8]| tls_records::run(input)
);
