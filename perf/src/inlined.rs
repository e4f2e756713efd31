//! Adds inlined functions to recorded stacks.
//!
//! An optimized node consists of a few large functions, and Debian's `perf script` names only
//! those. The line tables of the `dist` profile record what was inlined where.

use std::fs;
use std::io::{self, BufRead, Write};
use std::path::Path;

use addr2line::Loader;
use object::{Object, ObjectSegment};

use crate::error::Failure;

/// Resolves addresses in one program to inlined frames, using its debug information.
pub struct InlineResolver {
    loader: Loader,
    /// The program's path in parentheses, as it appears at the end of a `perf script` frame line.
    path_suffix: String,
    segments: Vec<Segment>,
}

/// An ELF segment of the profiled binary: a range of file offsets and its virtual address. It
/// converts the file offsets that `perf script` prints to addresses.
struct Segment {
    file_offset: u64,
    file_bytes: u64,
    address: u64,
}

impl InlineResolver {
    pub fn open(program: &Path) -> Result<InlineResolver, Failure> {
        let unreadable = |error: String| Failure::Setup(format!("{}: {error}", program.display()));
        let program = program.canonicalize().map_err(Failure::path("finding", program))?;
        let bytes = fs::read(&program).map_err(Failure::path("reading", &program))?;
        let file = object::File::parse(&*bytes).map_err(|error| unreadable(error.to_string()))?;
        let segments = file
            .segments()
            .map(|segment| {
                let (file_offset, file_bytes) = segment.file_range();
                Segment { file_offset, file_bytes, address: segment.address() }
            })
            .collect();
        let loader = Loader::new(&program).map_err(|error| unreadable(error.to_string()))?;
        Ok(InlineResolver { loader, path_suffix: format!("({})", program.display()), segments })
    }

    /// Copies `perf script` output, replacing each frame of this program with one line per inlined
    /// function, innermost first. Drops the frames outside the outermost Ringfort function (thread
    /// startup and the executor), which are the same in every stack.
    pub fn expand(&self, recorded: impl BufRead, out: &mut impl Write) -> io::Result<()> {
        let mut stack: Vec<Frame> = Vec::new();
        for line in recorded.lines() {
            let line = line?;
            if line.starts_with([' ', '\t']) {
                let innermost = stack.is_empty();
                let frames = self.frames(&line, innermost);
                if frames.is_empty() {
                    stack.push(Frame { line, is_ours: false });
                } else {
                    stack.extend(frames);
                }
            } else {
                write_stack(&mut stack, out)?;
                writeln!(out, "{line}")?;
            }
        }
        write_stack(&mut stack, out)
    }

    /// Returns the functions, including inlined ones, at one frame `line` of `perf script` output,
    /// innermost first. `innermost` says whether the line is the top of its stack, and so not a
    /// return address. The result is empty if the frame belongs to another program or cannot be
    /// resolved.
    fn frames(&self, line: &str, innermost: bool) -> Vec<Frame> {
        let Some(offset) = line
            .trim()
            .strip_suffix(self.path_suffix.as_str())
            .and_then(|rest| rest.split_whitespace().next())
            .and_then(|text| u64::from_str_radix(text, 16).ok())
        else {
            return Vec::new();
        };
        // Outer frames hold return addresses, which point just past the call instruction.
        let offset = if innermost { offset } else { offset.saturating_sub(1) };
        let Some(address) = address_of(&self.segments, offset) else {
            return Vec::new();
        };
        let mut frames = Vec::new();
        if let Ok(mut found) = self.loader.find_frames(address) {
            while let Ok(Some(frame)) = found.next() {
                let Some(Ok(name)) = frame.function.as_ref().map(|function| function.demangle())
                else {
                    continue;
                };
                let file = frame.location.and_then(|location| location.file);
                frames.push(Frame {
                    line: format!("\t1 {} {}", short_name(&name, file), self.path_suffix),
                    is_ours: file.is_some_and(is_our_source),
                });
            }
        }
        frames
    }
}

/// One stack frame of a profile, formatted as a `perf script` line, and whether it is in Ringfort's
/// own source.
struct Frame {
    line: String,
    is_ours: bool,
}

fn write_stack(stack: &mut Vec<Frame>, out: &mut impl Write) -> io::Result<()> {
    if let Some(outermost) = stack.iter().rposition(|frame| frame.is_ours) {
        stack.truncate(outermost + 1);
    }
    for frame in stack.drain(..) {
        writeln!(out, "{}", frame.line)?;
    }
    Ok(())
}

/// Returns whether the source file path `file` belongs to Ringfort, not to the standard library or
/// a dependency.
fn is_our_source(file: &str) -> bool {
    !["/rustc/", "/library/", "/registry/", "/rustlib/"].iter().any(|part| file.contains(part))
}

fn address_of(segments: &[Segment], offset: u64) -> Option<u64> {
    segments
        .iter()
        .find(|segment| {
            (segment.file_offset..segment.file_offset + segment.file_bytes).contains(&offset)
        })
        .map(|segment| offset - segment.file_offset + segment.address)
}

/// Returns a function's `name` for the flame graph, without generic arguments. Debug line tables
/// omit the module of an inlined function, so a name without one is prefixed with the name of its
/// source `file`.
fn short_name(name: &str, file: Option<&str>) -> String {
    let name = match name.find('<') {
        None | Some(0) => name,
        Some(at) => &name[..at],
    };
    if name.contains("::") {
        return name.to_owned();
    }
    let path = file.map(Path::new);
    let stem = path.and_then(|path| path.file_stem()).map(|stem| stem.to_string_lossy());
    match stem.as_deref() {
        None => name.to_owned(),
        // For `mod.rs` and `lib.rs`, use the directory name.
        Some(stem @ ("mod" | "lib")) => {
            let directory = path.and_then(Path::parent).and_then(|directory| directory.file_name());
            let directory = directory.map_or(stem.into(), |directory| directory.to_string_lossy());
            format!("{directory}::{name}")
        }
        Some(stem) => format!("{stem}::{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_turned_into_addresses() {
        let segments = [
            Segment { file_offset: 0, file_bytes: 0x100, address: 0 },
            Segment { file_offset: 0x100, file_bytes: 0x100, address: 0x1100 },
        ];
        assert_eq!(address_of(&segments, 0x150), Some(0x1150));
        assert_eq!(address_of(&segments, 0x50), Some(0x50));
        assert_eq!(address_of(&segments, 0x200), None);
    }

    #[test]
    fn names_lose_generics_and_gain_a_module_prefix() {
        for (name, file, expected) in [
            ("a::b", Some("/x/y.rs"), "a::b"),
            ("b", Some("/x/y.rs"), "y::b"),
            ("b", Some("/x/y/mod.rs"), "y::b"),
            ("b", None, "b"),
            ("b<c::d, e>", Some("/x/y.rs"), "y::b"),
            ("<a::b as c>::d", Some("/x/y.rs"), "<a::b as c>::d"),
        ] {
            assert_eq!(short_name(name, file), expected);
        }
    }

    #[test]
    fn stacks_begin_with_our_outermost_function() {
        let frame = |line: &str, is_ours| Frame { line: line.to_owned(), is_ours };
        let mut stack = vec![
            frame("memmove", false),
            frame("ours", true),
            frame("poll", false),
            frame("ours too", true),
            frame("executor", false),
            frame("thread", false),
        ];
        let mut out = Vec::new();
        write_stack(&mut stack, &mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "memmove\nours\npoll\nours too\n");
        assert!(stack.is_empty());
    }

    #[test]
    fn lines_of_other_programs_and_headers_are_kept() {
        let inlined = InlineResolver::open(&std::env::current_exe().unwrap()).unwrap();
        let stacks = "x 1/1 2.0: cycles:\n\tffff f ([kernel.kallsyms])\n\t zz g (/other)\n\n";
        let mut out = Vec::new();
        inlined.expand(stacks.as_bytes(), &mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), stacks);
    }
}
