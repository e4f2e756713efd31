//! Sends HTTP requests to a node's port and parses its metrics.

use std::collections::BTreeMap;

use super::{Client, Node};

/// The HTTP Basic authentication header for the user `ann` with the password `secret`.
pub const AS_ANN: &str = "Authorization: Basic YW5uOnNlY3JldA==";
pub const AS_DEFAULT: &str = "Authorization: Basic OnNlY3JldA==";

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub head: String,
    pub body: String,
}

/// Builds the bytes of an HTTP GET request for the path `target`, with the `headers` lines. Adds
/// `Host: 127.0.0.1` unless they include a Host header.
pub fn request(target: &str, headers: &[&str]) -> Vec<u8> {
    let has_host = headers.iter().any(|header| header.starts_with("Host:"));
    let host = if has_host { "" } else { "Host: 127.0.0.1\r\n" };
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    format!("GET {target} HTTP/1.1\r\n{host}{headers}\r\n").into_bytes()
}

#[track_caller]
pub fn get(node: &Node, target: &str, headers: &[&str]) -> Response {
    let mut client = node.connect();
    client.send(&request(target, headers));
    response(client)
}

#[track_caller]
pub fn response(mut client: Client) -> Response {
    let text = String::from_utf8(client.read_to_close()).expect("a response is UTF-8");
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no HTTP: {text:?}"));
    assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{text}");
    Response { status: head[9..12].parse().unwrap(), head: head.to_owned(), body: body.to_owned() }
}

/// A parsed Prometheus scrape: the value of each series, under a key such as `name{label="text"}`.
#[derive(Debug)]
pub struct Metrics(pub BTreeMap<String, f64>);

impl Metrics {
    #[track_caller]
    pub fn of(node: &Node) -> Metrics {
        Metrics::in_response(get(node, "/metrics", &[]))
    }

    #[track_caller]
    pub fn in_response(response: Response) -> Metrics {
        assert_eq!(response.status, 200, "{response:?}");
        Metrics::parse(&response.body)
    }

    #[track_caller]
    pub fn parse(text: &str) -> Metrics {
        let mut all = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (series, value) = line.rsplit_once(' ').unwrap();
            assert!(
                all.insert(series.to_owned(), value.parse().unwrap()).is_none(),
                "twice: {line}"
            );
        }
        Metrics(all)
    }

    /// Sums all series of the metric `wanted`, or returns one series if `wanted` includes labels.
    #[track_caller]
    pub fn sum(&self, wanted: &str) -> f64 {
        assert!(self.has(wanted), "no {wanted} in {:#?}", self.0);
        self.values(wanted).sum()
    }

    pub fn has(&self, wanted: &str) -> bool {
        self.values(wanted).next().is_some()
    }

    pub fn values(&self, wanted: &str) -> impl Iterator<Item = f64> {
        let is_wanted =
            move |series: &str| series == wanted || series.split('{').next() == Some(wanted);
        self.0.iter().filter(move |(series, _)| is_wanted(series)).map(|(_, value)| *value)
    }
}
