//! The text format of INFO: fields, titles and the selection of sections.

use std::fmt::{Arguments, Write};

use ringfort_resp::args::Args;

/// Appends `name:value` lines in INFO format to a string.
#[macro_export]
macro_rules! fields {
    ($text:expr, $($name:literal: $value:expr),* $(,)?) => {
        {$($crate::info::write_field(&mut *$text, $name, &$value);)*}
    };
}

/// Appends a `name:value` line.
pub fn write_field(text: &mut String, name: &str, value: &dyn FieldValue) {
    text.push_str(name);
    text.push(':');
    value.write_to(text);
    text.push_str("\r\n");
}

/// The value of a field. Most are integers, for which `Display` takes three times as long.
pub trait FieldValue {
    fn write_to(&self, text: &mut String);
}

macro_rules! integer_values {
    ($($integer:ty),*) => {$(
        impl FieldValue for $integer {
            fn write_to(&self, text: &mut String) {
                text.push_str(itoa::Buffer::new().format(*self));
            }
        }
    )*};
}

integer_values!(u8, u16, u32, u64, usize, i32, i64);

impl FieldValue for Arguments<'_> {
    fn write_to(&self, text: &mut String) {
        let start = text.len();
        let _ = text.write_fmt(*self);
        replace_controls(text, start);
    }
}

/// Replaces the control characters from `start` on, so that a value such as a host or file name
/// cannot inject another field.
fn replace_controls(text: &mut String, start: usize) {
    if !text.as_bytes()[start..].iter().all(|byte| (b' '..=b'~').contains(byte)) {
        let value = text.split_off(start);
        text.push_str(&value.replace(char::is_control, "_"));
    }
}

impl FieldValue for str {
    fn write_to(&self, text: &mut String) {
        let start = text.len();
        text.push_str(self);
        replace_controls(text, start);
    }
}

impl FieldValue for String {
    fn write_to(&self, text: &mut String) {
        self.as_str().write_to(text);
    }
}

impl<T: FieldValue + ?Sized> FieldValue for &T {
    fn write_to(&self, text: &mut String) {
        T::write_to(self, text);
    }
}

/// Returns whether the arguments of INFO select `section`: they name it, are `default`, `all` or
/// `everything`, or are absent.
pub fn is_wanted(section: &str, args: &Args) -> bool {
    let all = ["default", "all", "everything"];
    let mut asked = args.iter().skip(1);
    args.len() == 1
        || asked.any(|name| {
            let is = |word: &str| name.eq_ignore_ascii_case(word.as_bytes());
            is(section) || all.into_iter().any(is)
        })
}

/// Returns the text of the INFO sections in `known` that `args` select. `write` produces the fields
/// of each.
pub fn sections(known: &[&str], args: &Args, mut write: impl FnMut(&str, &mut String)) -> String {
    let mut text = String::new();
    for section in known.iter().filter(|section| is_wanted(section, args)) {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        write_title(&mut text, section);
        write(section, &mut text);
    }
    text
}

pub fn write_title(text: &mut String, section: &str) {
    let capitals = if matches!(section, "cpu" | "tls") { section.len() } else { 1 };
    let start = text.len() + "# ".len();
    text.extend(["# ", section, "\r\n"]);
    text[start..start + capitals].make_ascii_uppercase();
}

/// Formats a byte count in human-readable form, such as `1.50M`.
pub fn human(bytes: u64) -> String {
    let value = bytes as f64;
    let units = [(1u64 << 40, 'T'), (1 << 30, 'G'), (1 << 20, 'M'), (1 << 10, 'K')];
    match units.iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, letter)) => format!("{:.2}{letter}", value / *unit as f64),
        None => format!("{bytes}B"),
    }
}
