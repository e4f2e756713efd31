//! The page: one document with its style and its script inside, the same for every node. It asks for `/state` once a second.
//!
//! What users have named reaches it as JSON and becomes text nodes. Its policy makes the browser refuse anything else: markup from a
//! string, and any script or style but these.

use std::sync::LazyLock;

use base64ct::{Base64, Encoding};
use sha2::{Digest, Sha256};

const STYLE: &str = include_str!("style.css");
const SCRIPT: &str =
    concat!(include_str!("elements.js"), include_str!("flame.js"), include_str!("panels.js"));

/// The document is these, one after the other.
pub const PARTS: [&str; 6] = [
    include_str!("page.html"),
    "<style>",
    STYLE,
    "</style><script type=\"module\">",
    SCRIPT,
    "</script>\n",
];

/// What it adds to a Content-Security-Policy that allows nothing.
pub(crate) fn policy() -> &'static str {
    static POLICY: LazyLock<String> = LazyLock::new(|| {
        let [style, script] = [STYLE, SCRIPT].map(|it| Base64::encode_string(&Sha256::digest(it)));
        format!(
            "; style-src 'sha256-{style}'; script-src 'sha256-{script}'; connect-src 'self'; img-src data:; \
             base-uri 'none'; form-action 'none'; require-trusted-types-for 'script'"
        )
    });
    &POLICY
}
