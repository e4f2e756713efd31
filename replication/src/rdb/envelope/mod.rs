//! Reads the envelope in which Valkey 9.2 compresses a whole RDB (`rdbcompression lz4` or `zstd`).
//!
//! The envelope is a 7-byte header and one standard frame of its codec. The header has the magic
//! `VCS`, the version, the codec, a reserved zero and the kind of content. The frame holds exactly
//! one RDB. Valkey leaves that RDB's checksum zero and relies on the frame's checksums, so the
//! frame must be read to its end.
//!
//! A [`Decompressor`] is given a reader, and consumes nothing after the frame. It keeps one block
//! and the codec's window in memory. Ringfort never writes this format.
//!
//! Source: `src/compression_stream.c`, `src/compression_lz4.c` and `src/compression_zstd.c` of
//! Valkey's development branch.

mod error;
mod lz4;
#[cfg(test)]
mod tests;
mod zstd;

use std::fmt;
use std::io::{self, Read};

pub use error::EnvelopeError;

const MAGIC: &[u8] = b"VCS";
const HEADER_BYTES: usize = 7;
const VERSION: u8 = 1;
const CODEC_LZ4: u8 = 1;
const CODEC_ZSTD: u8 = 2;
/// The kind of content that is an RDB. The other kind is a replication stream.
const KIND_RDB: u8 = 1;

/// [`Decompressor::next_piece`] decodes blocks until it has this many bytes.
const PIECE_BYTES: usize = 1 << 20;

/// Whether a file with these first bytes is a compressed RDB.
pub fn is_compressed(head: &[u8]) -> bool {
    head.starts_with(MAGIC)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    Lz4,
    Zstd,
}

impl fmt::Display for Codec {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Codec::Lz4 => "LZ4",
            Codec::Zstd => "Zstd",
        })
    }
}

/// Where an RDB ends in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RdbEnd {
    /// The file offset after the RDB, or after its envelope. An AOF may have commands there.
    pub offset: u64,
    /// Whether the RDB is in an envelope whose checksums have verified it.
    pub has_frame_checksum: bool,
}

/// A streaming reader of one envelope. It must not be used after an error.
pub struct Decompressor<R> {
    input: CountedInput<R>,
    frame: Frame,
    plain_bytes: u64,
    has_ended: bool,
}

enum Frame {
    Lz4(lz4::Lz4Frame),
    Zstd(zstd::ZstdFrame),
}

impl<R: Read> Decompressor<R> {
    /// Reads the headers of the envelope and its frame from `source`, which should be buffered.
    pub fn new(source: R) -> Result<Self, EnvelopeError> {
        let mut input = CountedInput { source, offset: 0, failure: None };
        let mut header = [0; HEADER_BYTES];
        input.read_exact(&mut header).map_err(|error| input.explain(error))?;
        let frame = match parse_header(header)? {
            Codec::Lz4 => lz4::Lz4Frame::begin(&mut input).map(Frame::Lz4),
            Codec::Zstd => zstd::ZstdFrame::begin(&mut input).map(Frame::Zstd),
        };
        let frame = frame.map_err(|error| input.explain(error))?;
        Ok(Decompressor { input, frame, plain_bytes: 0, has_ended: false })
    }

    pub fn codec(&self) -> Codec {
        match self.frame {
            Frame::Lz4(_) => Codec::Lz4,
            Frame::Zstd(_) => Codec::Zstd,
        }
    }

    /// Returns the number of bytes consumed from the source.
    pub fn offset(&self) -> u64 {
        self.input.offset
    }

    /// Returns the next bytes of the RDB, about a megabyte. An empty piece marks the end.
    pub fn next_piece(&mut self) -> Result<Vec<u8>, EnvelopeError> {
        let mut piece = Vec::new();
        while !self.has_ended && piece.len() < PIECE_BYTES {
            let has_ended = match &mut self.frame {
                Frame::Lz4(frame) => frame.read_block(&mut self.input, &mut piece),
                Frame::Zstd(frame) => frame.read_block(&mut self.input, &mut piece),
            };
            self.has_ended = has_ended.map_err(|error| self.input.explain(error))?;
        }
        self.plain_bytes += piece.len() as u64;
        Ok(piece)
    }

    /// Reads and verifies the rest of the frame, after the RDB in it has ended with a length of
    /// `rdb_bytes`. Fails if the frame holds more than that.
    pub fn finish(mut self, rdb_bytes: u64) -> Result<RdbEnd, EnvelopeError> {
        self.next_piece()?;
        if self.plain_bytes > rdb_bytes {
            let reason = "the frame has data after the end of the RDB".to_owned();
            return Err(EnvelopeError::Corrupt { offset: self.offset(), reason });
        }
        let has_frame_checksum = match &self.frame {
            Frame::Lz4(frame) => frame.has_checksum(),
            Frame::Zstd(frame) => frame.has_checksum(),
        };
        Ok(RdbEnd { offset: self.offset(), has_frame_checksum })
    }
}

fn parse_header(header: [u8; HEADER_BYTES]) -> Result<Codec, EnvelopeError> {
    let [.., version, codec, reserved, kind] = header;
    let unsupported = |field, value| Err(EnvelopeError::Unsupported { field, value });
    match codec {
        _ if !is_compressed(&header) => {
            Err(EnvelopeError::Corrupt { offset: 0, reason: "wrong magic".to_owned() })
        }
        _ if version != VERSION => unsupported("version", version),
        _ if reserved != 0 => unsupported("reserved byte", reserved),
        _ if kind != KIND_RDB => unsupported("stream kind", kind),
        CODEC_LZ4 => Ok(Codec::Lz4),
        CODEC_ZSTD => Ok(Codec::Zstd),
        _ => unsupported("codec", codec),
    }
}

/// The compressed input. It records why a read failed, because a codec reports that like corrupt
/// data.
struct CountedInput<R> {
    source: R,
    offset: u64,
    failure: Option<EnvelopeError>,
}

impl<R> CountedInput<R> {
    /// Returns the cause of a codec's `error`: a failed read if there was one, or else the data.
    fn explain(&mut self, error: io::Error) -> EnvelopeError {
        let corrupt = EnvelopeError::Corrupt { offset: self.offset, reason: error.to_string() };
        self.failure.take().unwrap_or(corrupt)
    }
}

impl<R: Read> Read for CountedInput<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.source.read(buffer) {
            Ok(0) if !buffer.is_empty() => {
                self.failure = Some(EnvelopeError::Truncated { offset: self.offset });
                Ok(0)
            }
            Ok(bytes) => {
                self.offset += bytes as u64;
                Ok(bytes)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            Err(error) => {
                let kind = error.kind();
                self.failure = Some(EnvelopeError::Io(error));
                Err(kind.into())
            }
        }
    }
}
