//! The dashboard: one HTML document with inline style and script, identical on every node. It polls
//! `/state` once per second.
//!
//! User-supplied strings arrive as JSON and are inserted as text nodes. The Content Security Policy
//! forbids creating markup from strings, and any other script or style.

use std::sync::LazyLock;

use base64ct::{Base64, Encoding};
use sha2::{Digest, Sha256};

const STYLE: &str = include_str!("style.css");
const SCRIPT: &str =
    concat!(include_str!("elements.js"), include_str!("flame.js"), include_str!("panels.js"));

/// The parts of the dashboard's HTML document, to be sent in order.
pub const PARTS: [&str; 6] = [
    include_str!("page.html"),
    "<style>",
    STYLE,
    "</style><script type=\"module\">",
    SCRIPT,
    "</script>\n",
];

/// Returns the directives that the dashboard adds to a deny-all Content-Security-Policy.
pub(crate) fn policy() -> &'static str {
    static POLICY: LazyLock<String> = LazyLock::new(|| {
        let [style, script] =
            [STYLE, SCRIPT].map(|text| Base64::encode_string(&Sha256::digest(text)));
        format!(
            "; style-src 'sha256-{style}'; script-src 'sha256-{script}'; connect-src 'self'; img-src data:; \
             base-uri 'none'; form-action 'none'; require-trusted-types-for 'script'"
        )
    });
    &POLICY
}
