//! A Levenshtein automaton, which finds the terms near a word among sorted ones.
//!
//! Its state after some letters is a row of the table of edit distances (Wagner and Fischer, 1974).
//! Terms with a common start share those rows. If a row has no distance within the limit, no term
//! with that start can match. The states are computed as they are needed, because a table of them
//! for three or four edits takes longer to build than the search.

/// A longer word is compared with each term.
const LETTERS_MAX: usize = 64;

pub struct Automaton {
    word: Vec<char>,
    edits_max: u8,
    /// The start of the last term, for which `rows` has been computed.
    letters: Vec<char>,
    /// For each length of that start, its distances to each start of the word.
    rows: Vec<[u8; LETTERS_MAX + 1]>,
    target: Vec<u8>,
}

/// The result of reading a term's first bytes.
pub enum Verdict<'a> {
    Match,
    Mismatch,
    /// The rest of the term decides.
    Unknown,
    /// Neither it nor any later term before this text matches.
    SkipTo(&'a [u8]),
}

impl Automaton {
    /// Returns `None` for a word that is too long, or that invalid UTF-8 could match.
    pub fn new(word: &[u8], edits_max: usize) -> Option<Automaton> {
        let word: Vec<char> = str::from_utf8(word).ok()?.chars().collect();
        if word.len() > LETTERS_MAX || word.contains(&char::REPLACEMENT_CHARACTER) {
            return None;
        }
        Some(Automaton {
            word,
            edits_max: edits_max.try_into().ok()?,
            letters: Vec::new(),
            rows: vec![std::array::from_fn(|len| len as u8)],
            target: Vec::new(),
        })
    }

    /// Estimates the time of [`Automaton::read`], with the step to the next term.
    pub fn step_ns(&self) -> usize {
        100 + 4 * self.word.len()
    }

    /// Judges a term by its `start`, which is all of it if `is_whole`.
    pub fn read(&mut self, start: &[u8], is_whole: bool) -> Verdict<'_> {
        let valid = start.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let mut len = 0;
        for (offset, letter) in valid.char_indices() {
            if self.letters.get(len) != Some(&letter) {
                self.letters.truncate(len);
                self.rows.truncate(len + 1);
                if !self.push(letter) {
                    return Verdict::SkipTo(self.next_start(&start[..offset], letter));
                }
            }
            len += 1;
        }
        if !is_whole || valid.len() < start.len() {
            Verdict::Unknown
        } else if self.rows[len][self.word.len()] <= self.edits_max {
            Verdict::Match
        } else {
            Verdict::Mismatch
        }
    }

    /// Adds the row for one more letter, unless no term with that start can match.
    fn push(&mut self, letter: char) -> bool {
        let above = &self.rows[self.letters.len()];
        let mut row = [0; LETTERS_MAX + 1];
        row[0] = above[0] + 1;
        let mut least = row[0];
        for (column, wanted) in self.word.iter().enumerate() {
            let replaced = above[column] + u8::from(*wanted != letter);
            row[column + 1] = replaced.min(above[column + 1] + 1).min(row[column] + 1);
            least = least.min(row[column + 1]);
        }
        if least > self.edits_max {
            return false;
        }
        self.letters.push(letter);
        self.rows.push(row);
        true
    }

    /// Returns the next start that may match, after `prefix` and the letter `failed` cannot. No
    /// edit is left there, so only a letter of the word can follow the prefix.
    fn next_start(&mut self, prefix: &[u8], failed: char) -> &[u8] {
        self.target.clear();
        self.target.extend_from_slice(prefix);
        match self.word.iter().filter(|letter| **letter > failed).min() {
            Some(letter) => self.target.extend(letter.encode_utf8(&mut [0; 4]).as_bytes()),
            // No letter has this byte in UTF-8.
            None => self.target.push(0xff),
        }
        &self.target
    }
}
