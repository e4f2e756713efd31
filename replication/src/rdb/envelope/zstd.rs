//! Reads one Zstandard frame (RFC 8878), a block at a time.

use std::io::{self, Read};

use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// The largest window that a frame may ask for, which bounds the memory used. It is libzstd's
/// default limit, so Valkey reads no larger one either.
const WINDOW_BYTES_MAX: u64 = 128 << 20;

pub(super) struct ZstdFrame(Box<FrameDecoder>);

impl ZstdFrame {
    /// Reads the frame's header.
    pub fn begin(input: &mut impl Read) -> io::Result<ZstdFrame> {
        let mut decoder = Box::new(FrameDecoder::new());
        decoder.set_max_window_size(WINDOW_BYTES_MAX);
        decoder.init(input).map_err(invalid)?;
        Ok(ZstdFrame(decoder))
    }

    /// Appends up to a block of output to `out`. Returns whether the frame has ended and is valid.
    pub fn read_block(&mut self, input: &mut impl Read, out: &mut Vec<u8>) -> io::Result<bool> {
        const BLOCK_BYTES_MAX: usize = 128 << 10;
        let decoder = &mut *self.0;
        if decoder.can_collect() == 0 && !decoder.is_finished() {
            decoder.decode_blocks(input, BlockDecodingStrategy::UptoBlocks(1)).map_err(invalid)?;
        }
        // The decoder releases its whole window after the last block, so take it in parts.
        let start = out.len();
        out.resize(start + decoder.can_collect().min(BLOCK_BYTES_MAX), 0);
        decoder.read_exact(&mut out[start..])?;
        if !decoder.is_finished() || decoder.can_collect() > 0 {
            return Ok(false);
        }
        // The decoder computes the checksum, but does not compare it.
        match decoder.get_checksum_from_data() {
            Some(stored) if Some(stored) != decoder.get_calculated_checksum() => {
                Err(invalid("content checksum mismatch"))
            }
            _ => Ok(true),
        }
    }

    /// Whether the frame had a checksum. This is known only at its end.
    pub fn has_checksum(&self) -> bool {
        self.0.get_checksum_from_data().is_some()
    }
}

fn invalid(reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("Zstd: {reason}"))
}
