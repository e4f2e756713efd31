//! A mock primary that runs on a test thread. It performs a minimal replication handshake and then
//! sends whatever the test scripts.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use super::client::frame;
use super::node::{Node, eventually};
use super::replication::{Server, follow_port, replication_field, wait_for_link};
use super::reply::Reply;

pub const REPLID: &str = "0123456789abcdef0123456789abcdef01234567";
pub const OTHER_REPLID: &str = "fedcba9876543210fedcba9876543210fedcba98";
pub const OFFSET: i64 = 1000;

/// Returns a valid RDB in which the key `new` in database 0 has the value `data`. Its checksum is
/// 0, which disables verification.
pub fn snapshot() -> Vec<u8> {
    let mut bytes = b"REDIS0010".to_vec();
    bytes.extend_from_slice(b"\xfe\x00");
    bytes.extend_from_slice(b"\x00\x03new\x04data");
    bytes.push(0xff);
    bytes.extend_from_slice(&[0; 8]);
    bytes
}

pub fn full_resync() -> Vec<u8> {
    format!("+FULLRESYNC {REPLID} {OFFSET}\r\n").into_bytes()
}

/// Builds a FULLRESYNC reply with a length-prefixed `snapshot`.
pub fn counted(snapshot: &[u8]) -> Vec<u8> {
    let mut bytes = full_resync();
    bytes.extend_from_slice(format!("${}\r\n", snapshot.len()).as_bytes());
    bytes.extend_from_slice(snapshot);
    bytes
}

pub const MARK: [u8; 40] = [b'm'; 40];

/// Builds a FULLRESYNC reply in the diskless format. The header always announces [`MARK`] as the
/// EOF marker; `mark` is what actually follows `snapshot`, so a test can send a wrong one.
pub fn marked(snapshot: &[u8], mark: &[u8]) -> Vec<u8> {
    let mut bytes = full_resync();
    bytes.extend_from_slice(b"$EOF:");
    bytes.extend_from_slice(&MARK);
    bytes.extend_from_slice(b"\r\n");
    bytes.extend_from_slice(snapshot);
    bytes.extend_from_slice(mark);
    bytes
}

/// The bytes with which the mock primary answers PSYNC, and whether it then closes the connection.
pub enum MockPsyncReply {
    /// The mock primary answers PSYNC with these bytes and closes the connection.
    ThenClose(Vec<u8>),
    /// The mock primary answers PSYNC with these bytes and keeps the connection open.
    KeepOpen(Vec<u8>),
}

/// How the mock primary answers CONFIG GET.
#[derive(Clone, Copy)]
pub enum MockSettings {
    Refuse,
    /// It closes the connection.
    Close,
    /// It lists these directives and values, and has RedisBloom 8.8.
    Report(&'static [&'static str]),
    /// It closes one connection, and then is like [`MockSettings::Report`].
    CloseOnce(&'static [&'static str]),
}

/// The arguments of PSYNC: replication ID and offset.
pub type PsyncArguments = (String, i64);
type Script = Box<dyn FnMut(usize, &PsyncArguments) -> MockPsyncReply + Send>;

/// The replication ID that the mock primary reports in INFO, and the number of INFO requests.
pub struct Info {
    replid: Mutex<String>,
    asked: AtomicUsize,
    /// If set, the handshake is that of this release of Redis, and otherwise Valkey's.
    redis_version: Mutex<Option<&'static str>>,
    settings: Mutex<MockSettings>,
}

/// A mock primary with scripted PSYNC replies. It stops when dropped.
pub struct FakePrimary {
    pub port: u16,
    asked: Arc<Mutex<Vec<PsyncArguments>>>,
    info: Arc<Info>,
    /// The replica connection that was kept open by [`MockPsyncReply::KeepOpen`].
    pub link: Arc<Mutex<Option<TcpStream>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl FakePrimary {
    pub fn start(
        script: impl FnMut(usize, &PsyncArguments) -> MockPsyncReply + Send + 'static,
    ) -> FakePrimary {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("bind");
        let port = listener.local_addr().unwrap().port();
        let asked = Arc::new(Mutex::new(Vec::new()));
        let link = Arc::new(Mutex::new(None));
        let stop = Arc::new(AtomicBool::new(false));
        let info = Arc::new(Info {
            replid: Mutex::new(REPLID.to_owned()),
            asked: AtomicUsize::new(0),
            redis_version: Mutex::new(None),
            settings: Mutex::new(MockSettings::Refuse),
        });
        let their_info = Arc::clone(&info);
        let (their_asked, their_link, their_stop) =
            (Arc::clone(&asked), Arc::clone(&link), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            let mut script: Script = Box::new(script);
            for stream in listener.incoming() {
                if their_stop.load(Ordering::SeqCst) {
                    return;
                }
                let stream = stream.expect("accept");
                stream.set_nodelay(true).unwrap();
                // A replica that disconnects does not fail the test.
                let _ = serve(stream, &their_asked, &their_info, &their_link, &mut script);
            }
        });
        FakePrimary { port, asked, info, link, stop, thread: Some(thread) }
    }

    /// Starts a mock primary that answers every PSYNC with a full sync of a valid snapshot, and
    /// keeps the connection open.
    pub fn honest() -> FakePrimary {
        FakePrimary::start(|_, _| MockPsyncReply::KeepOpen(counted(&snapshot())))
    }

    pub fn asked(&self) -> Vec<PsyncArguments> {
        self.asked.lock().unwrap().clone()
    }

    pub fn wait_for_psync(&self, count: usize) -> PsyncArguments {
        eventually("the replica sends another PSYNC", || self.asked().get(count - 1).cloned())
    }

    /// Waits until the mock primary has received `count` INFO requests in total.
    pub fn wait_for_info_requests(&self, count: usize) {
        let asked = || self.info.asked.load(Ordering::SeqCst);
        eventually("the mock receives INFO", || (asked() >= count).then_some(()));
    }

    /// Changes the replication ID that the mock reports in INFO.
    pub fn rename(&self, replid: &str) {
        *self.info.replid.lock().unwrap() = replid.to_owned();
    }

    pub fn become_redis(&self, version: &'static str) {
        *self.info.redis_version.lock().unwrap() = Some(version);
    }

    pub fn answer_settings(&self, settings: MockSettings) {
        *self.info.settings.lock().unwrap() = settings;
    }

    /// Sends replication stream bytes to the connected replica.
    pub fn send(&self, bytes: &[u8]) {
        let mut link = self.link.lock().unwrap();
        link.as_mut().expect("a connected replica").write_all(bytes).expect("send");
    }

    /// Waits until the replica has closed its side of the link.
    pub fn wait_for_close(&self) {
        let mut link = self.link.lock().unwrap();
        let link = link.as_mut().expect("a connected replica");
        std::io::copy(link, &mut std::io::sink()).expect("the end of the link");
    }

    pub fn cut(&self) {
        drop(self.link.lock().unwrap().take().map(|link| link.shutdown(std::net::Shutdown::Both)));
    }
}

impl Drop for FakePrimary {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        self.cut();
        let _ = TcpStream::connect(("127.0.0.1", self.port));
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Serves one replica connection up to and including PSYNC, whose arguments are appended to
/// `asked`. `script` chooses the reply. If the connection stays open, it is stored in `link`.
fn serve(
    mut stream: TcpStream,
    asked: &Mutex<Vec<PsyncArguments>>,
    info: &Info,
    link: &Mutex<Option<TcpStream>>,
    script: &mut Script,
) -> std::io::Result<()> {
    stream.set_read_timeout(Some(super::client::TIMEOUT))?;
    let mut reader = BufReader::new(stream.try_clone()?);
    while let Some(words) = read_command(&mut reader)? {
        let redis_version = *info.redis_version.lock().unwrap();
        let settings = *info.settings.lock().unwrap();
        match words[0].to_ascii_uppercase().as_str() {
            "REPLCONF" if redis_version.is_some() && words[1] == "version" => {
                stream.write_all(b"-ERR Unrecognized REPLCONF option: version\r\n")?;
            }
            "CONFIG" => match settings {
                MockSettings::Refuse => stream.write_all(b"-NOPERM no\r\n")?,
                MockSettings::Close => return Ok(()),
                MockSettings::CloseOnce(directives) => {
                    *info.settings.lock().unwrap() = MockSettings::Report(directives);
                    return Ok(());
                }
                MockSettings::Report(directives) => stream.write_all(&frame(directives))?,
            },
            "HELLO" if matches!(settings, MockSettings::Report(_) | MockSettings::CloseOnce(_)) => {
                let modules = "*1\r\n*4\r\n+name\r\n+bf\r\n+ver\r\n:80800\r\n";
                let version = redis_version.unwrap_or_default();
                write!(stream, "*4\r\n+version\r\n+{version}\r\n+modules\r\n{modules}")?;
            }
            "HELLO" => stream.write_all(&frame(&["version", redis_version.unwrap_or_default()]))?,
            "PING" => stream.write_all(b"+PONG\r\n")?,
            "INFO" => {
                let text =
                    format!("role:master\r\nmaster_replid:{}\r\n", info.replid.lock().unwrap());
                write!(stream, "${}\r\n{text}\r\n", text.len())?;
                info.asked.fetch_add(1, Ordering::SeqCst);
            }
            "PSYNC" => {
                let question = (words[1].clone(), words[2].parse().expect("an offset"));
                let number = {
                    let mut asked = asked.lock().unwrap();
                    asked.push(question.clone());
                    asked.len()
                };
                match script(number, &question) {
                    MockPsyncReply::ThenClose(bytes) => {
                        stream.write_all(&bytes)?;
                        // Wait for the peer to close first, because a reset would discard unread
                        // data.
                        stream.shutdown(std::net::Shutdown::Write)?;
                        let _ = std::io::copy(&mut reader, &mut std::io::sink());
                    }
                    MockPsyncReply::KeepOpen(bytes) => {
                        stream.write_all(&bytes)?;
                        *link.lock().unwrap() = Some(stream);
                    }
                }
                return Ok(());
            }
            _ => stream.write_all(b"+OK\r\n")?,
        }
    }
    Ok(())
}

/// Reads a command sent as an array of bulk strings. Returns `None` at end of stream.
fn read_command(reader: &mut impl BufRead) -> std::io::Result<Option<Vec<String>>> {
    let number = |kind: char, reader: &mut dyn BufRead| -> std::io::Result<Option<usize>> {
        let mut line = String::new();
        if reader.read_line(&mut line)? == 0 {
            return Ok(None);
        }
        let text = line.trim_end().strip_prefix(kind).unwrap_or_else(|| panic!("{line:?}"));
        Ok(Some(text.parse().expect("a count")))
    };
    let Some(count) = number('*', reader)? else { return Ok(None) };
    let mut words = Vec::new();
    for _ in 0..count {
        let Some(length) = number('$', reader)? else { return Ok(None) };
        let mut bytes = vec![0; length + 2];
        reader.read_exact(&mut bytes)?;
        bytes.truncate(length);
        words.push(String::from_utf8_lossy(&bytes).into_owned());
    }
    Ok(Some(words))
}

/// Starts a replica of the mock primary and waits until it has loaded the mock's snapshot.
pub fn linked(primary: &FakePrimary) -> Node {
    let replica = Server::Ours(2).node();
    follow_port(&replica, primary.port);
    wait_for_link(&replica);
    assert_eq!(replica.connect().run("GET new"), Reply::bulk("data"));
    replica
}

pub fn wait_for_offset(replica: &Node, expected: i64) {
    let mut client = replica.connect();
    eventually("the stream is applied", || {
        let at = replication_field(&mut client, "master_repl_offset");
        (at == expected.to_string()).then_some(())
    });
}
