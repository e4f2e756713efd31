//! The languages of TEXT fields, and their Snowball stemmers.

use frostem::{Algorithm, Stemmer};
use rphonetic::{DoubleMetaphone, Encoder};

use crate::words::is;

/// An index into [`LANGUAGES`]. The default is English.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Language(u8);

/// Redis's languages, in the order of their numbers in its RDB files.
const LANGUAGES: [(&str, Option<Algorithm>); 30] = [
    ("english", Some(Algorithm::English)),
    ("arabic", Some(Algorithm::Arabic)),
    ("basque", Some(Algorithm::Basque)),
    ("catalan", Some(Algorithm::Catalan)),
    ("chinese", None),
    ("danish", Some(Algorithm::Danish)),
    ("dutch", Some(Algorithm::DutchPorter)),
    ("finnish", Some(Algorithm::Finnish)),
    ("french", Some(Algorithm::French)),
    ("german", Some(Algorithm::German)),
    ("greek", Some(Algorithm::Greek)),
    ("hindi", Some(Algorithm::Hindi)),
    ("hungarian", Some(Algorithm::Hungarian)),
    ("italian", Some(Algorithm::Italian)),
    ("indonesian", Some(Algorithm::Indonesian)),
    ("irish", Some(Algorithm::Irish)),
    ("lithuanian", Some(Algorithm::Lithuanian)),
    ("nepali", Some(Algorithm::Nepali)),
    ("norwegian", Some(Algorithm::Norwegian)),
    ("portuguese", Some(Algorithm::Portuguese)),
    ("romanian", Some(Algorithm::Romanian)),
    ("russian", Some(Algorithm::Russian)),
    ("spanish", Some(Algorithm::Spanish)),
    ("swedish", Some(Algorithm::Swedish)),
    ("tamil", Some(Algorithm::Tamil)),
    ("turkish", Some(Algorithm::Turkish)),
    ("armenian", Some(Algorithm::Armenian)),
    ("serbian", Some(Algorithm::Serbian)),
    ("yiddish", Some(Algorithm::Yiddish)),
    ("tagalog", None),
];

/// No word of a language is longer, and a stemmer's time may grow faster than the length.
const STEMMED_BYTES_MAX: usize = 128;

/// A shorter word has no phonetic term.
const PHONETIC_BYTES_MIN: usize = 3;

/// The first block of Chinese in Unicode. The scripts with spaces come before it.
const CHINESE_START: char = '\u{2e80}';

/// Returns the term under which a PHONETIC field also indexes a lower-case word. It counts as a stem.
pub fn sound(word: &[u8]) -> Option<Vec<u8>> {
    let is_plain = (PHONETIC_BYTES_MIN..=STEMMED_BYTES_MAX).contains(&word.len())
        && word.iter().all(u8::is_ascii_lowercase);
    if !is_plain {
        return None;
    }
    let code = DoubleMetaphone::default().encode(str::from_utf8(word).ok()?);
    if code.is_empty() {
        return None;
    }
    Some([&[super::STEM_PREFIX, b'<'], code.as_bytes()].concat())
}

impl Language {
    /// Finds a language by its English name, in any case. It may not be supported.
    pub fn named(name: &[u8]) -> Option<Language> {
        let number = LANGUAGES.iter().position(|(known, _)| is(name, known))?;
        Some(Language(number as u8))
    }

    /// Finds a language by its number in Redis's RDB files.
    pub fn numbered(number: u64) -> Option<Language> {
        if number < LANGUAGES.len() as u64 { Some(Language(number as u8)) } else { None }
    }

    /// Returns the English name, in lower case.
    pub fn name(self) -> &'static str {
        let (name, _) = LANGUAGES[usize::from(self.0)];
        name
    }

    fn algorithm(self) -> Option<Algorithm> {
        let (_, algorithm) = LANGUAGES[usize::from(self.0)];
        algorithm
    }

    /// Whether its texts can be searched: it has a stemmer, or is Chinese.
    pub fn is_supported(self) -> bool {
        self.algorithm().is_some() || self.is_chinese()
    }

    /// Whether [`Language::terms`] splits words into characters.
    pub fn is_chinese(self) -> bool {
        self.name() == "chinese"
    }

    /// Returns the terms of a word. Chinese has no spaces between words, so each of its characters
    /// is a term, and a query's word is a phrase of those.
    pub fn terms(self, word: Vec<u8>) -> impl Iterator<Item = Vec<u8>> {
        if !self.is_chinese() || word.is_ascii() {
            return Some(word).into_iter().chain(Vec::new());
        }
        let mut terms = Vec::<Vec<u8>>::new();
        let mut is_in_run = false;
        for letter in String::from_utf8_lossy(&word).chars() {
            let is_letter = letter.is_ascii() || letter.is_alphanumeric();
            let was_in_run = is_in_run;
            is_in_run = is_letter && letter < CHINESE_START;
            match terms.last_mut() {
                Some(run) if was_in_run && is_in_run => run.extend(letter.to_string().bytes()),
                _ if is_letter => terms.push(letter.to_string().into_bytes()),
                _ => {}
            }
        }
        None.into_iter().chain(terms)
    }

    /// Returns the stem of a lower-case word, after [`STEM_PREFIX`](super::STEM_PREFIX).
    pub fn stem(self, word: &[u8]) -> Option<Vec<u8>> {
        let word = str::from_utf8(word).ok().filter(|word| word.len() <= STEMMED_BYTES_MAX)?;
        let stem = Stemmer::new(self.algorithm()?).stem(word);
        Some([&[super::STEM_PREFIX], stem.as_bytes()].concat())
    }
}
