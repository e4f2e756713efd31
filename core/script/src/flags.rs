//! Flags of scripts and functions (`no-writes`, `allow-oom` …), and the parser of a script's
//! shebang line (`#!lua flags=…`).

use ringfort_resp::request::split_words;

bitflags::bitflags! {
    /// The flags that a script declares in its shebang line, or a function in
    /// `redis.register_function`.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct FunctionFlags: u8 {
        const NO_WRITES = 1;
        const ALLOW_OOM = 2;
        const ALLOW_STALE = 4;
        const NO_CLUSTER = 8;
        const ALLOW_CROSS_SLOT = 16;
    }
}

impl FunctionFlags {
    const WORDS: [(FunctionFlags, &'static str); 5] = [
        (FunctionFlags::NO_WRITES, "no-writes"),
        (FunctionFlags::ALLOW_OOM, "allow-oom"),
        (FunctionFlags::ALLOW_STALE, "allow-stale"),
        (FunctionFlags::NO_CLUSTER, "no-cluster"),
        (FunctionFlags::ALLOW_CROSS_SLOT, "allow-cross-slot-keys"),
    ];

    pub fn named(word: &str) -> Option<FunctionFlags> {
        Self::WORDS.iter().find(|(_, name)| *name == word).map(|(flag, _)| *flag)
    }

    pub fn words(self) -> impl Iterator<Item = &'static str> {
        Self::WORDS.iter().filter(move |(flag, _)| self.intersects(*flag)).map(|(_, word)| *word)
    }

    /// Whether a node that is out of memory refuses to start a script with these flags.
    pub fn needs_memory(self) -> bool {
        !self.intersects(FunctionFlags::NO_WRITES | FunctionFlags::ALLOW_OOM)
    }
}

/// A script, split into its shebang flags and its code. The code starts at the newline that ends
/// the shebang line, so line numbers are preserved.
#[derive(Debug, PartialEq, Eq)]
pub struct Script<'s> {
    /// The flags in the script's shebang line, or `None` if it has no such line. The rules of Redis
    /// before 7.0 then apply.
    pub flags: Option<FunctionFlags>,
    pub code: &'s [u8],
}

/// Splits a Lua script into the flags of its optional shebang line (`#!lua flags=…`) and its code.
/// Returns the error message if that line is invalid.
pub fn read_script(source: &[u8]) -> Result<Script<'_>, String> {
    if !source.starts_with(b"#!") {
        return Ok(Script { flags: None, code: source });
    }
    let end = memchr::memchr(b'\n', source).ok_or("Invalid script shebang")?;
    let mut words = words_of(&source[..end]).ok_or("Invalid engine in script shebang")?;
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("Unexpected engine in script shebang: {engine}"));
    }
    let mut flags = FunctionFlags::default();
    for word in words {
        let names = word.strip_prefix("flags=");
        let names = names.ok_or_else(|| format!("Unknown lua shebang option: {word}"))?;
        for name in names.split(',').filter(|name| !name.is_empty()) {
            let flag = FunctionFlags::named(name);
            let flag = flag.ok_or_else(|| format!("Unexpected flag in script shebang: {name}"))?;
            flags = flags.union(flag);
        }
    }
    Ok(Script { flags: Some(flags), code: &source[end..] })
}

/// Splits a shebang line into words, which may be quoted. Returns `None` if a quote is not closed.
fn words_of(line: &[u8]) -> Option<impl Iterator<Item = String>> {
    Some(split_words(line)?.into_iter().map(|word| String::from_utf8_lossy(&word).into_owned()))
}

/// Parses the mandatory shebang line of a function library (`#!lua name=…`). Returns the library's
/// name and the code after that line, or the error message.
pub fn read_library(source: &[u8]) -> Result<(String, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Err("Missing library metadata".to_owned());
    }
    let end = memchr::memchr(b'\n', source).ok_or("Invalid library metadata")?;
    let mut words = words_of(&source[..end]).ok_or("Invalid library metadata")?;
    let first = words.next().unwrap_or_default();
    let mut engine = first.trim_start_matches("#!").to_owned();
    let mut words = words.peekable();
    // Accept `#! lua` with a space: files written by earlier releases can contain such libraries.
    if let Some(apart) = words.next_if(|word| engine.is_empty() && !word.contains('=')) {
        engine = apart;
    }
    let mut name = None;
    for word in words {
        let is_name = word.get(..5).is_some_and(|start| start.eq_ignore_ascii_case("name="));
        if !is_name {
            return Err(format!("Invalid metadata value given: {word}"));
        }
        if name.replace(word[5..].to_owned()).is_some() {
            let text = "Invalid metadata value, name argument was given multiple times";
            return Err(text.to_owned());
        }
    }
    let name = name.ok_or("Library name was not given")?;
    if !is_name(&name) {
        let text = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";
        return Err(text.to_owned());
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("Engine '{engine}' not found"));
    }
    Ok((name, &source[end..]))
}

/// Returns whether `name` is a valid library or function name: one or more ASCII letters, digits
/// and underscores.
pub fn is_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}
