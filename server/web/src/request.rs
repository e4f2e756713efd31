//! Detects whether a connection starts with an HTTP request (RFC 9112), and parses it.

use base64ct::{Base64, Encoding};

use crate::response::{Refusal, Status};

/// The maximum size of the request line and headers. It is generous because browsers send the
/// cookies of all ports of a host.
const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 100;

/// HTTP methods that are recognized but not served. None of them is a Redis command. For any method
/// not listed, a browser sends an OPTIONS preflight first.
const OTHER_METHODS: [&str; 7] = ["POST", "PUT", "DELETE", "PATCH", "CONNECT", "TRACE", "PRI"];

const PROFILE_SECONDS_DEFAULT: u64 = 5;
const PROFILE_SECONDS_MAX: u64 = 60;

/// Whether a connection's first bytes are an HTTP request and, if so, which.
#[derive(Debug, PartialEq, Eq)]
pub enum ConnectionPreface {
    /// The connection's first bytes are not an HTTP request: they are Redis commands, or an
    /// incomplete first line.
    NoHttp,
    /// An HTTP request whose headers are incomplete.
    Partial,
    OtherMethod,
    Request(Method, Result<Box<Request>, Refusal>),
}

/// The HTTP methods that are served. Health checks use HEAD and OPTIONS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Get,
    Head,
    Options,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Request {
    target: String,
    /// The `Host` header. It can be missing (`None`) only in HTTP/1.0, which no browser uses.
    pub(crate) host: Option<String>,
    pub(crate) origin: Option<String>,
    pub(crate) referer: Option<String>,
    pub(crate) fetch_site: Option<String>,
    /// Whether the HTTP request has the `X-Ringfort` header, which a request for a CPU profile must
    /// carry.
    pub(crate) has_ringfort_header: bool,
    pub credentials: Option<Credentials>,
}

/// The user name and password of Basic authentication (RFC 7617).
#[derive(Debug, PartialEq, Eq)]
pub struct Credentials {
    pub user: Vec<u8>,
    pub password: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Page,
    /// The HTTP resource `/state`: the JSON data that the dashboard displays.
    State,
    Metrics,
    /// The HTTP resource `/ready`: whether the process can serve its clients.
    Ready,
    Profile {
        seconds: u64,
    },
}

pub fn opening(bytes: &[u8]) -> ConnectionPreface {
    let head = &bytes[..bytes.len().min(HEAD_BYTES_MAX)];
    let method = match method_of(head) {
        Some("GET") => Method::Get,
        Some("HEAD") => Method::Head,
        Some("OPTIONS") => Method::Options,
        Some(method) if OTHER_METHODS.contains(&method) => return ConnectionPreface::OtherMethod,
        _ => return ConnectionPreface::NoHttp,
    };
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut parsed = httparse::Request::new(&mut headers);
    let request = match parsed.parse(head) {
        Ok(httparse::Status::Complete(_)) => Request::of(&parsed).map(Box::new),
        Ok(httparse::Status::Partial) if head.len() < HEAD_BYTES_MAX => {
            return ConnectionPreface::Partial;
        }
        Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => Err(Refusal::new(
            Status::HeadersTooLarge,
            format!("A request may have at most {HEAD_BYTES_MAX} bytes and {HEADERS_MAX} headers."),
        )),
        Err(error) => Err(malformed(format!("The request is malformed: {error}."))),
    };
    ConnectionPreface::Request(method, request)
}

/// Returns the method if `head` starts with an HTTP request line. As an inline command such a GET
/// would have too many arguments, so no valid GET is mistaken for HTTP.
fn method_of(head: &[u8]) -> Option<&str> {
    let line = &head[..head.iter().position(|byte| *byte == b'\n')?];
    let mut words = line.trim_ascii_end().split(|byte| *byte == b' ');
    let method = words.next()?;
    let target = words.next()?;
    let version = words.next()?;
    let is_version = matches!(version, b"HTTP/1.0" | b"HTTP/1.1" | b"HTTP/2.0");
    let is_request = is_version && !target.is_empty() && words.next().is_none();
    if is_request { str::from_utf8(method).ok() } else { None }
}

fn malformed(text: impl Into<String>) -> Refusal {
    Refusal::new(Status::BadRequest, text)
}

impl Request {
    fn of(parsed: &httparse::Request) -> Result<Request, Refusal> {
        let header = |name: &str| {
            let mut all =
                parsed.headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name));
            match (all.next(), all.next()) {
                (one, None) => {
                    Ok(one.map(|header| String::from_utf8_lossy(header.value).into_owned()))
                }
                _ => Err(malformed(format!("Duplicate {name} header."))),
            }
        };
        let host = header("Host")?;
        if host.is_none() && parsed.version != Some(0) {
            return Err(malformed("Missing Host header."));
        }
        let target = match (parsed.method, parsed.path) {
            // `OPTIONS *` refers to the server as a whole.
            (Some("OPTIONS"), Some("*")) => "/",
            (_, path) => path.unwrap_or_default(),
        };
        Ok(Request {
            target: target.to_owned(),
            host,
            origin: header("Origin")?,
            referer: header("Referer")?,
            fetch_site: header("Sec-Fetch-Site")?,
            has_ringfort_header: header("X-Ringfort")?.is_some(),
            credentials: header("Authorization")?.as_deref().and_then(Credentials::of),
        })
    }

    /// The value of the `Host` header, as the client sent it.
    pub fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    pub fn resource(&self) -> Result<Resource, Refusal> {
        let (path, query) = self.target.split_once('?').unwrap_or((&self.target, ""));
        match path {
            "/" => Ok(Resource::Page),
            "/state" => Ok(Resource::State),
            "/metrics" => Ok(Resource::Metrics),
            "/ready" => Ok(Resource::Ready),
            "/profile" => {
                let given = query.split('&').find_map(|pair| pair.strip_prefix("seconds="));
                match given.map_or(Ok(PROFILE_SECONDS_DEFAULT), str::parse) {
                    Ok(seconds @ 1..=PROFILE_SECONDS_MAX) => Ok(Resource::Profile { seconds }),
                    _ => Err(malformed(format!(
                        "seconds must be between 1 and {PROFILE_SECONDS_MAX}."
                    ))),
                }
            }
            _ => Err(Refusal::new(Status::NotFound, "Not found. Try /, /metrics or /profile.")),
        }
    }
}

impl Credentials {
    /// Parses an `Authorization` header. Returns `None` if it is malformed or uses a scheme other
    /// than Basic, which may be meant for a reverse proxy.
    fn of(authorization: &str) -> Option<Credentials> {
        let is_basic = |(scheme, _): &(&str, &str)| scheme.eq_ignore_ascii_case("basic");
        let (_, encoded) = authorization.split_once(' ').filter(is_basic)?;
        let both = Base64::decode_vec(encoded.trim()).ok()?;
        let colon = both.iter().position(|byte| *byte == b':')?;
        Some(Credentials { user: both[..colon].to_vec(), password: both[colon + 1..].to_vec() })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub fn get(target: &str, headers: &[&str]) -> Result<Box<Request>, Status> {
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        match opening(format!("GET {target} HTTP/1.1\r\n{headers}\r\n").as_bytes()) {
            ConnectionPreface::Request(_, request) => request.map_err(|refusal| refusal.status),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn commands_that_look_like_requests_are_commands() {
        for command in [
            "GET /metrics\r\n",
            "GET  HTTP/1.1\r\n",
            "GET \"/ HTTP/1.1\"\r\n",
            "SET / HTTP/1.1\r\n",
            "MGET / HTTP/1.1\r\n",
            "*3\r\n$3\r\nGET\r\n$1\r\n/\r\n$8\r\nHTTP/1.1\r\n",
        ] {
            assert_eq!(opening(command.as_bytes()), ConnectionPreface::NoHttp, "{command}");
        }
        assert_eq!(opening(b"POST / HTTP/1.1\r\n"), ConnectionPreface::OtherMethod);
    }

    #[test]
    fn request_is_parsed_only_when_complete() {
        let whole = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
        for length in 0..whole.len() {
            let expected =
                if length < 16 { ConnectionPreface::NoHttp } else { ConnectionPreface::Partial };
            assert_eq!(opening(&whole[..length]), expected, "{length}");
        }
        assert!(matches!(opening(whole), ConnectionPreface::Request(Method::Get, Ok(_))));
    }

    #[test]
    fn heads_that_are_ambiguous_or_too_large_are_refused() {
        for headers in [&[][..], &["Host: a", "host: b"], &["Host: a", "FLUSHALL"]] {
            assert_eq!(get("/", headers), Err(Status::BadRequest), "{headers:?}");
        }
        let long = format!("Cookie: {}", "x".repeat(HEAD_BYTES_MAX));
        assert_eq!(get("/", &["Host: a", &long]), Err(Status::HeadersTooLarge));
        assert_eq!(get("/", &["A: b"; HEADERS_MAX + 1]), Err(Status::HeadersTooLarge));
    }

    #[test]
    fn a_password_may_have_colons() {
        let request = get("/", &["Host: a", "authorization: BASIC YTpiOmM="]).unwrap();
        let expected = Credentials { user: b"a".to_vec(), password: b"b:c".to_vec() };
        assert_eq!(request.credentials, Some(expected));
    }

    #[test]
    fn profile_duration_is_bounded() {
        let resource = |target| get(target, &["Host: a"]).unwrap().resource().ok();
        assert_eq!(resource("/profile?x&seconds=60"), Some(Resource::Profile { seconds: 60 }));
        for target in ["/profile?seconds=0", "/profile?seconds=61", "/profile?seconds=x"] {
            assert_eq!(resource(target), None);
        }
    }

    proptest! {
        #[test]
        fn bytes_after_a_request_line_are_never_commands(
            lines in "((Host|Origin|Referer|Authorization): (Basic |http://|\\[)?.{0,12}\r\n){0,4}(\r\n)?",
            rest: Vec<u8>,
        ) {
            let found = opening(&[b"GET /state HTTP/1.1\r\n", lines.as_bytes(), &rest].concat());
            prop_assert_ne!(&found, &ConnectionPreface::NoHttp);
            if let ConnectionPreface::Request(Method::Get, Ok(request)) = found {
                let _ = crate::origin::check(&request, Resource::State, &["*.a".to_owned()]);
            }
        }
    }
}
