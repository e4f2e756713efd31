//! Encodes commands, as a client or a primary sends them.

/// Appends to `out` the command whose name and arguments are `parts`, encoded as a RESP array of
/// bulk strings.
#[inline]
pub fn write_command<'p>(
    out: &mut Vec<u8>,
    parts: impl ExactSizeIterator<Item = &'p [u8]> + Clone,
) {
    /// The maximum RESP overhead of one argument, in bytes: the length line with its `$`, and both
    /// CRLFs.
    const FRAME_BYTES_MAX: usize = 25;
    let bytes: usize = parts.clone().map(|part| part.len() + FRAME_BYTES_MAX).sum();
    out.reserve(bytes + FRAME_BYTES_MAX);
    push_line(out, b'*', parts.len());
    parts.for_each(|part| push_argument(out, part));
}

/// Appends one argument of a command to `out`, as a bulk string.
#[inline(always)]
pub fn push_argument(out: &mut Vec<u8>, argument: &[u8]) {
    push_line(out, b'$', argument.len());
    crate::copy::extend(out, argument);
    out.extend_from_slice(b"\r\n");
}

/// Appends a RESP header line to `out`: the type byte `kind`, `number` in decimal, and CRLF. Has
/// fast paths for one and two digits, which cover nearly all numbers.
#[inline]
pub fn push_line(out: &mut Vec<u8>, kind: u8, number: usize) {
    match number {
        0..10 => out.extend_from_slice(&[kind, b'0' + number as u8, b'\r', b'\n']),
        10..100 => {
            let (tens, ones) = (b'0' + (number / 10) as u8, b'0' + (number % 10) as u8);
            out.extend_from_slice(&[kind, tens, ones, b'\r', b'\n']);
        }
        _ => {
            out.push(kind);
            out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
            out.extend_from_slice(b"\r\n");
        }
    }
}
