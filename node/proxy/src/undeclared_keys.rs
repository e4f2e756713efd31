//! Decides from a script's source whether it uses only its declared keys.
//!
//! A proxy migrates a script's declared keys before it runs the script in a moving slot. Any other
//! key would be missing at the target, and a new key of that name would replace the old one. So only
//! the usual ways to name a declared key are accepted: `KEYS[…]`, and a local that holds nothing else.

use ringfort_commands::table::Command;
use ringfort_server::outgoing::encoded;

use super::answer::each_command;

/// A name, a number, a string with its quotes, or one byte of an operator.
type Token<'s> = &'s [u8];

/// What stands for a declared key, and for any other value, in a command that a script calls.
const DECLARED: &[u8] = b"\0declared";
const UNKNOWN: &[u8] = b"\0unknown";

/// Returns `false` if the script may use other keys than those in `KEYS`.
pub fn uses_only_declared_keys(source: &[u8]) -> bool {
    let Some(tokens) = tokens_of(source) else { return false };
    let mut calls = Vec::new();
    for at in 0..tokens.len() {
        match &tokens[at..] {
            [b".", b"call" | b"pcall", rest @ ..] => match arguments_of(rest) {
                Some(arguments) => calls.push(arguments),
                None => return false,
            },
            [b"redis" | b"server", b"[", ..] | [b"insert", b"(", b"KEYS", ..] => return false,
            rest if matches!(after_key(rest), Some([b"=", next, ..]) if *next != b"=") => {
                return false;
            }
            _ => {}
        }
    }
    let locals = locals_with_keys(&tokens, &calls);
    calls.iter().all(|arguments| {
        let words = arguments.iter().map(|argument| word_of(argument, &locals));
        let mut is_declared = false;
        each_command(&encoded(words), |command| is_declared = has_only_declared_keys(&command));
        is_declared
    })
}

/// Returns `None` for a source with long strings or long comments, which could hide or fake code.
fn tokens_of(source: &[u8]) -> Option<Vec<Token<'_>>> {
    if source.windows(2).any(|pair| matches!(pair, b"[[" | b"[=")) {
        return None;
    }
    let mut tokens = Vec::new();
    let mut rest = source.trim_ascii_start();
    while !rest.is_empty() {
        let len = match rest {
            [b'-', b'-', ..] => {
                rest.iter().take_while(|byte| !matches!(byte, b'\r' | b'\n')).count()
            }
            [b'"' | b'\'', ..] => string_len(rest)?,
            _ => rest.iter().take_while(|byte| is_in_name(**byte)).count().max(1),
        };
        if !rest.starts_with(b"--") {
            tokens.push(&rest[..len]);
        }
        rest = rest[len..].trim_ascii_start();
    }
    Some(tokens)
}

fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Returns the length of the string that `text` starts with, including its quotes.
fn string_len(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    while *text.get(at)? != text[0] {
        at += if text[at] == b'\\' { 2 } else { 1 };
    }
    Some(at + 1)
}

/// Returns the tokens of each argument, or `None` if `tokens` do not start with a list of them.
fn arguments_of<'t, 's>(tokens: &'t [Token<'s>]) -> Option<Vec<&'t [Token<'s>]>> {
    let [b"(", rest @ ..] = tokens else { return None };
    let mut arguments = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    for (at, token) in rest.iter().enumerate() {
        match *token {
            b"," | b")" if depth == 0 => {
                arguments.push(&rest[start..at]);
                start = at + 1;
                if *token == b")" {
                    return Some(arguments);
                }
            }
            b"(" | b"[" | b"{" => depth += 1,
            b")" | b"]" | b"}" => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Returns the tokens after `KEYS[…]`, if `tokens` start with that.
fn after_key<'t, 's>(tokens: &'t [Token<'s>]) -> Option<&'t [Token<'s>]> {
    let [b"KEYS", b"[", rest @ ..] = tokens else { return None };
    let end = rest.iter().position(|token| *token == b"]")?;
    Some(&rest[end + 1..])
}

/// Returns the names that `local name = KEYS[…]` defines, and that otherwise appear only as whole
/// arguments of `calls`. So nothing else can be assigned to them.
fn locals_with_keys<'s>(tokens: &[Token<'s>], calls: &[Vec<&[Token<'s>]>]) -> Vec<Token<'s>> {
    let mut locals = Vec::new();
    for at in 0..tokens.len() {
        let [b"local", name, b"=", value @ ..] = &tokens[at..] else { continue };
        let has_ended = match after_key(value) {
            None | Some([b"and" | b"or", ..]) => false,
            Some(rest) => rest.first().is_none_or(|next| next[0] == b';' || is_in_name(next[0])),
        };
        if !has_ended {
            continue;
        }
        let arguments = calls.iter().flatten().filter(|argument| ***argument == [*name]).count();
        if tokens.iter().filter(|token| *token == name).count() == arguments + 1 {
            locals.push(*name);
        }
    }
    locals
}

fn word_of<'s>(argument: &[Token<'s>], locals: &[Token<'s>]) -> &'s [u8] {
    match *argument {
        [b"unpack", b"(", b"KEYS", b")"] => DECLARED,
        [[b'"' | b'\'', text @ .., _]] => text,
        [number @ [b'0'..=b'9', ..]] => number,
        [name] if locals.contains(&name) => DECLARED,
        _ if matches!(after_key(argument), Some([])) => DECLARED,
        _ => UNKNOWN,
    }
}

fn has_only_declared_keys(command: &Command) -> bool {
    if matches!(command.spec.name, "time" | "ping" | "publish" | "spublish") {
        return true;
    }
    // With several keys, an unknown value can be a count or a keyword that makes others keys.
    let is_ambiguous =
        command.spec.only_key().is_none() && command.args.iter().any(|word| word == UNKNOWN);
    !is_ambiguous
        && !command.has_pattern_keys()
        && command.keys().next().is_some()
        && command.keys().all(|key| key == DECLARED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_ways_to_name_a_declared_key_are_accepted() {
        for source in [
            "return 1",
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end",
            "local key = KEYS[1] -- it's a counter\nreturn redis.pcall(\"INCRBY\", key, f(1, 2))",
            "for i = 1, #KEYS do redis.call('SET', KEYS[i], 'a\\'' .. i) end redis.call('TIME')",
            "return redis.call('MGET', unpack(KEYS))",
        ] {
            assert!(uses_only_declared_keys(source.as_bytes()), "{source}");
        }
    }

    #[test]
    fn any_other_key_is_noticed() {
        for source in [
            "redis.call('GET', 'name')",
            "redis.call('GET', KEYS[1] .. ':id')",
            "redis.call('DEL', KEYS[1], unpack(ARGV))",
            "redis.call(ARGV[1], KEYS[1])",
            "redis.call('KEYS', '*')",
            "redis.call('SORT', KEYS[1], 'GET', 'name:*')",
            "local run = redis.call run('GET', ARGV[1])",
            "local key = KEYS[1] .. ':id' redis.call('GET', key)",
            "local key = KEYS[1] key = ARGV[1] redis.call('GET', key)",
            "KEYS[1] = ARGV[1] redis.call('GET', KEYS[1])",
            "redis.call('GET",
        ] {
            assert!(!uses_only_declared_keys(source.as_bytes()), "{source}");
        }
    }
}
