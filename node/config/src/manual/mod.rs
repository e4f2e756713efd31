//! Generates tables in `docs/` from the code, and tests that the pages are up to date.
//!
//! `make manual` sets `RINGFORT_WRITE_MANUAL`, which rewrites the pages.

mod commands;
mod directives;
mod proxy;

use std::path::Path;

/// Asserts that the text between the markers of `part` in `page` equals `wanted`. Writes it instead
/// if `RINGFORT_WRITE_MANUAL` is set.
fn check(page: &str, part: &str, wanted: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page);
    let begin = format!("<!-- {part}: written by `make manual` -->\n");
    let end = format!("<!-- end of {part} -->\n");
    let text = std::fs::read_to_string(&path).expect("the page exists");
    let (before, rest) = text.split_once(&begin).expect("the page has the start marker");
    let (found, behind) = rest.split_once(&end).expect("the page has the end marker");
    if std::env::var_os("RINGFORT_WRITE_MANUAL").is_some() {
        let written = std::fs::write(&path, format!("{before}{begin}{wanted}{end}{behind}"));
        return written.expect("the page can be written");
    }
    assert_eq!(found, wanted, "{page} is out of date: run `make manual`");
}
