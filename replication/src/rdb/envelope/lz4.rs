//! Reads one LZ4 frame, a block at a time. `lz4_flex` decodes the blocks. Its own frame decoder
//! does not say whether a frame has checksums, without which a replication offset is not trusted.
//!
//! Source: "LZ4 Frame Format Description", version 1.6.

use std::io::{self, Read};

use lz4_flex::block::decompress_into_with_dict;
use xxhash_rust::xxh32::{Xxh32, xxh32};

const MAGIC: u32 = 0x184d_2204;

// The bits of the descriptor's first byte.
const VERSION_MASK: u8 = 0b1100_0000;
const VERSION_1: u8 = 0b0100_0000;
const INDEPENDENT_BLOCKS: u8 = 1 << 5;
const BLOCK_CHECKSUMS: u8 = 1 << 4;
const CONTENT_SIZE: u8 = 1 << 3;
const CONTENT_CHECKSUM: u8 = 1 << 2;
const RESERVED: u8 = 1 << 1;
const DICTIONARY: u8 = 1;

/// The bit of a block's size that marks it as stored uncompressed.
const STORED: u32 = 1 << 31;

/// How far a linked block can refer back into the output of earlier blocks.
const WINDOW_BYTES: usize = 64 << 10;

pub(super) struct Lz4Frame {
    flags: u8,
    block_bytes_max: usize,
    declared_bytes: Option<u64>,
    content_bytes: u64,
    content_hash: Xxh32,
    /// The latest output. It stays empty if the blocks are independent.
    window: Vec<u8>,
    block: Vec<u8>,
}

impl Lz4Frame {
    /// Reads the frame's magic and descriptor.
    pub fn begin(input: &mut impl Read) -> io::Result<Lz4Frame> {
        if read_u32(input)? != MAGIC {
            return Err(invalid("wrong frame magic"));
        }
        let [flags, block_size] = read_array(input)?;
        if flags & (VERSION_MASK | RESERVED | DICTIONARY) != VERSION_1 {
            return Err(invalid("the frame has an unknown version, or needs a dictionary"));
        }
        let block_bytes_max = match block_size {
            0x40 => 64 << 10,
            0x50 => 256 << 10,
            0x60 => 1 << 20,
            0x70 => 4 << 20,
            _ => return Err(invalid("unknown block size")),
        };
        let mut descriptor = vec![flags, block_size];
        let mut declared_bytes = None;
        if flags & CONTENT_SIZE != 0 {
            let size = read_array(input)?;
            descriptor.extend(size);
            declared_bytes = Some(u64::from_le_bytes(size));
        }
        let [stored] = read_array(input)?;
        if stored != (xxh32(&descriptor, 0) >> 8) as u8 {
            return Err(invalid("header checksum mismatch"));
        }
        Ok(Lz4Frame {
            flags,
            block_bytes_max,
            declared_bytes,
            content_bytes: 0,
            content_hash: Xxh32::new(0),
            window: Vec::new(),
            block: Vec::new(),
        })
    }

    /// Appends the next block's output to `out`. Returns whether the frame has ended and is valid.
    pub fn read_block(&mut self, input: &mut impl Read, out: &mut Vec<u8>) -> io::Result<bool> {
        let size = read_u32(input)?;
        if size == 0 {
            return self.verify_content(input).map(|()| true);
        }
        let block_bytes = (size & !STORED) as usize;
        if block_bytes > self.block_bytes_max {
            return Err(invalid("a block exceeds the frame's block size"));
        }
        self.block.resize(block_bytes, 0);
        input.read_exact(&mut self.block)?;
        if self.flags & BLOCK_CHECKSUMS != 0 && read_u32(input)? != xxh32(&self.block, 0) {
            return Err(invalid("block checksum mismatch"));
        }
        let start = out.len();
        if size & STORED != 0 {
            out.extend_from_slice(&self.block);
        } else {
            out.resize(start + self.block_bytes_max, 0);
            let bytes = decompress_into_with_dict(&self.block, &mut out[start..], &self.window);
            out.truncate(start + bytes.map_err(invalid)?);
        }
        self.note_output(&out[start..]);
        Ok(false)
    }

    pub fn has_checksum(&self) -> bool {
        self.flags & (BLOCK_CHECKSUMS | CONTENT_CHECKSUM) != 0
    }

    fn note_output(&mut self, output: &[u8]) {
        self.content_bytes += output.len() as u64;
        if self.flags & CONTENT_CHECKSUM != 0 {
            self.content_hash.update(output);
        }
        if self.flags & INDEPENDENT_BLOCKS == 0 {
            let added = &output[output.len().saturating_sub(WINDOW_BYTES)..];
            self.window.drain(..(self.window.len() + added.len()).saturating_sub(WINDOW_BYTES));
            self.window.extend_from_slice(added);
        }
    }

    fn verify_content(&self, input: &mut impl Read) -> io::Result<()> {
        if self.flags & CONTENT_CHECKSUM != 0 && read_u32(input)? != self.content_hash.digest() {
            return Err(invalid("content checksum mismatch"));
        }
        if self.declared_bytes.is_some_and(|declared| declared != self.content_bytes) {
            return Err(invalid("the content differs from its declared size"));
        }
        Ok(())
    }
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}

fn read_u32(input: &mut impl Read) -> io::Result<u32> {
    read_array(input).map(u32::from_le_bytes)
}

fn invalid(reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("LZ4: {reason}"))
}
