//! `cjson.decode`: JSON to Lua values.

use memchr::memchr3;

use super::settings::Setting;
use super::{ARRAY_MARK, number};
use crate::libraries::arguments::{refused, text};
use crate::lua::{LuaError, Results, Stack};

pub fn decode(stack: &mut Stack) -> Results {
    if stack.top() != 1 {
        return Err(refused(stack, 1, "expected 1 argument"));
    }
    text(stack, 1)?;
    stack.afford(stack.len(1))?;
    let json = stack.bytes(1).unwrap_or_default().to_vec();
    if let [0, _, ..] | [_, 0, ..] = json[..] {
        return Err(LuaError::new("JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut decoder = Decoder {
        json: &json,
        at: 0,
        token_at: 0,
        unescaped: Vec::new(),
        is_strict: Setting::DecodeInvalid.get(stack) == 0,
        array_metatable: push_array_metatable(stack),
    };
    let depth_max = Setting::DecodeDepthMax.get(stack) as usize;
    decoder.push_value(stack, depth_max)?;
    decoder.expect(Token::End, "the end").map(|()| 1)
}

/// If decoded arrays are to be marked, pushes their metatable and returns its stack index. Each call
/// has its own, because a script can change it.
fn push_array_metatable(stack: &mut Stack) -> Option<i32> {
    if Setting::MarksArrays.get(stack) == 0 {
        return None;
    }
    stack.push_table(0, 1);
    stack.push_boolean(true);
    stack.set_field(-2, ARRAY_MARK);
    Some(stack.top())
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Token<'t> {
    Text(&'t [u8]),
    Number(f64),
    Boolean(bool),
    Null,
    ListStart,
    ListEnd,
    ObjectStart,
    ObjectEnd,
    Colon,
    Comma,
    End,
    /// An invalid JSON token, with a description of the problem.
    Wrong(&'static str),
}

impl Token<'_> {
    /// Returns the token's name for error messages.
    fn name(self) -> &'static str {
        match self {
            Token::Text(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::ListStart => "T_ARR_BEGIN",
            Token::ListEnd => "T_ARR_END",
            Token::ObjectStart => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Wrong(what) => what,
        }
    }
}

/// A Lua table that the JSON decoder is still filling. It is on the Lua stack. For an object, the
/// next key is above it.
enum DecodeFrame {
    List { length: usize },
    Object,
}

struct Decoder<'j> {
    /// The JSON text being decoded. A NUL byte ends it.
    json: &'j [u8],
    at: usize,
    /// The offset in the JSON text of the last token read, or of the error within that token.
    token_at: usize,
    /// Scratch buffer for strings that contain escape sequences.
    unescaped: Vec<u8>,
    /// Whether the JSON decoder accepts only valid JSON numbers, and so rejects forms such as
    /// hexadecimal, `inf` and `nan`.
    is_strict: bool,
    /// The Lua stack index of the metatable for arrays, if they get one.
    array_metatable: Option<i32>,
}

impl Decoder<'_> {
    /// Parses one JSON value and pushes it on the Lua stack. Fails if it is malformed or nested
    /// deeper than `depth_max`. Uses an explicit stack instead of recursion, because the script
    /// controls the nesting depth.
    fn push_value(&mut self, stack: &mut Stack, depth_max: usize) -> Result<(), LuaError> {
        let mut open: Vec<DecodeFrame> = Vec::new();
        let mut steps = 0;
        loop {
            steps += 1;
            stack.spend(steps, 0)?;
            let mut is_whole = true;
            match self.token() {
                Token::Text(text) => stack.push_bytes(text),
                Token::Number(number) => stack.push_number(number),
                Token::Boolean(value) => stack.push_boolean(value),
                Token::Null => stack.push_null(),
                token @ (Token::ListStart | Token::ObjectStart) => {
                    let is_list = token == Token::ListStart;
                    let depth = open.len() + 1;
                    if depth > depth_max || stack.reserve(if is_list { 2 } else { 3 }).is_err() {
                        let at = self.at;
                        let what = format!(
                            "Found too many nested data structures ({depth}) at character {at}"
                        );
                        return Err(LuaError::new(what));
                    }
                    stack.push_table(0, 0);
                    if is_list && let Some(metatable) = self.array_metatable {
                        stack.push_copy(metatable);
                        stack.set_metatable(-2);
                    }
                    is_whole = self.skip(if is_list { b']' } else { b'}' });
                    if !is_whole && is_list {
                        open.push(DecodeFrame::List { length: 0 });
                    } else if !is_whole {
                        open.push(DecodeFrame::Object);
                        self.push_key(stack)?;
                    }
                }
                token => {
                    let found = token.name();
                    return Err(self.unexpected("value", found));
                }
            }
            while is_whole {
                let Some(innermost) = open.last_mut() else { return Ok(()) };
                is_whole = self.put(stack, innermost)?;
                if is_whole {
                    open.pop();
                }
            }
        }
    }

    /// Pops a decoded JSON value from the Lua stack into the array or object being built, and
    /// consumes the following comma or closing bracket. Returns `true` at the closing bracket.
    /// Otherwise returns `false`, after pushing an object's next key.
    fn put(&mut self, stack: &mut Stack, open: &mut DecodeFrame) -> Result<bool, LuaError> {
        let expected = match open {
            DecodeFrame::List { length } => {
                *length += 1;
                stack.set_element(-2, *length);
                "comma or array end"
            }
            DecodeFrame::Object => {
                stack.set(-3);
                "comma or object end"
            }
        };
        match (self.token(), open) {
            (Token::Comma, DecodeFrame::List { .. }) => Ok(false),
            (Token::Comma, DecodeFrame::Object) => self.push_key(stack).map(|()| false),
            (Token::ListEnd, DecodeFrame::List { .. })
            | (Token::ObjectEnd, DecodeFrame::Object) => Ok(true),
            (token, _) => {
                let found = token.name();
                Err(self.unexpected(expected, found))
            }
        }
    }

    fn push_key(&mut self, stack: &mut Stack) -> Result<(), LuaError> {
        match self.token() {
            Token::Text(text) => stack.push_bytes(text),
            token => {
                let found = token.name();
                return Err(self.unexpected("object key string", found));
            }
        }
        self.expect(Token::Colon, "colon")
    }

    /// Consumes the next token. Fails unless it is `wanted`, which the error calls `name`.
    fn expect(&mut self, wanted: Token, name: &str) -> Result<(), LuaError> {
        let token = self.token();
        let (is_wanted, found) = (token == wanted, token.name());
        if is_wanted { Ok(()) } else { Err(self.unexpected(name, found)) }
    }

    fn unexpected(&self, expected: &str, found: &str) -> LuaError {
        let at = self.token_at + 1;
        LuaError::new(format!("Expected {expected} but found {found} at character {at}"))
    }

    // --- Tokens
    // -------------------------------------------------------------------------------------------

    fn byte(&self, at: usize) -> u8 {
        self.json.get(at).copied().unwrap_or(0)
    }

    fn skip_blank(&mut self) {
        while let b' ' | b'\t' | b'\n' | b'\r' = self.byte(self.at) {
            self.at += 1;
        }
    }

    /// Skips whitespace, then consumes `byte` if it is next. Returns whether it was consumed.
    fn skip(&mut self, byte: u8) -> bool {
        self.skip_blank();
        let is_next = self.byte(self.at) == byte;
        self.at += usize::from(is_next);
        is_next
    }

    fn token(&mut self) -> Token<'_> {
        self.skip_blank();
        self.token_at = self.at;
        let rest = self.json.get(self.at..).unwrap_or_default();
        let (length, token) = match self.byte(self.at) {
            0 => (0, Token::End),
            b'"' => return self.string(),
            b'[' => (1, Token::ListStart),
            b']' => (1, Token::ListEnd),
            b'{' => (1, Token::ObjectStart),
            b'}' => (1, Token::ObjectEnd),
            b':' => (1, Token::Colon),
            b',' => (1, Token::Comma),
            b't' if rest.starts_with(b"true") => (4, Token::Boolean(true)),
            b'f' if rest.starts_with(b"false") => (5, Token::Boolean(false)),
            b'n' if rest.starts_with(b"null") => (4, Token::Null),
            b'-' | b'0'..=b'9' if self.is_strict && number::is_foreign(rest) => {
                (0, Token::Wrong("invalid number"))
            }
            b'-' | b'0'..=b'9' => read_number(rest),
            b'+' | b'i' | b'I' | b'n' | b'N' if !self.is_strict && number::is_foreign(rest) => {
                read_number(rest)
            }
            _ => (0, Token::Wrong("invalid token")),
        };
        self.at += length;
        token
    }

    fn string(&mut self) -> Token<'_> {
        self.at += 1;
        self.unescaped.clear();
        loop {
            let rest = self.json.get(self.at..).unwrap_or_default();
            let length = plain_length(rest);
            self.at += length;
            match self.byte(self.at) {
                b'"' => {
                    self.at += 1;
                    if self.unescaped.is_empty() {
                        return Token::Text(&rest[..length]);
                    }
                    self.unescaped.extend_from_slice(&rest[..length]);
                    return Token::Text(&self.unescaped);
                }
                b'\\' => {
                    self.unescaped.extend_from_slice(&rest[..length]);
                    if let Err(what) = self.unescape() {
                        self.token_at = self.at;
                        return Token::Wrong(what);
                    }
                }
                _ => {
                    self.token_at = self.at;
                    return Token::Wrong("unexpected end of string");
                }
            }
        }
    }

    /// Consumes one escape sequence and appends the decoded bytes to `unescaped`.
    fn unescape(&mut self) -> Result<(), &'static str> {
        let byte = match self.byte(self.at + 1) {
            byte @ (b'"' | b'\\' | b'/') => byte,
            b'b' => 0x08,
            b't' => b'\t',
            b'n' => b'\n',
            b'f' => 0x0C,
            b'r' => b'\r',
            b'u' => {
                let (length, character) = self.code_point().ok_or("invalid unicode escape code")?;
                self.unescaped.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                self.at += length;
                return Ok(());
            }
            _ => return Err("invalid escape code"),
        };
        self.unescaped.push(byte);
        self.at += 2;
        Ok(())
    }

    /// Decodes the JSON `\uXXXX` escape or surrogate pair at the current position, without
    /// consuming it. Returns its length in the input and the character, or `None` if it is invalid.
    fn code_point(&self) -> Option<(usize, char)> {
        let first = self.code_unit(self.at)?;
        if let Some(character) = char::from_u32(first) {
            return Some((6, character));
        }
        let pair = [first as u16, self.code_unit(self.at + 6)? as u16];
        let character = char::decode_utf16(pair).next()?.ok()?;
        Some((12, character))
    }

    fn code_unit(&self, at: usize) -> Option<u32> {
        let digits = self.json.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)?))
    }
}

/// Returns the number of bytes before the first quote, backslash or NUL.
fn plain_length(text: &[u8]) -> usize {
    // Most strings end before a vectorized search would pay off.
    let short = text.iter().take(8).position(|byte| matches!(byte, b'"' | b'\\' | 0));
    short.or_else(|| memchr3(b'"', b'\\', 0, text)).unwrap_or(text.len())
}

fn read_number(text: &[u8]) -> (usize, Token<'static>) {
    match number::read(text) {
        Some((length, number)) => (length, Token::Number(number)),
        None => (0, Token::Wrong("invalid number")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::check;

    /// Decodes `json` into the Lua variable `v`, and asserts that the Lua `expression` evaluates to
    /// `result`. `json` must not contain `]=]`.
    fn decodes(json: &str, expression: &str, result: &str) {
        check(&format!("local v = cjson.decode([=[{json}]=]) return {expression}"), Ok(result));
    }

    fn fails(json: &str, error: &str) {
        check(&format!("cjson.decode([=[{json}]=])"), Err(error));
    }

    #[test]
    fn valid_json_is_decoded() {
        decodes(
            " [1, [], {\"a\" : [true, null]}]\r\n\t",
            "v[1] .. #v[2] .. tostring(v[3].a[1])",
            "10true",
        );
        decodes("[null]", "v[1] == cjson.null", "true");
        decodes("-1.5e3", "v", "-1500");
        decodes(r#"{"a": 1, "a": 2, "": 3}"#, "v.a .. v['']", "23");
        decodes(r#""a\/\"\\\b\t\n\f\r""#, "v", "a/\"\\\u{8}\t\n\u{c}\r");
        decodes(r#""\u0000\u007F\u00e9\u20AC\uD834\uDD1E""#, "v", "\0\u{7f}é€\u{1D11E}");
        check("return cjson.decode(12) + 1", Ok("13"));
        check("return cjson.decode('12\\0x')", Ok("12"));
    }

    #[test]
    fn invalid_json_is_rejected_with_its_position() {
        fails("", "Expected value but found T_END at character 1");
        fails("[1,]", "Expected value but found T_ARR_END at character 4");
        fails("[1 2]", "Expected comma or array end but found T_NUMBER at character 4");
        fails(r#"{"a" 1}"#, "Expected colon but found T_NUMBER at character 6");
        fails("{1}", "Expected object key string but found T_NUMBER at character 2");
        fails(r#"{"a":1]"#, "Expected comma or object end but found T_ARR_END at character 7");
        fails(r#"1 "a""#, "Expected the end but found T_STRING at character 3");
        fails("[tru]", "Expected value but found invalid token at character 2");
        fails("[-]", "Expected value but found invalid number at character 2");
        fails(r#"["ab"#, "Expected value but found unexpected end of string at character 5");
        fails(r#""ab\x""#, "Expected value but found invalid escape code at character 4");
        fails(
            r#""\uD834\u0041""#,
            "Expected value but found invalid unicode escape code at character 2",
        );
        check("cjson.decode('1\\0')", Err("JSON parser does not support UTF-16 or UTF-32"));
        check("cjson.decode({})", Err("bad argument #1 to 'decode' (string expected, got table)"));
    }

    #[test]
    fn non_standard_numbers_are_accepted_unless_disabled() {
        decodes("[+1, 0x10, 007, -Infinity]", "table.concat(v, ' ')", "1 16 7 -inf");
        let strict = |json: &str, error| {
            check(
                &format!("cjson.decode_invalid_numbers(false) cjson.decode('{json}')"),
                Err(error),
            );
        };
        strict("01", "Expected value but found invalid number at character 1");
        strict("+1", "Expected value but found invalid token at character 1");
        strict("inf", "Expected value but found invalid token at character 1");
    }

    #[test]
    fn nesting_is_limited_by_the_setting_and_the_lua_stack() {
        let what = "Found too many nested data structures";
        check("cjson.decode(('['):rep(9000))", Err(&format!("{what} (1001) at character 1001")));
        let deep = |start, error: &str| {
            let source =
                format!("cjson.decode_max_depth(10000) cjson.decode(('{start}'):rep(9000))");
            check(&source, Err(&format!("{what} {error}")));
        };
        deep("[", "(7999) at character 7999");
        deep(r#"{"a":"#, "(4000) at character 19996");
    }
}
