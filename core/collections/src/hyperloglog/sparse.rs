//! The sparse HyperLogLog encoding: run-length encoded registers.

use super::{Corrupt, HEADER_BYTES, HllUpdate, REGISTERS};
use crate::buffer::Buffer;
use crate::simd::{self, RunStart};

/// Consecutive registers with the same value in a sparse HyperLogLog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub value: u8,
    /// The number of HyperLogLog registers in this run of equal values, at least 1.
    pub len: usize,
}

/// The longest run of non-zero registers that one sparse HyperLogLog opcode encodes. The next
/// constants are the largest value, and the longest run of zeros that fits one byte.
const VALUE_LEN_MAX: usize = 4;
const VALUE_MAX: u8 = 32;
const SHORT_ZERO_MAX: usize = 64;

const IS_VALUE: u8 = 0x80;
const IS_LONG_ZERO: u8 = 0x40;

/// The number of runs of a sparse HyperLogLog that are examined for merging after a register
/// changes.
const MERGE_STEPS: usize = 5;

/// A run of equal registers in a sparse HyperLogLog, and its location in the encoded bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RunLocation {
    pub(super) run: Run,
    start: RunStart,
    opcode_bytes: usize,
}

impl Run {
    /// Decodes the sparse HyperLogLog opcode at the start of `bytes`. Returns its run of equal
    /// registers and its length in bytes, or `None` if it is truncated.
    #[inline]
    fn read(bytes: &[u8]) -> Option<(Run, usize)> {
        let first = *bytes.first()?;
        let low = usize::from(first & 0x3f);
        Some(if first & IS_VALUE != 0 {
            (Run { value: (first >> 2 & 0x1f) + 1, len: usize::from(first & 3) + 1 }, 1)
        } else if first & IS_LONG_ZERO != 0 {
            (Run { value: 0, len: (low << 8 | usize::from(*bytes.get(1)?)) + 1 }, 2)
        } else {
            (Run { value: 0, len: low + 1 }, 1)
        })
    }

    /// Writes the run's opcode at the start of `out`, and returns its length: 1 or 2 bytes.
    pub(super) fn write(self, out: &mut [u8]) -> usize {
        let len = self.len - 1;
        if self.is_long_zero() {
            out[..2].copy_from_slice(&[IS_LONG_ZERO | (len >> 8) as u8, len as u8]);
            return 2;
        }
        let value_bits = if self.value > 0 { IS_VALUE | (self.value - 1) << 2 } else { 0 };
        out[0] = value_bits | len as u8;
        1
    }

    /// Whether this is a run of zeros that needs the two-byte encoding. PFDEBUG DECODE shows the
    /// difference.
    pub fn is_long_zero(self) -> bool {
        self.value == 0 && self.len > SHORT_ZERO_MAX
    }
}

/// Calls `f` with the index of each run's first register, and the run. `bytes` is a sparse
/// HyperLogLog without its header. Fails, possibly after some calls, unless the runs cover exactly
/// all registers.
#[inline]
pub(super) fn each_run(mut bytes: &[u8], mut f: impl FnMut(usize, Run)) -> Result<(), Corrupt> {
    let mut first = 0;
    while !bytes.is_empty() {
        let (run, taken) = Run::read(bytes).ok_or(Corrupt)?;
        if first + run.len > REGISTERS {
            return Err(Corrupt);
        }
        f(first, run);
        first += run.len;
        bytes = &bytes[taken..];
    }
    if first == REGISTERS { Ok(()) } else { Err(Corrupt) }
}

/// Finds the run of equal values that covers register `index`. `bytes` is a sparse HyperLogLog
/// without its header. Returns `None` if the runs are corrupt.
pub(super) fn find(bytes: &[u8], index: usize) -> Option<RunLocation> {
    find_from(bytes, index, simd::skip_runs(bytes, index))
}

fn find_from(bytes: &[u8], index: usize, mut start: RunStart) -> Option<RunLocation> {
    loop {
        let (run, opcode_bytes) = Run::read(bytes.get(start.at..)?)?;
        let end = start.first + run.len;
        if index < end {
            return (end <= REGISTERS).then_some(RunLocation { run, start, opcode_bytes });
        }
        start = RunStart { first: end, at: start.at + opcode_bytes, before: start.at };
    }
}

/// Applies `mark` to the sparse HyperLogLog `bytes`, which includes its header. The register must
/// be in the run at `location`, and have a smaller value. Returns `false` and changes nothing if
/// the value is too large for the sparse encoding or the total size would exceed `bytes_max`.
pub(super) fn raise(
    bytes: &mut Vec<u8>,
    location: RunLocation,
    mark: HllUpdate,
    bytes_max: usize,
) -> bool {
    if mark.value > VALUE_MAX {
        return false;
    }
    let RunLocation { run, start, opcode_bytes } = location;
    let (mut opcodes, mut len) = ([0; 5], 0);
    for part in [
        Run { value: run.value, len: mark.index - start.first },
        Run { value: mark.value, len: 1 },
        Run { value: run.value, len: start.first + run.len - 1 - mark.index },
    ] {
        if part.len > 0 {
            len += part.write(&mut opcodes[len..]);
        }
    }
    if len > opcode_bytes && bytes.len() + len - opcode_bytes > bytes_max {
        return false;
    }
    let at = HEADER_BYTES + start.at;
    Buffer::splice(bytes, at, opcode_bytes, len);
    bytes[at..at + len].copy_from_slice(&opcodes[..len]);
    merge(bytes, HEADER_BYTES + start.before);
    true
}

/// Merges adjacent runs of a sparse HyperLogLog that have the same value, where they fit in one
/// run. Examines a few runs, starting at offset `from`.
fn merge(bytes: &mut Vec<u8>, from: usize) {
    let mut at = from;
    for _ in 0..MERGE_STEPS {
        let Some((run, taken)) = bytes.get(at..).and_then(Run::read) else { return };
        let next = bytes.get(at + taken..).and_then(Run::read);
        match next {
            Some((next, _))
                if run.value > 0
                    && next.value == run.value
                    && run.len + next.len <= VALUE_LEN_MAX =>
            {
                // Both runs are one byte long. The merged run may merge with the next one too.
                bytes.remove(at);
                Run { value: run.value, len: run.len + next.len }.write(&mut bytes[at..]);
            }
            _ => at += taken,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn skipping_runs_matches_decoding_each(
            bytes in prop::collection::vec(
                prop_oneof![60 => 0..0x40u8, 60 => 0x80u8.., 30 => 0x40..0x42u8, 1 => any::<u8>()],
                0..300,
            ),
        ) {
            for index in (0..REGISTERS).step_by(37) {
                prop_assert_eq!(find(&bytes, index), find_from(&bytes, index, RunStart::default()));
            }
        }
    }
}
