//! Truncates an AOF at its first error or at a timestamp. This is the only part of `check` that
//! writes.
//!
//! It never truncates inside an RDB or a transaction, never truncates a file that later files
//! depend on, and always reports how many bytes it removes. The lines that scripts match on are
//! those of `redis-check-aof` 7.0, under any program name.

use std::fs::File;
use std::io::{self, BufRead, Read, Write};
use std::path::Path;

use ringfort_persistence::aof::tail;
use ringfort_process::directory_lock;
use ringfort_replication::append_only::checkpoints;

use super::append_only::{AofReport, DamageCause, DamageCriteria};
use super::input::failure;
use super::report::{moment, print, say};

/// Truncates an AOF at its first error by the criteria `judged`, after the user confirms. Refuses
/// if the error is in the RDB preamble or later files depend on this one. Returns whether the file
/// is now valid.
pub fn fix(file: &AofReport, judged: DamageCriteria) -> bool {
    let name = &file.name;
    if file.has_damaged_preamble() {
        say(format!("Failed to truncate AOF {name} because the damage is in its RDB preamble"));
        return false;
    }
    let Some(harm) = file.harm(judged) else { return true };
    if !file.is_last {
        say(format!("Failed to truncate AOF {name} because it is not the last file"));
        return false;
    }
    match harm.cause {
        DamageCause::Unfinished => {}
        DamageCause::Broken(damage) => {
            say("A crash does not cause this damage: the bytes to be removed may hold data.");
            if let Some(remedy) = damage.remedy() {
                say(format!("To keep that data, answer no. {remedy}."));
            }
        }
        DamageCause::Refused => say(
            "A crash does not cause this damage: complete commands would be lost. Keep a copy first.",
        ),
    }
    announce(file, harm.whole_bytes);
    if !is_confirmed() {
        say("Aborting...");
        return false;
    }
    // A write that a crash has interrupted was never acknowledged.
    let may_lose_writes = harm.cause != DamageCause::Unfinished;
    cut(file, harm.whole_bytes, may_lose_writes, "")
}

/// Truncates an AOF before its first timestamp after the `--truncate-to-timestamp` time. Fails if
/// the part to keep is damaged by the criteria `judged` or is empty, or if later files depend on
/// this one. Returns whether any bytes were removed, or `None` on failure.
pub fn truncate_to_timestamp(file: &AofReport, judged: DamageCriteria) -> Option<bool> {
    let (name, until_s) = (&file.name, file.until_s?);
    // Ignore damage in the part that will be removed.
    let kept = file.later_at.unwrap_or(file.bytes);
    if file.has_damaged_preamble() || file.harm(judged).is_some_and(|it| it.whole_bytes < kept) {
        say(format!("AOF {name} is not valid. Use the --fix option to try fixing it."));
        return None;
    }
    let written_s = file.preamble.as_ref().and_then(|rdb| rdb.written_s);
    if let Some(written_s) = written_s.filter(|written_s| *written_s > until_s) {
        let written = moment(written_s);
        say(format!(
            "Warning: the RDB in {name} holds the data as of {written}; an earlier state cannot be restored"
        ));
    }
    match file.later_at {
        None => {
            if file.times_s.is_none() && file.commands.count > 0 {
                say(format!(
                    "Warning: {name} has no timestamps; they require 'aof-timestamp-enabled yes'"
                ));
            }
            say(format!("Truncate nothing in AOF {name} to timestamp {until_s}"));
            return Some(false);
        }
        Some(0) => say(format!("AOF {name} has nothing before timestamp {until_s}, aborting...")),
        Some(at) if !file.is_last => {
            say(format!(
                "Failed to truncate AOF {name} to timestamp {until_s} to offset {at} because it is not the last file."
            ));
            say(
                "To discard the later files, keep a copy, remove their lines from the manifest, and try again.",
            );
        }
        Some(at) => {
            announce(file, at);
            return cut(file, at, true, &format!(" to timestamp {until_s}")).then_some(true);
        }
    }
    None
}

fn announce(file: &AofReport, kept: u64) {
    let (name, bytes, lost) = (&file.name, file.bytes, file.bytes - kept);
    say(format!(
        "This will shrink the AOF {name} from {bytes} bytes, with {lost} bytes, to {kept} bytes"
    ));
}

/// Asks for confirmation on standard input. End of input or a read error means no.
fn is_confirmed() -> bool {
    print("Continue? [y/N]: ");
    let mut answer = Vec::new();
    let read = io::stdin().lock().take(64).read_until(b'\n', &mut answer);
    read.is_ok() && matches!(answer[..], [b'y' | b'Y', ..])
}

fn cut(file: &AofReport, kept: u64, may_lose_writes: bool, whereto: &str) -> bool {
    let done = lock_directory_of(&file.path).and_then(|_lock| {
        let saved = tail::truncate(&file.path, kept..file.bytes)?;
        if may_lose_writes && file.is_of_member {
            mark_truncated(&file.path)?;
        }
        Ok(saved)
    });
    match &done {
        Ok(saved) => {
            say(format!("The removed bytes are saved in {}", saved.display()));
            say(format!("Successfully truncated AOF {}{whereto}", file.name));
        }
        Err(error) => say(format!("Failed to truncate AOF {}", failure(&file.path, error))),
    }
    done.is_ok()
}

/// After a crash, a synchronous member relies on its AOF to have every write that it has
/// acknowledged. Its vote could then elect a primary that lacks the removed ones. So the file must
/// say that it was truncated.
fn mark_truncated(path: &Path) -> io::Result<()> {
    let append = || -> io::Result<()> {
        let mut file = File::options().append(true).open(path)?;
        file.write_all(checkpoints::TRUNCATED)?;
        file.sync_all()
    };
    append().map_err(|error| {
        io::Error::other(format!(
            "the bytes were removed, but the file cannot be marked as incomplete: {error}. Delete \
             the node's quorum-state-file before you start it"
        ))
    })?;
    say(
        "The AOF of this synchronous member is marked as incomplete. The node does not vote until \
         it has caught up with a primary, or you run QUORUM FORCE.",
    );
    // The node takes its offset from the last checkpoint, and the truncation may have left none.
    say(
        "Its master_repl_offset can be too low, even 0. To choose a node for QUORUM FORCE, use the \
         last '#OFFSET:' line in its incremental files instead, and note it before you start the \
         node. If none is left, take the first one in the removed bytes, which also counts any \
         removed writes before it.",
    );
    Ok(())
}

/// Keeps nodes out of the directory of `path` until the result is dropped. Fails if one is using it.
fn lock_directory_of(path: &Path) -> io::Result<File> {
    let directory = File::open(path.with_file_name("."))?;
    directory_lock::lock_all(&directory)?;
    Ok(directory)
}
