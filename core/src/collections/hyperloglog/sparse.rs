//! The sparse HyperLogLog encoding: run-length encoded registers.

use super::{Corrupt, REGISTERS};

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
#[derive(Clone, Copy, Debug)]
pub(super) struct RunLocation {
    pub(super) run: Run,
    /// The index of the first HyperLogLog register in this run of equal values.
    first: usize,
    /// The byte offset of a run of registers in a sparse HyperLogLog. `before` is the offset of the
    /// previous run, if any.
    at: usize,
    before: Option<usize>,
}

impl Run {
    /// Decodes the sparse HyperLogLog opcode at the start of `bytes`. Returns its run of equal
    /// registers and its length in bytes, or `None` if it is truncated.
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

    pub(super) fn write(self, out: &mut Vec<u8>) {
        let len = self.len - 1;
        if self.value > 0 {
            out.push(IS_VALUE | (self.value - 1) << 2 | len as u8);
        } else if self.len > SHORT_ZERO_MAX {
            out.extend_from_slice(&[IS_LONG_ZERO | (len >> 8) as u8, len as u8]);
        } else {
            out.push(len as u8);
        }
    }

    /// Whether this is a run of zeros that needs the two-byte encoding. PFDEBUG DECODE shows the
    /// difference.
    pub fn is_long_zero(self) -> bool {
        self.value == 0 && self.len > SHORT_ZERO_MAX
    }

    /// Iterates over all runs of equal registers in a sparse HyperLogLog. A truncated run yields
    /// `None` and ends the iteration.
    pub(super) fn all(bytes: &[u8]) -> impl Iterator<Item = Option<Run>> {
        let mut rest = Some(bytes);
        std::iter::from_fn(move || {
            let bytes = rest.filter(|bytes| !bytes.is_empty())?;
            let read = Run::read(bytes);
            rest = read.map(|(_, taken)| &bytes[taken..]);
            Some(read.map(|(run, _)| run))
        })
    }
}

/// Finds the run of equal values that covers register `index`. `bytes` is a sparse HyperLogLog
/// without its header. Returns `None` if the runs are corrupt.
pub(super) fn find(bytes: &[u8], index: usize) -> Option<RunLocation> {
    let (mut at, mut first, mut before) = (0, 0, None);
    loop {
        let (run, taken) = Run::read(bytes.get(at..)?)?;
        if index < first + run.len {
            return (first + run.len <= REGISTERS).then_some(RunLocation {
                run,
                first,
                at,
                before,
            });
        }
        before = Some(at);
        at += taken;
        first += run.len;
    }
}

/// Sets register `index` to `value`, which must be greater than its current value. The runs start
/// after `header` bytes. Returns `false` and changes nothing if the value is too large for the
/// sparse encoding or the total size would exceed `bytes_max`.
pub(super) fn raise(
    bytes: &mut Vec<u8>,
    header: usize,
    index: usize,
    value: u8,
    bytes_max: usize,
) -> Result<bool, Corrupt> {
    if value > VALUE_MAX {
        return Ok(false);
    }
    let RunLocation { run, first, at, before } = find(&bytes[header..], index).ok_or(Corrupt)?;
    let Some((_, taken)) = Run::read(&bytes[header + at..]) else { return Err(Corrupt) };
    let mut runs = Vec::with_capacity(5);
    let last = first + run.len - 1;
    for part in [
        Run { value: run.value, len: index - first },
        Run { value, len: 1 },
        Run { value: run.value, len: last - index },
    ] {
        if part.len > 0 {
            part.write(&mut runs);
        }
    }
    if runs.len() > taken && bytes.len() + runs.len() - taken > bytes_max {
        return Ok(false);
    }
    let place = header + at;
    bytes.splice(place..place + taken, runs);
    merge(bytes, header + before.unwrap_or(0));
    Ok(true)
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
                let mut merged = Vec::with_capacity(1);
                Run { value: run.value, len: run.len + next.len }.write(&mut merged);
                // Both runs are one byte long. The merged run may merge with the next one too.
                bytes.splice(at..at + 2, merged);
            }
            _ => at += taken,
        }
    }
}
