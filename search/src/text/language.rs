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

/// Returns the term under which a PHONETIC field also indexes a lower-case word. It counts as a stem.
pub fn sound(word: &[u8]) -> Option<Vec<u8>> {
    let is_plain =
        (3..=STEMMED_BYTES_MAX).contains(&word.len()) && word.iter().all(u8::is_ascii_lowercase);
    let code = DoubleMetaphone::default().encode(str::from_utf8(word).ok().filter(|_| is_plain)?);
    (!code.is_empty()).then(|| [&[super::STEM_PREFIX, b'<'], code.as_bytes()].concat())
}

impl Language {
    pub fn named(name: &[u8]) -> Option<Language> {
        LANGUAGES.iter().position(|it| is(name, it.0)).map(|number| Language(number as u8))
    }

    pub fn numbered(number: u64) -> Option<Language> {
        (number < LANGUAGES.len() as u64).then_some(Language(number as u8))
    }

    pub fn name(self) -> &'static str {
        LANGUAGES[usize::from(self.0)].0
    }

    pub fn is_supported(self) -> bool {
        LANGUAGES[usize::from(self.0)].1.is_some() || self.is_chinese()
    }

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
            // The scripts with spaces come before the first block of Chinese.
            let is_letter = letter.is_ascii() || letter.is_alphanumeric();
            let was_in_run = is_in_run;
            is_in_run = is_letter && letter < '\u{2e80}';
            match terms.last_mut() {
                Some(run) if was_in_run && is_in_run => run.extend(letter.to_string().bytes()),
                _ => terms.extend(is_letter.then(|| letter.to_string().into_bytes())),
            }
        }
        None.into_iter().chain(terms)
    }

    /// Returns the stem of a lower-case word, after [`STEM_PREFIX`](super::STEM_PREFIX).
    pub fn stem(self, word: &[u8]) -> Option<Vec<u8>> {
        let word = str::from_utf8(word).ok().filter(|word| word.len() <= STEMMED_BYTES_MAX)?;
        let stem = Stemmer::new(LANGUAGES[usize::from(self.0)].1?).stem(word);
        Some([&[super::STEM_PREFIX], stem.as_bytes()].concat())
    }
}
