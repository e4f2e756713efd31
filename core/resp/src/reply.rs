//! Appends RESP2 or RESP3 replies to a connection's output buffer.

use crate::error::Error;
use crate::short_bulk;
use crate::text::score;

/// An upper bound for the length line and the line ending of a bulk string.
pub(crate) const BULK_FRAME_BYTES: usize = 16;

/// A value of another crate that a reply shows as a bulk string.
pub trait BulkValue {
    fn write_bulk(self, reply: &mut Reply);
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// A writer that appends one RESP2 or RESP3 reply to an output buffer. An aggregate is written as a
/// header with a count, followed by that many elements (twice as many for a map).
///
/// A reply may have a size limit ([`Reply::limited`]). Strings that would exceed it are dropped.
/// The output is then invalid RESP, and the caller must close the client.
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    protocol: Protocol,
    /// The reply's size limit, as the length of the output buffer `out` beyond which bulk strings
    /// are dropped.
    end_max: usize,
    is_cut: bool,
    sink: Option<Sink<'a>>,
}

/// Takes a part of a reply out of the buffer. Returns `false` if no more is wanted.
pub type Sink<'a> = &'a dyn Fn(&mut Vec<u8>) -> bool;

/// The position in a reply at which an array, map or set header is inserted once its length is
/// known. See [`Reply::deferred`].
#[must_use]
pub struct Deferred {
    at: usize,
}

impl<'a> Reply<'a> {
    pub fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Self {
        Reply { out, protocol, end_max: usize::MAX, is_cut: false, sink: None }
    }

    /// Limits the reply to `bytes_max` bytes. Only bulk strings are checked against the limit
    /// automatically.
    pub fn limited(self, bytes_max: usize) -> Self {
        Reply { end_max: self.out.len().saturating_add(bytes_max), ..self }
    }

    /// Passes the buffer to `sink` whenever a bulk string does not fit its capacity, until the
    /// first [deferred](Reply::deferred) header.
    pub fn streamed(self, sink: Sink<'a>) -> Self {
        Reply { sink: Some(sink), ..self }
    }

    #[inline]
    pub fn is_streamed(&self) -> bool {
        self.sink.is_some()
    }

    /// Whether output was dropped because the reply reached its limit.
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    pub fn is_resp3(&self) -> bool {
        self.protocol == Protocol::Resp3
    }

    /// Appends bytes that are already RESP-encoded.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// Whether the reply is still within its size limit. If not, marks it as truncated. Call it
    /// when the client controls the number of elements and they may not be bulk strings.
    pub fn has_room(&mut self) -> bool {
        self.is_cut |= self.out.len() > self.end_max;
        !self.is_cut
    }

    /// Makes room for `bytes`, which sends the previous part of a streamed reply. Returns `false` if
    /// the reply is truncated. Bulk strings do this themselves.
    #[inline]
    pub fn reserve(&mut self, bytes: usize) -> bool {
        !self.is_cut && (self.out.capacity() - self.out.len() >= bytes || self.grow(bytes))
    }

    pub fn simple(&mut self, text: &str) {
        self.simple_line(text.as_bytes());
    }

    /// Writes a simple string. Line breaks in `text` become spaces, to keep the framing valid.
    pub fn simple_line(&mut self, text: &[u8]) {
        self.out.push(b'+');
        self.one_line(text);
    }

    /// Writes `prefix` and `name` as one simple string. Neither may contain a line break.
    #[inline]
    pub fn flag(&mut self, prefix: &'static str, name: &'static str) {
        self.out.push(b'+');
        self.raw(prefix.as_bytes());
        self.raw(name.as_bytes());
        self.raw(b"\r\n");
    }

    pub fn error(&mut self, error: &Error) {
        self.error_line(error.0.as_bytes());
    }

    /// Writes an error. Line breaks in `text` become spaces, as in [`Reply::simple_line`].
    pub fn error_line(&mut self, text: &[u8]) {
        self.out.push(b'-');
        self.one_line(text);
    }

    fn one_line(&mut self, text: &[u8]) {
        let space = |byte: &u8| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte };
        self.out.extend(text.iter().map(space));
        self.raw(b"\r\n");
    }

    pub fn int(&mut self, value: i64) {
        match value {
            0 => self.raw(b":0\r\n"),
            1 => self.raw(b":1\r\n"),
            _ => self.number(b':', value),
        }
    }

    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if short_bulk::append(self.out, bytes) || !self.reserve_bulk(bytes.len()) {
            return;
        }
        self.head(b'$', bytes.len());
        crate::copy::extend(self.out, bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a bulk string of `len` bytes without its contents, and returns the offset in the
    /// output buffer at which they belong. Returns `None` if they would exceed the size limit. A
    /// [deferred](Reply::deferred) header must not be pending, because it would shift the offset.
    pub fn bulk_gap(&mut self, len: usize) -> Option<usize> {
        self.is_cut |= self.out.len().saturating_add(len + BULK_FRAME_BYTES) > self.end_max;
        if self.is_cut {
            return None;
        }
        self.end_max -= len;
        self.head(b'$', len);
        let offset = self.out.len();
        self.raw(b"\r\n");
        Some(offset)
    }

    /// Makes room for a bulk string of `len` bytes. Returns `false` if it would exceed the limit.
    #[inline]
    fn reserve_bulk(&mut self, len: usize) -> bool {
        let needed = len + BULK_FRAME_BYTES;
        self.out.capacity() - self.out.len() >= needed || self.grow(needed)
    }

    /// Reserves `needed` more bytes in the reply buffer, at least doubling it if the reply's size
    /// limit allows. If they would exceed the limit, marks the reply as truncated and returns
    /// `false`. The limit is checked only here, on allocation, so the fast path does not pay for
    /// it.
    #[cold]
    fn grow(&mut self, needed: usize) -> bool {
        let mut len = self.out.len();
        self.is_cut |= len.saturating_add(needed) > self.end_max;
        if let Some(sink) = self.sink.filter(|_| !self.is_cut && len > 0) {
            self.end_max -= std::mem::take(&mut len);
            self.is_cut = !sink(self.out);
        }
        if !self.is_cut {
            self.out.reserve_exact(needed.max(len).min(self.end_max - len));
        }
        !self.is_cut
    }

    /// Calls `element` `count` times to write reply elements, stopping early once the reply is
    /// truncated at its size limit. Use it where a client can request any number of elements,
    /// regardless of the data's size.
    pub fn repeat(&mut self, count: usize, mut element: impl FnMut(&mut Self)) {
        for _ in 0..count {
            if self.is_cut {
                return;
            }
            element(self);
        }
    }

    #[inline]
    pub fn text(&mut self, text: &str) {
        self.bulk(text.as_bytes());
    }

    /// Writes the name of a map's field. The caller then writes its value.
    pub fn field(&mut self, name: &str) -> &mut Self {
        self.text(name);
        self
    }

    /// Writes a collection element as a bulk string.
    #[inline]
    pub fn element(&mut self, element: impl BulkValue) {
        element.write_bulk(self);
    }

    /// Writes an integer as a bulk string.
    pub fn bulk_int(&mut self, value: i64) {
        let Ok(mut rest @ ..1_000_000_000) = u32::try_from(value) else {
            return self.bulk(itoa::Buffer::new().format(value).as_bytes());
        };
        let len = rest.checked_ilog10().unwrap_or(0) as usize + 1;
        if !self.reserve_bulk(len) {
            return;
        }
        // Writing the digits over a fixed-size template avoids a call to `memcpy`.
        let start = self.out.len();
        self.out.extend_from_slice(b"$0\r\n000000000");
        self.out.truncate(start + 4 + len);
        let (head, digits) = self.out[start..].split_at_mut(4);
        head[1] += len as u8;
        for digit in digits.iter_mut().rev() {
            *digit += (rest % 10) as u8;
            rest /= 10;
        }
        self.raw(b"\r\n");
    }

    pub fn null(&mut self) {
        self.raw(if self.is_resp3() { b"_\r\n" } else { b"$-1\r\n" });
    }

    /// Writes `value` with `write`, or a null if there is none.
    #[inline]
    pub fn or_null<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        match value {
            Some(value) => write(self, value),
            None => self.null(),
        }
    }

    /// Writes a null, as a null array in RESP2 (an aborted EXEC, a blocking pop that timed out).
    pub fn null_array(&mut self) {
        self.raw(if self.is_resp3() { b"_\r\n" } else { b"*-1\r\n" });
    }

    pub fn array(&mut self, elements: usize) {
        self.head(b'*', elements);
    }

    /// Writes an array with one element per item, using `write`.
    #[inline]
    pub fn array_of<I>(&mut self, items: I, mut write: impl FnMut(&mut Self, I::Item))
    where
        I: IntoIterator<IntoIter: ExactSizeIterator>,
    {
        let items = items.into_iter();
        self.array(items.len());
        items.for_each(|item| write(self, item));
    }

    /// Writes the header of a map with `pairs` key-value pairs. In RESP2 it is a flat array.
    pub fn map(&mut self, pairs: usize) {
        if self.is_resp3() { self.head(b'%', pairs) } else { self.head(b'*', pairs * 2) }
    }

    pub fn set(&mut self, elements: usize) {
        self.head(if self.is_resp3() { b'~' } else { b'*' }, elements);
    }

    /// Writes the header of a push message. In RESP2 it is an array.
    pub fn push(&mut self, elements: usize) {
        self.head(if self.is_resp3() { b'>' } else { b'*' }, elements);
    }

    pub fn boolean(&mut self, value: bool) {
        match (self.protocol, value) {
            (Protocol::Resp3, true) => self.raw(b"#t\r\n"),
            (Protocol::Resp3, false) => self.raw(b"#f\r\n"),
            (Protocol::Resp2, value) => self.int(value.into()),
        }
    }

    /// Writes a double. In RESP2 it is a bulk string with the same digits.
    pub fn double(&mut self, value: f64) {
        // Zero takes the general path, which keeps its sign.
        match (self.protocol, score::whole(value).filter(|&whole| whole != 0)) {
            (Protocol::Resp2, Some(whole)) => self.bulk_int(whole),
            (Protocol::Resp3, Some(whole)) => self.number(b',', whole),
            (Protocol::Resp2, None) => self.bulk(&score::format(value)),
            (Protocol::Resp3, None) => self.line(b',', &score::format(value)),
        }
    }

    /// Writes a floating-point number that is already formatted. In RESP2 it is a bulk string.
    pub fn double_text(&mut self, digits: &str) {
        if self.is_resp3() { self.line(b',', digits.as_bytes()) } else { self.text(digits) }
    }

    /// Writes a big number. In RESP2 it is a bulk string.
    pub fn big_number(&mut self, digits: &str) {
        if self.is_resp3() { self.line(b'(', digits.as_bytes()) } else { self.text(digits) }
    }

    /// Writes a verbatim string with a three-letter `format` (txt, mkd). In RESP2 it is a bulk
    /// string.
    pub fn verbatim(&mut self, format: &str, text: impl AsRef<[u8]>) {
        debug_assert_eq!(format.len(), 3);
        let text = text.as_ref();
        if self.is_resp3() {
            self.head(b'=', text.len() + 4);
            self.raw(format.as_bytes());
            self.raw(b":");
            self.raw(text);
            self.raw(b"\r\n");
        } else {
            self.bulk(text);
        }
    }

    /// Starts an array, map or set reply of unknown length. Writes nothing, and returns the current
    /// position, where [`Reply::finish_array`] or a similar method later inserts the header.
    pub fn deferred(&mut self) -> Deferred {
        self.sink = None;
        Deferred { at: self.out.len() }
    }

    pub fn finish_array(&mut self, deferred: Deferred, elements: usize) {
        self.finish(deferred, b'*', elements);
    }

    pub fn finish_map(&mut self, deferred: Deferred, pairs: usize) {
        if self.is_resp3() {
            self.finish(deferred, b'%', pairs)
        } else {
            self.finish(deferred, b'*', pairs * 2)
        }
    }

    pub fn finish_set(&mut self, deferred: Deferred, elements: usize) {
        self.finish(deferred, if self.is_resp3() { b'~' } else { b'*' }, elements);
    }

    fn finish(&mut self, deferred: Deferred, kind: u8, count: usize) {
        let end = self.out.len();
        self.head(kind, count);
        let head_bytes = self.out.len() - end;
        self.out[deferred.at..].rotate_right(head_bytes);
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.out.push(kind);
        self.raw(text);
        self.raw(b"\r\n");
    }

    #[inline]
    fn head(&mut self, kind: u8, count: usize) {
        if count < 10 {
            self.out.extend_from_slice(&[kind, b'0' + count as u8, b'\r', b'\n']);
        } else if count < 100 {
            let (tens, ones) = ((count / 10) as u8, (count % 10) as u8);
            self.out.extend_from_slice(&[kind, b'0' + tens, b'0' + ones, b'\r', b'\n']);
        } else {
            self.number(kind, count as i64);
        }
    }

    fn number(&mut self, kind: u8, value: i64) {
        self.line(kind, itoa::Buffer::new().format(value).as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(protocol: Protocol, write: impl Fn(&mut Reply), expected: &str) {
        let mut out = Vec::new();
        write(&mut Reply::new(&mut out, protocol));
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn each_type_is_encoded_in_both_protocols() {
        use Protocol::*;
        check(Resp2, |r| r.null(), "$-1\r\n");
        check(Resp3, |r| r.null(), "_\r\n");
        check(Resp2, |r| r.map(2), "*4\r\n");
        check(Resp3, |r| r.map(2), "%2\r\n");
        check(Resp2, |r| r.double(1.5), "$3\r\n1.5\r\n");
        check(Resp3, |r| r.double(1.5), ",1.5\r\n");
        check(Resp3, |r| r.verbatim("txt", "hi"), "=6\r\ntxt:hi\r\n");
        check(Resp2, |r| r.bulk(&[b'x'; 123]), &format!("$123\r\n{}\r\n", "x".repeat(123)));
        check(Resp2, |r| r.bulk(&[b'x'; 42]), &format!("$42\r\n{}\r\n", "x".repeat(42)));
        check(Resp2, |r| r.int(-7), ":-7\r\n");
        check(Resp2, |r| r.error(&Error::new("ERR a\r\nb")), "-ERR a  b\r\n");
    }

    #[test]
    fn whole_numbers_are_written_at_every_length() {
        let powers = (0..15).map(|exponent| 10i64.pow(exponent));
        for value in powers.flat_map(|power| [power - 1, power, -power, 123_456_789 % power]) {
            let bulk = format!("${}\r\n{value}\r\n", value.to_string().len());
            check(Protocol::Resp2, |r| r.bulk_int(value), &bulk);
            check(Protocol::Resp2, |r| r.double(value as f64), &bulk);
            check(Protocol::Resp3, |r| r.double(value as f64), &format!(",{value}\r\n"));
        }
        check(Protocol::Resp2, |r| r.double(-0.0), "$2\r\n-0\r\n");
    }

    #[test]
    fn deferred_header_precedes_its_elements() {
        check(
            Protocol::Resp2,
            |r| {
                r.int(5);
                let place = r.deferred();
                r.int(2);
                r.int(3);
                r.finish_array(place, 2);
            },
            ":5\r\n*2\r\n:2\r\n:3\r\n",
        );
    }

    /// Regression: an unbounded reply, such as HRANDFIELD with a count of minus a billion, stops at
    /// the client's output limit instead of exhausting memory.
    #[test]
    fn unbounded_reply_stops_at_its_limit() {
        let mut out = b"before".to_vec();
        let mut reply = Reply::new(&mut out, Protocol::Resp2).limited(10_000);
        let mut written = 0;
        reply.array(usize::MAX);
        reply.repeat(usize::MAX, |reply| {
            reply.bulk(b"twenty bytes of text");
            written += 1;
        });
        assert!(reply.is_cut());
        assert!(out.len() > 9_000 && out.capacity() <= 10_006, "{}", out.capacity());
        assert!(written < 500);
    }

    #[test]
    fn omitted_contents_count_against_the_limit() {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Protocol::Resp2).limited(250);
        assert_eq!([(); 3].map(|()| reply.bulk_gap(100)), [Some(6), Some(14), None]);
        assert!(reply.is_cut());
        assert_eq!(out, b"$100\r\n\r\n$100\r\n\r\n");
    }

    #[test]
    fn streamed_reply_leaves_in_parts_until_a_header_is_deferred() {
        let write = |reply: &mut Reply| {
            (0..100).for_each(|_| reply.text("before"));
            let place = reply.deferred();
            (0..100).for_each(|_| reply.text("inside"));
            reply.finish_array(place, 100);
        };
        let (mut whole, mut rest) = (Vec::new(), Vec::with_capacity(64));
        write(&mut Reply::new(&mut whole, Protocol::Resp2));
        let sent = std::cell::RefCell::new(Vec::new());
        let sink = |part: &mut Vec<u8>| {
            assert!(part.len() <= 64);
            sent.borrow_mut().append(part);
            true
        };
        write(&mut Reply::new(&mut rest, Protocol::Resp2).streamed(&sink));
        assert!(sent.borrow().len() > 1000);
        assert_eq!([sent.take(), rest].concat(), whole);
    }
}
