//! `save`: the save points, each a number of seconds and of changes after which a snapshot is
//! taken.

use ringfort_replication::snapshot::SavePoint;

use super::loose_integer;
use crate::directive::{Reason, RewriteLine, Setting, ValueSyntax};

/// The configured save points. At startup the first `save` line replaces the defaults, later lines
/// append, and `save ""` clears the list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SavePoints(pub Vec<SavePoint>);

impl Setting for SavePoints {
    const IS_LIST: bool = true;

    fn parse(current: &Self, _: &ValueSyntax, words: &[Vec<u8>]) -> Result<Self, Reason> {
        if matches!(words, [only] if only.is_empty()) {
            return Ok(SavePoints::default());
        }
        let mut points = current.0.clone();
        for pair in words.chunks(2) {
            match (loose_integer(&pair[0]), pair.get(1).and_then(|word| loose_integer(word))) {
                (Some(seconds @ 1..), Some(changes @ 0..)) => {
                    points.push(SavePoint { seconds, changes });
                }
                _ => return Err("Invalid save parameters".into()),
            }
        }
        Ok(SavePoints(points))
    }

    fn show(&self, _: &ValueSyntax) -> Vec<u8> {
        let points = self.0.iter().map(|point| format!("{} {}", point.seconds, point.changes));
        points.collect::<Vec<_>>().join(" ").into_bytes()
    }

    /// Returns the `save` lines for CONFIG REWRITE. There is always at least one, because a file
    /// without `save` would restore the defaults.
    fn lines(&self, _: &ValueSyntax, name: &str, _: &Self) -> Vec<RewriteLine> {
        if self.0.is_empty() {
            return vec![RewriteLine::new(name, b"\"\"", true)];
        }
        let line = |point: &SavePoint| {
            RewriteLine::new(name, format!("{} {}", point.seconds, point.changes).as_bytes(), true)
        };
        self.0.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directive::Field;

    fn parse(before: &SavePoints, words: &str, append: bool) -> Result<SavePoints, Reason> {
        let words: Vec<Vec<u8>> = words.split(' ').map(Into::into).collect();
        let mut points = before.clone();
        points.assign(&ValueSyntax::Own, &words, append).map(|()| points)
    }

    #[test]
    fn save_points_accumulate_until_cleared() {
        let first = parse(&SavePoints::default(), "900 1", false).unwrap();
        let both = parse(&first, "60 5 10 0", true).unwrap();
        assert_eq!(both.show(&ValueSyntax::Own), b"900 1 60 5 10 0");
        assert_eq!(parse(&both, "", true), Ok(SavePoints::default()));
        assert_eq!(parse(&both, "7 7", false).unwrap().show(&ValueSyntax::Own), b"7 7");
    }

    #[test]
    fn odd_or_out_of_range_words_are_refused() {
        for words in ["900", "0 1", "1 -1", "a 1", "1 2 3"] {
            assert!(parse(&SavePoints::default(), words, false).is_err(), "save {words}");
        }
    }
}
