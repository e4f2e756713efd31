//! The annotations with which a synchronous member records its position in its AOF.
//!
//! Each write ends with `#OFFSET:n`. If the [`LogSummary`] has changed, and in a new file, lines of
//! the form `#QUORUM:index:text` precede it, because Redis limits an annotation's length.
//!
//! After a crash, commands may follow the last checkpoint, and the member does not know their
//! offsets. It has not acknowledged them, so the checkpoint is a lower bound of its data that
//! covers every acknowledgement. That is false once a tool has truncated the file, so the tool
//! appends [`TRUNCATED`].
//!
//! An asynchronous primary under Sentinel records only its offset, as `#REPLOFFSET:n`. After a crash,
//! that shows whether a replica has more data. Pings and hellos advance the offset too, so an idle
//! primary keeps writing it.

use std::fmt::Write;

use crate::synchronous::{LogSummary, Words};

/// Keeps a line below 1,024 bytes, whatever the host names consist of.
const CHARACTERS_MAX: usize = 250;

/// The line that says that acknowledged writes may be missing after the preceding checkpoint.
pub const TRUNCATED: &[u8] = b"#TRUNCATED\r\n";

/// Returns whether an annotation is part of a checkpoint, which only a member writes.
pub fn is_part_of_checkpoint(line: &[u8]) -> bool {
    line.starts_with(b"#OFFSET:") || line.starts_with(b"#QUORUM:")
}

/// A node's position in the replication log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub offset: u64,
    /// For a member, the summary of the records up to there.
    pub summary: Option<LogSummary>,
}

impl Checkpoint {
    /// Returns the lines that record this checkpoint in a file whose last one is `previous`.
    pub fn lines(&self, previous: Option<&Checkpoint>) -> String {
        let Some(summary) = &self.summary else {
            return format!("#REPLOFFSET:{}\r\n", self.offset);
        };
        let mut lines = String::new();
        if previous.is_none_or(|previous| previous.summary != self.summary) {
            let text = summary.encode();
            let characters: Vec<char> = text.chars().collect();
            for (index, part) in characters.chunks(CHARACTERS_MAX).enumerate() {
                let _ = write!(lines, "#QUORUM:{index}:{}\r\n", String::from_iter(part));
            }
        }
        let _ = write!(lines, "#OFFSET:{}\r\n", self.offset);
        lines
    }
}

/// Finds the last checkpoint among the annotations of an AOF's files.
#[derive(Debug, Default)]
pub struct CheckpointReader {
    /// The summary that the next offset will take effect with, if it is a new one.
    text: Option<String>,
    /// The last checkpoint of a member.
    pub last: Option<Checkpoint>,
    /// The last offset of an asynchronous primary.
    pub last_offset: Option<u64>,
    /// Whether [`TRUNCATED`] follows the last checkpoint.
    pub is_truncated: bool,
}

impl CheckpointReader {
    /// Handles the AOF's next annotation. Lines that are not part of a checkpoint are ignored.
    pub fn handle_annotation(&mut self, line: &[u8]) {
        self.is_truncated |= line == TRUNCATED;
        let line = std::str::from_utf8(line).unwrap_or_default().trim_end_matches(['\r', '\n']);
        if let Some((index, part)) =
            line.strip_prefix("#QUORUM:").and_then(|rest| rest.split_once(':'))
        {
            if index == "0" {
                self.text = None;
            }
            self.text.get_or_insert_default().push_str(part);
        } else if let Some(offset) = line.strip_prefix("#REPLOFFSET:") {
            self.last_offset = offset.parse().ok();
        } else if let Some(offset) = line.strip_prefix("#OFFSET:") {
            // Only a complete member writes checkpoints, so it has regained what was removed.
            self.is_truncated = false;
            let summary = match self.text.take() {
                Some(text) => LogSummary::decode(text.as_bytes()),
                None => self.last.take().and_then(|last| last.summary),
            };
            let offset = offset.parse::<i64>().ok().and_then(|offset| offset.try_into().ok());
            self.last = offset
                .zip(summary)
                .map(|(offset, summary)| Checkpoint { offset, summary: Some(summary) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checkpoint(offset: u64, term: u64, slots: &str) -> Checkpoint {
        let text = format!("5 {term}-0 1 2 1 host:1 2 host:2 none slots{slots}");
        Checkpoint { offset, summary: Some(LogSummary::decode(text.as_bytes()).unwrap()) }
    }

    fn last_in(text: &str) -> Option<Checkpoint> {
        let mut reader = CheckpointReader::default();
        text.split_inclusive('\n').for_each(|line| reader.handle_annotation(line.as_bytes()));
        reader.last
    }

    #[test]
    fn the_offset_of_an_asynchronous_primary_is_no_checkpoint_of_a_member() {
        let line = Checkpoint { offset: 7, summary: None }.lines(None);
        assert_eq!(line, "#REPLOFFSET:7\r\n");
        assert!(!is_part_of_checkpoint(line.as_bytes()));
        let mut reader = CheckpointReader::default();
        reader.handle_annotation(line.as_bytes());
        assert_eq!((reader.last, reader.last_offset), (None, Some(7)));
    }

    #[test]
    fn a_truncation_counts_until_the_next_checkpoint() {
        let mut reader = CheckpointReader::default();
        for offset in [10, 20] {
            for line in checkpoint(offset, 1, "").lines(None).split_inclusive('\n') {
                reader.handle_annotation(line.as_bytes());
            }
            assert!(!reader.is_truncated);
            reader.handle_annotation(TRUNCATED);
            assert!(reader.is_truncated);
            assert_eq!(reader.last, Some(checkpoint(offset, 1, "")));
        }
    }

    #[test]
    fn a_file_that_ends_after_any_line_has_its_last_whole_checkpoint() {
        let checkpoints =
            [checkpoint(10, 1, ""), checkpoint(20, 1, ""), checkpoint(30, 2, &",7-9".repeat(600))];
        let mut file = String::new();
        let mut previous = None;
        for checkpoint in &checkpoints {
            for line in checkpoint.lines(previous).split_inclusive('\n') {
                assert!(line.len() < 1024);
                assert_eq!(last_in(&file).as_ref(), previous);
                // The next process continues the file.
                assert_eq!(
                    last_in(&(file.clone() + &checkpoints[0].lines(None))).as_ref(),
                    checkpoints.first()
                );
                file += line;
            }
            previous = Some(checkpoint);
        }
        assert_eq!(last_in(&file).as_ref(), checkpoints.last());
    }
}
