//! The `string` library: replaces the pattern matching functions and `rep`, whose built-in versions
//! can use unbounded time or stack.

use std::ops::Range;

use memchr::{memchr, memmem};
use ringfort_resp::text::printf::as_lua;

use super::arguments::{integer, integer_or, refused, text};
use super::pattern::{Captured, MatchInput, Matcher};
use crate::lua::{LuaError, LuaType, Results, Stack, captured};

/// Replaces `rep` and the pattern matching functions in Lua's `string` table, which is on top of
/// the stack, with versions that respect the script's limits.
pub fn set(stack: &mut Stack) {
    stack.set_function(-1, "find", find);
    stack.set_function(-1, "match", match_);
    stack.set_function(-1, "gsub", gsub);
    stack.set_function(-1, "rep", rep);
    stack.push_function(gmatch);
    stack.push_copy(-1);
    stack.set_field(-3, "gmatch");
    stack.set_field(-2, "gfind");
}

/// Truncates the pattern at stack index `at` at its first NUL byte, as Lua's built-in functions do.
fn end_at_zero(stack: &mut Stack, at: i32) -> Result<(), LuaError> {
    if let Some(end) = memchr(0, stack.bytes(at).unwrap_or_default()) {
        stack.push_part(at, 0..end)?;
        stack.replace(at);
    }
    Ok(())
}

/// Builds the input of a Lua pattern match from the strings at stack indices `subject` and
/// `pattern`. Skips the first `pattern_start` bytes of the pattern, such as a `^`.
fn texts<'a>(stack: &'a Stack, subject: i32, pattern: i32, pattern_start: usize) -> MatchInput<'a> {
    let bytes = |at| stack.bytes(at).unwrap_or_default();
    MatchInput { subject: bytes(subject), pattern: &bytes(pattern)[pattern_start..], stack }
}

/// Pushes one capture of a match in the string at stack index `subject`.
fn push_captured(stack: &mut Stack, subject: i32, captured: Captured) -> Result<(), LuaError> {
    match captured {
        Captured::Part(part) => stack.push_part(subject, part),
        Captured::Position(position) => {
            stack.push_number((position + 1) as f64);
            Ok(())
        }
    }
}

/// Pushes the first `count` captures of the match at range `whole` of the string at stack index
/// `subject`. Returns `count`.
fn push_all(
    stack: &mut Stack,
    subject: i32,
    matcher: &Matcher,
    count: usize,
    whole: &Range<usize>,
) -> Results {
    stack.reserve(count as i32 + 1)?;
    for index in 0..count {
        push_captured(stack, subject, matcher.captured(index, whole)?)?;
    }
    Ok(count as i32)
}

fn find(stack: &mut Stack) -> Results {
    search(stack, true)
}

fn match_(stack: &mut Stack) -> Results {
    search(stack, false)
}

/// Implements `string.find` (`is_find`) and `string.match`. `find` returns the position of the
/// match and the captures. `match` returns the captures, or the whole match if there are none.
fn search(stack: &mut Stack, is_find: bool) -> Results {
    text(stack, 1)?;
    text(stack, 2)?;
    let length = stack.len(1);
    let start = match integer_or(stack, 3, 1)? {
        start @ ..0 => (start + length as i64).max(0),
        start => (start - 1).clamp(0, length as i64),
    } as usize;
    if is_find && (stack.truth(4) || is_plain(stack.bytes(2).unwrap_or_default())) {
        let MatchInput { subject, pattern, .. } = texts(stack, 1, 2, 0);
        let found = match pattern {
            [byte] => memchr(*byte, &subject[start..]),
            _ => memmem::find(&subject[start..], pattern),
        };
        let Some(found) = found else {
            stack.push_nil();
            return Ok(1);
        };
        let end = start + found + pattern.len();
        stack.push_number((start + found + 1) as f64);
        stack.push_number(end as f64);
        return Ok(2);
    }
    end_at_zero(stack, 2)?;
    let is_anchored = is_anchored(stack);
    let mut matcher = Matcher::default();
    let texts = texts(stack, 1, 2, is_anchored.into());
    let Some(whole) = matcher.find(texts, start, is_anchored)? else {
        stack.push_nil();
        return Ok(1);
    };
    if !is_find {
        return push_all(stack, 1, &matcher, matcher.count().max(1), &whole);
    }
    stack.push_number((whole.start + 1) as f64);
    stack.push_number(whole.end as f64);
    Ok(2 + push_all(stack, 1, &matcher, matcher.count(), &whole)?)
}

/// Returns whether the pattern contains no special characters.
fn is_plain(pattern: &[u8]) -> bool {
    let pattern = pattern.iter().take_while(|byte| **byte != 0);
    !pattern.into_iter().any(|byte| b"^$*+?.([%-".contains(byte))
}

/// Returns whether the pattern (the second argument) is anchored with `^`.
fn is_anchored(stack: &Stack) -> bool {
    stack.bytes(2).is_some_and(|pattern| pattern.starts_with(b"^"))
}

fn gmatch(stack: &mut Stack) -> Results {
    text(stack, 1)?;
    text(stack, 2)?;
    end_at_zero(stack, 2)?;
    stack.set_top(2);
    stack.push_number(0.0);
    stack.push_closure(next_match, 3);
    Ok(1)
}

/// The iterator returned by `gmatch`. Its upvalues are the subject, the pattern and the next
/// offset.
fn next_match(stack: &mut Stack) -> Results {
    const SUBJECT: i32 = captured(1);
    const PATTERN: i32 = captured(2);
    const START: i32 = captured(3);
    let start = stack.number(START).unwrap_or_default() as usize;
    let mut matcher = Matcher::default();
    let Some(whole) = matcher.find(texts(stack, SUBJECT, PATTERN, 0), start, false)? else {
        return Ok(0);
    };
    // After an empty match, continue one byte later.
    stack.push_number((whole.end + usize::from(whole.is_empty())) as f64);
    stack.replace(START);
    push_all(stack, SUBJECT, &matcher, matcher.count().max(1), &whole)
}

fn gsub(stack: &mut Stack) -> Results {
    text(stack, 1)?;
    text(stack, 2)?;
    let length = stack.len(1);
    let count_max = integer_or(stack, 4, length as i64 + 1)? as i32;
    match stack.kind(3) {
        LuaType::Number => text(stack, 3)?,
        LuaType::String | LuaType::Function | LuaType::Table => {}
        _ => return Err(refused(stack, 3, "string/function/table expected")),
    }
    end_at_zero(stack, 2)?;
    let is_anchored = is_anchored(stack);
    let mut matcher = Matcher::default();
    let mut result = Vec::with_capacity(length);
    let (mut count, mut start) = (0, 0);
    while count < count_max {
        let texts = texts(stack, 1, 2, is_anchored.into());
        let Some(whole) = matcher.find(texts, start, is_anchored)? else { break };
        count += 1;
        result.extend_from_slice(&texts.subject[start..whole.start]);
        replace(stack, &mut matcher, &whole, &mut result)?;
        start = whole.end;
        if whole.is_empty() {
            // After an empty match, copy the next byte unchanged.
            let Some(&byte) = stack.bytes(1).unwrap_or_default().get(start) else { break };
            result.push(byte);
            start += 1;
        }
        if is_anchored {
            break;
        }
    }
    result.extend_from_slice(&stack.bytes(1).unwrap_or_default()[start..]);
    stack.afford(result.len())?;
    stack.push_bytes(&result);
    stack.push_number(count.into());
    Ok(2)
}

/// Appends the replacement for one match, as given by the third argument of `gsub`: a string, table
/// or function.
fn replace(
    stack: &mut Stack,
    matcher: &mut Matcher,
    whole: &Range<usize>,
    result: &mut Vec<u8>,
) -> Result<(), LuaError> {
    match stack.kind(3) {
        LuaType::Function => {
            stack.push_copy(3);
            let count = push_all(stack, 1, matcher, matcher.count().max(1), whole)?;
            stack.call(count, 1)?;
        }
        LuaType::Table => {
            push_captured(stack, 1, matcher.captured(0, whole)?)?;
            stack.look_up(3)?;
        }
        _ => return expand(stack, matcher, whole, result),
    }
    if !stack.truth(-1) {
        result.extend_from_slice(&stack.bytes(1).unwrap_or_default()[whole.clone()]);
    } else if let Some(bytes) = stack.bytes(-1) {
        stack.afford(result.len() + bytes.len())?;
        result.extend_from_slice(bytes);
    } else if let Some(number) = stack.text(-1) {
        result.extend_from_slice(&number);
    } else {
        let kind = stack.kind_name(-1);
        return Err(LuaError::new(format!("invalid replacement value (a {kind})")));
    }
    stack.pop(1);
    Ok(())
}

/// Appends the replacement string (the third argument of `gsub`), with `%0` to `%9` expanded to
/// captures.
fn expand(
    stack: &Stack,
    matcher: &mut Matcher,
    whole: &Range<usize>,
    result: &mut Vec<u8>,
) -> Result<(), LuaError> {
    let subject = stack.bytes(1).unwrap_or_default();
    let mut rest = stack.bytes(3).unwrap_or_default();
    matcher.spend(stack, rest.len())?;
    stack.afford(result.len() + rest.len())?;
    while let Some(plain) = memchr(b'%', rest) {
        result.extend_from_slice(&rest[..plain]);
        // After a trailing `%`, Lua's built-in `gsub` reads the string's terminating NUL byte. Do
        // the same.
        let escaped = rest.get(plain + 1).copied().unwrap_or(0);
        rest = rest.get(plain + 2..).unwrap_or_default();
        let captured = match escaped {
            b'0' => Captured::Part(whole.clone()),
            b'1'..=b'9' => matcher.captured((escaped - b'1').into(), whole)?,
            _ => {
                result.push(escaped);
                continue;
            }
        };
        match captured {
            Captured::Part(part) => {
                stack.afford(result.len() + part.len())?;
                result.extend_from_slice(&subject[part]);
            }
            Captured::Position(position) => {
                result.extend_from_slice(as_lua((position + 1) as f64).as_bytes());
            }
        }
    }
    result.extend_from_slice(rest);
    Ok(())
}

fn rep(stack: &mut Stack) -> Results {
    text(stack, 1)?;
    let count = (integer(stack, 2)? as i32).max(0) as usize;
    let bytes = stack.bytes(1).unwrap_or_default();
    stack.afford(bytes.len().saturating_mul(count))?;
    let repeated = bytes.repeat(count);
    stack.push_bytes(&repeated);
    Ok(1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::lua::{Library, LuaState};

    fn run(source: &str) -> Result<String, String> {
        let push = |stack: &mut Stack| {
            stack.push_table(0, 6);
            set(stack);
        };
        let result = crate::testing::run("ours", push, source)?;
        Ok(String::from_utf8_lossy(&result).into_owned())
    }

    fn check(expression: &str, result: &str) {
        let source = format!("local r = {{{expression}}} return table.concat(r, '|')");
        assert_eq!(run(&source), Ok(result.to_owned()), "{expression}");
    }

    fn check_error(source: &str, error: &str) {
        assert_eq!(run(source), Err(format!("user_script:1: {error}")), "{source}");
    }

    /// Runs `source` with a periodic hook that aborts it on the first call. Returns whether the
    /// script finished.
    fn run_impatiently(source: &str) -> bool {
        let mut state =
            LuaState::new(1 << 24, |_| Err(LuaError::new("ended")), std::rc::Rc::new(()));
        let mut stack = state.stack();
        stack.open(Library::String);
        stack.push_globals();
        stack.get_field(1, "string");
        set(&mut stack);
        stack.load(source.as_bytes(), c"@user_script").expect("valid source");
        stack.call(0, 0).is_ok()
    }

    #[test]
    fn plain_find_handles_nul_bytes() {
        check(r"ours.find('a\0b', '\0b')", "2|3");
        check("ours.find('a.b', '.b', 1, true)", "2|3");
        check("ours.find('abcabc', 'b', -3)", "5|5");
        check("ours.find('abc', 'b', 9) or 'none'", "none");
        check("ours.find('abc', '', 9)", "4|3");
    }

    #[test]
    fn out_of_range_start_searches_from_the_first_byte() {
        check("ours.find('abc', 'b', 1e300)", "2|2");
        check("ours.find('abc', 'b', -1e300)", "2|2");
    }

    #[test]
    fn gsub_accepts_strings_functions_and_tables() {
        check("ours.gsub('hello world', 'o', '<%0>')", "hell<o> w<o>rld|2");
        check("ours.gsub('abc', '()b', '%1')", "a2c|1");
        check(r"ours.gsub('abc', 'b', '%') == 'a\0c' and 'zero'", "zero");
        check("ours.gsub('abc', '%w', {a = 1.5, b = false})", "1.5bc|3");
        check("ours.gsub('abc', '%w', function(c) return c == 'b' and c .. c end, 2)", "abbc|2");
        check(
            "ours.gsub('ab', '%w', setmetatable({}, {__index = function(_, k) return k .. 1 end}))",
            "a1b1|2",
        );
    }

    #[test]
    fn gsub_reports_replacement_errors() {
        check_error(
            "ours.gsub('a', 'a')",
            "bad argument #3 to 'gsub' (string/function/table expected)",
        );
        check_error("ours.gsub('a', 'a', '%2')", "invalid capture index");
        check_error(
            "ours.gsub('a', 'a', function() return {} end)",
            "invalid replacement value (a table)",
        );
        check_error("ours.gsub('a', 'a', function() error('no') end)", "no");
        check_error(
            "ours.gsub('a', 'a', setmetatable({}, {__index = function() error('no') end}))",
            "no",
        );
    }

    #[test]
    fn rep_repeats_a_string() {
        check(
            "ours.rep('ab', 3), ours.rep('ab', -1), ours.rep(12, '2'), ours.rep('x', 2^32 + 3)",
            "ababab||1212|xxx",
        );
        check("ours.rep('', 2^31 - 1)", "");
        check_error("ours.rep('x', {})", "bad argument #2 to 'rep' (number expected, got table)");
    }

    #[test]
    fn results_over_the_memory_limit_are_rejected() {
        check_error("ours.rep('abc', 2^31 - 1)", "not enough memory");
        check_error("local x = ours.rep('x', 1e6) ours.gsub(x, 'x', x)", "not enough memory");
        check_error(
            "local x = ours.rep('x', 6e7) ours.match(x, '(.(.(.(.(.*)))))')",
            "not enough memory",
        );
    }

    #[test]
    fn runaway_backtracking_is_aborted() {
        assert!(run_impatiently("string.find(string.rep('a', 9), 'a*a*b')"));
        assert!(!run_impatiently("string.find(string.rep('a', 30), string.rep('a*', 20) .. 'b')"));
        assert!(!run_impatiently("string.find(string.rep('a', 30), string.rep('.-', 20) .. 'b')"));
        assert!(!run_impatiently("string.find(string.rep('(', 1000), '%b()')"));
        assert!(!run_impatiently("string.gsub(string.rep('a', 1e5), '', '')"));
    }

    #[test]
    fn long_subjects_and_patterns_do_not_overflow_the_stack() {
        check("#ours.match(ours.rep('a', 1e6), '^(.-)$')", "1000000");
        check("ours.find(ours.rep('a', 9), ours.rep('a?', 1e4))", "1|9");
        check_error("ours.find('a', ours.rep('a-', 1e5) .. 'b')", "pattern too complex");
    }

    /// Test Lua code that defines `tell`, which runs a string library's `find`, `match`, `gsub` and
    /// `gmatch` on one subject and pattern, and returns all results as one string for comparison.
    const TELL: &str = "
        local function told(...)
            local all = {}
            for i = 1, select('#', ...) do all[i] = type(select(i, ...)) .. tostring((select(i, ...))) end
            return table.concat(all, '|')
        end
        local function tell(library, subject, pattern)
            local function each()
                local all = {}
                for a, b in library.gmatch(subject, pattern) do all[#all + 1] = told(a, b) end
                return table.concat(all, ';')
            end
            return table.concat({
                told(pcall(library.find, subject, pattern)),
                told(pcall(library.find, subject, pattern, -3)),
                told(pcall(library.match, subject, pattern, 2)),
                told(pcall(library.gsub, subject, pattern, '<%0%1>')),
                told(pcall(library.gsub, subject, pattern, told, 2)),
                told(pcall(each)),
            }, '\\n')
        end
    ";

    const PIECES: &[&str] = &[
        "a", "b", "a", "b", ".", "%a", "%W", "%z", "[ab]", "[^a]", "[a-", "[]", "[%", "]", "-",
        "(", "(", ")", ")", "()", "*", "+", "-", "?", "^", "$", "%bab", "%b", "%f[a]", "%f", "%1",
        "%2", "%0", "%", "\0",
    ];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn pattern_functions_match_the_lua_builtins(
            subject in "[ab\0(\\]-]{0,9}",
            pattern in proptest::collection::vec(proptest::sample::select(PIECES), 0..9),
        ) {
            let quoted = |text: &str| text.bytes().map(|byte| format!("\\{byte:03}")).collect::<String>();
            let (subject, pattern) = (quoted(&subject), quoted(&pattern.concat()));
            let tell = |library| run(&format!("{TELL} return tell({library}, '{subject}', '{pattern}')"));
            prop_assert_eq!(tell("ours"), tell("string"));
        }
    }
}
