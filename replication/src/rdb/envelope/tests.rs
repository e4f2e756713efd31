//! Tests with frames that the `lz4` 1.9.4 and `zstd` 1.5.4 tools wrote.

use super::*;

/// `lz4 -B4 -BD -BX` of [`content`]: Valkey's settings, with linked blocks and all checksums.
const LZ4_LINKED: &[u8] = include_bytes!("fixtures/linked.lz4");
/// `lz4 -B4 --no-frame-crc --content-size` of [`content`].
const LZ4_UNCHECKED: &[u8] = include_bytes!("fixtures/unchecked.lz4");
/// `lz4` of "hello", which it stores uncompressed.
const LZ4_STORED: &[u8] = include_bytes!("fixtures/stored.lz4");
/// `zstd` of [`content`].
const ZSTD_CHECKED: &[u8] = include_bytes!("fixtures/checked.zst");
/// `zstd --no-check` of [`content`].
const ZSTD_UNCHECKED: &[u8] = include_bytes!("fixtures/unchecked.zst");
/// `zstd` of 20,000,000 zeros.
const ZSTD_ZEROS: &[u8] = include_bytes!("fixtures/zeros.zst");

/// Returns more than one 64 KiB block of data.
fn content() -> Vec<u8> {
    (0..70_007).map(|at| (at % 251) as u8).collect()
}

fn envelope(codec: u8, frame: &[u8]) -> Vec<u8> {
    [MAGIC, &[VERSION, codec, 0, KIND_RDB], frame].concat()
}

fn read(source: impl Read) -> Result<(Vec<u8>, RdbEnd), EnvelopeError> {
    let mut decompressor = Decompressor::new(source)?;
    let mut plain = Vec::new();
    loop {
        let piece = decompressor.next_piece()?;
        if piece.is_empty() {
            return decompressor.finish(plain.len() as u64).map(|end| (plain, end));
        }
        plain.extend_from_slice(&piece);
    }
}

fn error_of(file: &[u8]) -> String {
    read(file).map(drop).unwrap_err().to_string()
}

#[test]
fn frame_is_decoded_and_nothing_after_it_is_consumed() {
    for (file, expected, has_frame_checksum) in [
        (envelope(1, LZ4_LINKED), content(), true),
        (envelope(1, LZ4_UNCHECKED), content(), false),
        (envelope(1, LZ4_STORED), b"hello".to_vec(), true),
        (envelope(2, ZSTD_CHECKED), content(), true),
        (envelope(2, ZSTD_UNCHECKED), content(), false),
    ] {
        let (plain, end) = read(file.chain(&b"*1\r\n"[..])).unwrap();
        assert!(plain == expected);
        assert_eq!(end, RdbEnd { offset: file.len() as u64, has_frame_checksum });
    }
}

#[test]
fn pieces_stay_small_at_any_compression_ratio() {
    let file = envelope(2, ZSTD_ZEROS);
    let mut decompressor = Decompressor::new(&file[..]).unwrap();
    let sizes = std::iter::repeat_with(|| decompressor.next_piece().unwrap().len());
    let sizes: Vec<usize> = sizes.take_while(|size| *size > 0).collect();
    assert_eq!(sizes.iter().sum::<usize>(), 20_000_000);
    assert!(sizes.iter().all(|size| *size < 2 * PIECE_BYTES), "{sizes:?}");
}

#[test]
fn every_prefix_is_truncated() {
    for file in [envelope(1, LZ4_UNCHECKED), envelope(1, LZ4_STORED), envelope(2, ZSTD_CHECKED)] {
        for length in 0..file.len() {
            let expected = format!("compressed RDB truncated at offset {length}");
            assert_eq!(error_of(&file[..length]), expected);
        }
    }
}

#[test]
fn no_changed_byte_changes_checksummed_content() {
    let expected = content();
    for file in [envelope(1, LZ4_LINKED), envelope(2, ZSTD_CHECKED)] {
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1 << (at % 8);
            assert!(read(&damaged[..]).ok().is_none_or(|(plain, _)| plain == expected), "{at}");
        }
        let mut damaged = file;
        *damaged.last_mut().unwrap() ^= 1;
        assert!(error_of(&damaged).ends_with("content checksum mismatch"));
    }
}

#[test]
fn unknown_header_fields_and_huge_windows_are_rejected() {
    for (file, expected) in [
        (&b"VCS\x02\x01\0\x01"[..], "unsupported version 2"),
        (b"VCS\x01\x03\0\x01", "unsupported codec 3"),
        (b"VCS\x01\x01\x01\x01", "unsupported reserved byte 1"),
        (b"VCS\x01\x01\0\x02", "unsupported stream kind 2"),
        (b"VCS\x01\x01\0\x01REDIS", "LZ4: wrong frame magic"),
        // The last byte asks for a window of 1 GiB.
        (b"VCS\x01\x02\0\x01\x28\xb5\x2f\xfd\0\xa0", "1073741824"),
    ] {
        assert!(error_of(file).contains(expected), "{}", error_of(file));
    }
}

#[test]
fn frame_must_end_with_the_rdb() {
    let file = envelope(1, LZ4_STORED);
    let error = Decompressor::new(&file[..]).unwrap().finish(4).unwrap_err();
    assert!(error.to_string().ends_with("the frame has data after the end of the RDB"), "{error}");
}

#[test]
fn read_error_is_not_reported_as_damage() {
    struct FailingDisk;
    impl Read for FailingDisk {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::TimedOut.into())
        }
    }
    for file in [envelope(1, LZ4_LINKED), envelope(2, ZSTD_CHECKED)] {
        assert!(matches!(read(file[..40].chain(FailingDisk)), Err(EnvelopeError::Io(_))));
    }
}
