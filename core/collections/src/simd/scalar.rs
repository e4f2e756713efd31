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

#[inline(always)]
pub(super) fn max_with_packed(values: &mut [u8], packed: &[u8]) {
    let groups = values.as_chunks_mut::<4>().0.iter_mut();
    for (group, &[low, middle, high]) in groups.zip(packed.as_chunks().0) {
        let bits = u32::from_le_bytes([low, middle, high, 0]);
        for (index, value) in group.iter_mut().enumerate() {
            *value = (*value).max((bits >> (6 * index)) as u8 & 0x3f);
        }
    }
}

#[inline(always)]
pub(super) fn pack(values: &[u8], packed: &mut [u8]) {
    for (group, bytes) in values.as_chunks::<4>().0.iter().zip(packed.as_chunks_mut().0) {
        let bits = group.iter().rev().fold(0, |bits, value| bits << 6 | u32::from(value & 0x3f));
        let [low, middle, high, _] = bits.to_le_bytes();
        *bytes = [low, middle, high];
    }
}

#[inline(always)]
pub(super) fn count_values(values: &[u8], counts: &mut [usize; 64]) {
    // Neighbours are often equal. With one table, each increment would wait for the previous one.
    let mut tables = [[0; 64]; 4];
    let (groups, rest) = values.as_chunks::<4>();
    for group in groups {
        for (table, value) in tables.iter_mut().zip(group) {
            table[usize::from(value & 0x3f)] += 1;
        }
    }
    rest.iter().for_each(|value| counts[usize::from(value & 0x3f)] += 1);
    for table in &tables {
        counts.iter_mut().zip(table).for_each(|(count, more)| *count += more);
    }
}
