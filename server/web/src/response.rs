//! HTTP responses. Each one closes its connection and has headers that hide it from other sites.

use crate::page;
use crate::request::Method;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Ok,
    BadRequest,
    Unauthorized,
    Forbidden,
    NotFound,
    HeadersTooLarge,
    Unavailable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MediaType {
    Text,
    Metrics,
    Json,
    Page,
}

/// A rejected request: its HTTP status and a message for the client.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    pub status: Status,
    text: String,
}

impl Refusal {
    pub fn new(status: Status, text: impl Into<String>) -> Refusal {
        Refusal { status, text: text.into() }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn response(&self, method: Method) -> String {
        let head = head(self.status, MediaType::Text, self.text.len() + 1);
        if method == Method::Head { head } else { head + &self.text + "\n" }
    }
}

/// The response to OPTIONS. It has no CORS headers, so it permits nothing to other sites.
pub fn options() -> String {
    let head = head(Status::Ok, MediaType::Text, 0);
    format!("{}\r\nAllow: GET, HEAD, OPTIONS\r\n\r\n", head.trim_end())
}

/// Returns the status line and headers of an HTTP response, including its security headers.
pub fn head(status: Status, media: MediaType, body_bytes: usize) -> String {
    let status = match status {
        Status::Ok => "200 OK",
        Status::BadRequest => "400 Bad Request",
        Status::Unauthorized => {
            "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"Ringfort\", charset=\"UTF-8\""
        }
        Status::Forbidden => "403 Forbidden",
        Status::NotFound => "404 Not Found",
        Status::HeadersTooLarge => "431 Request Header Fields Too Large",
        Status::Unavailable => "503 Service Unavailable",
    };
    let (media, allowed) = match media {
        MediaType::Text => ("text/plain", ""),
        MediaType::Metrics => ("text/plain; version=0.0.4", ""),
        MediaType::Json => ("application/json", ""),
        MediaType::Page => ("text/html", page::policy()),
    };
    format!(
        "HTTP/1.1 {status}\r\n\
         Content-Type: {media}; charset=utf-8\r\n\
         Content-Length: {body_bytes}\r\n\
         Connection: close\r\n\
         Cache-Control: no-store\r\n\
         X-Content-Type-Options: nosniff\r\n\
         Cross-Origin-Resource-Policy: same-origin\r\n\
         Content-Security-Policy: default-src 'none'; frame-ancestors 'none'{allowed}\r\n\r\n"
    )
}
