//! A three-member etcd cluster, and a client for its Put call.
//!
//! The client speaks just enough gRPC for one small call at a time. etcd's JSON gateway would slow
//! it down, and a gRPC library would add an async runtime to every build of the workspace.

use std::fs;
use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::compare::Setup;
use crate::error::Failure;
use crate::server::{allocate_port_and_directory, free_port};
use crate::wait::poll_until;

const MEMBERS: usize = 3;

pub struct Member {
    pub port: u16,
    child: Child,
    directory: PathBuf,
}

/// Starts a cluster with etcd's default settings on both CPUs. The leader is the first member.
pub fn start_cluster(setup: &Setup, program: &Path) -> Result<Vec<Member>, Failure> {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let peers = (0..MEMBERS).map(|_| free_port().map(url)).collect::<Result<Vec<_>, _>>()?;
    let names: Vec<_> = peers.iter().enumerate().map(|(at, url)| format!("m{at}={url}")).collect();
    let cpus = setup.both_cpus().map(|cpu| cpu.to_string()).join(",");
    setup.log_command(&format!("taskset -c {cpus} etcd --initial-cluster ..."));
    let mut members = Vec::new();
    for (at, peer) in peers.iter().enumerate() {
        let (port, directory) = allocate_port_and_directory()?;
        let child = Command::new("taskset")
            .args(["-c", &cpus])
            .arg(program)
            .args(["--name", &format!("m{at}"), "--initial-cluster", &names.join(",")])
            .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
            .args(["--listen-client-urls", &url(port), "--advertise-client-urls", &url(port)])
            .current_dir(&directory)
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(Failure::path("starting", program))?;
        members.push(Member { port, child, directory });
    }
    poll_until("etcd has a leader", Duration::from_millis(50), || {
        let leader = members.iter().position(|it| it.is_leader().unwrap_or(false));
        Ok(leader.inspect(|at| members.swap(0, *at)).is_some())
    })?;
    Ok(members)
}

impl Member {
    fn is_leader(&self) -> io::Result<bool> {
        let (mut stream, mut page) = (TcpStream::connect(("127.0.0.1", self.port))?, String::new());
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut page)?;
        Ok(page.contains("\netcd_server_is_leader 1"))
    }
}

/// Kills the member with SIGKILL.
impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.directory);
    }
}

// Frame types and flags, from RFC 9113.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

const FIELDS: [(&str, &str); 6] = [
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/etcdserverpb.KV/Put"),
    (":authority", "127.0.0.1"),
    ("content-type", "application/grpc"),
    ("te", "trailers"),
];

pub struct Client {
    stream: BufReader<TcpStream>,
    next_stream_id: u32,
    /// The frames that leave with the next request.
    output: Vec<u8>,
}

impl Client {
    pub fn connect(port: u16, timeout: Duration) -> io::Result<Client> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        let output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let mut client = Client { stream: BufReader::new(stream), next_stream_id: 1, output };
        client.queue(SETTINGS, 0, 0, &[]);
        client.queue(WINDOW_UPDATE, 0, 0, &(1u32 << 30).to_be_bytes());
        Ok(client)
    }

    fn queue(&mut self, kind: u8, flags: u8, stream_id: u32, payload: &[u8]) {
        let length = (payload.len() as u32).to_be_bytes();
        self.output
            .extend([&length[1..], &[kind, flags], &stream_id.to_be_bytes(), payload].concat());
    }

    /// Stores `value`, and waits until that is committed. Both arguments must be below 128 bytes.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let short = |bytes: &[u8]| [&[bytes.len() as u8], bytes].concat();
        let id = self.next_stream_id;
        self.next_stream_id += 2;
        // The first request adds its fields to HPACK's dynamic table, whose newest entry is 62.
        let fields = FIELDS.iter().zip((62..62 + FIELDS.len() as u8).rev());
        let fields = fields.flat_map(|((name, text), index)| match id {
            1 => [vec![0x40], short(name.as_bytes()), short(text.as_bytes())].concat(),
            _ => vec![0x80 | index],
        });
        self.queue(HEADERS, END_HEADERS, id, &fields.collect::<Vec<_>>());
        // A PutRequest has the key and the value in its fields 1 and 2.
        let message = [vec![0x0a], short(key), vec![0x12], short(value)].concat();
        let length = (message.len() as u32).to_be_bytes();
        self.queue(DATA, END_STREAM, id, &[&[0], &length[..], &message].concat());
        self.stream.get_mut().write_all(&std::mem::take(&mut self.output))?;
        self.read_response()
    }

    /// A failed call ends without a message.
    fn read_response(&mut self) -> io::Result<()> {
        let mut has_message = false;
        loop {
            let mut head = [0; 9];
            self.stream.read_exact(&mut head)?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.stream.read_exact(&mut payload)?;
            match (head[3], head[4] & 1) {
                (SETTINGS, 0) => self.queue(SETTINGS, ACK, 0, &[]),
                (PING, 0) => self.queue(PING, ACK, 0, &payload),
                (DATA, _) => has_message = true,
                (HEADERS, END_STREAM) if has_message => return Ok(()),
                (HEADERS, END_STREAM) | (RST_STREAM, _) => {
                    return Err(io::Error::other("etcd has refused the write"));
                }
                _ => {}
            }
        }
    }
}
