//! The portable versions of the functions in [`super`]. They also handle the bytes after the last
//! whole vector, and are always inlined so that they then use the caller's CPU features.

#[inline(always)]
pub(super) fn count_ones(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks();
    let in_words: usize =
        words.iter().map(|word| u64::from_ne_bytes(*word).count_ones() as usize).sum();
    in_words + rest.iter().map(|byte| byte.count_ones() as usize).sum::<usize>()
}

#[inline(always)]
pub(super) fn find_other_byte(bytes: &[u8], skipped: u8) -> Option<usize> {
    let (words, _) = bytes.as_chunks::<16>();
    let start = words.iter().take_while(|word| **word == [skipped; 16]).count() * 16;
    Some(start + bytes[start..].iter().position(|&byte| byte != skipped)?)
}

#[inline(always)]
pub(super) fn pairwise(result: &mut [u8], source: &[u8], operation: impl Fn(u8, u8) -> u8) {
    for (left, right) in result.iter_mut().zip(source) {
        *left = operation(*left, *right);
    }
}
