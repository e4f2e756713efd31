//! The languages of TEXT fields, and their Snowball stemmers.

use frostem::{Algorithm, Stemmer};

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
        LANGUAGES[usize::from(self.0)].1.is_some()
    }

    /// Returns the stem of a lower-case word, after [`STEM_PREFIX`](super::STEM_PREFIX).
    pub fn stem(self, word: &[u8]) -> Option<Vec<u8>> {
        let word = str::from_utf8(word).ok().filter(|word| word.len() <= STEMMED_BYTES_MAX)?;
        let stem = Stemmer::new(LANGUAGES[usize::from(self.0)].1?).stem(word);
        Some([&[super::STEM_PREFIX], stem.as_bytes()].concat())
    }
}
