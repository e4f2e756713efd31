//! memcached with extstore, and a client for its text protocol.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::Data;
use super::cgroup::MemoryLimit;
use crate::client::Client;
use crate::compare::Setup;
use crate::error::Failure;
use crate::generator::Random;
use crate::keys::KeyShape;
use crate::plain_server::PlainServer;
use crate::replication::RandomValues;
use crate::server::allocate_port_and_directory;
use crate::wait::wait_until;

pub const MEMCACHED: &str = "memcached";

/// How much a fill sends at once, and how far it may be ahead of the disk.
const BATCH_BYTES: usize = 1 << 20;
const UNWRITTEN_BYTES_MAX: usize = 8 << 20;

/// The fields are dropped in this order, so the process exits first.
pub struct Memcached {
    pub server: PlainServer,
    _limit: MemoryLimit,
    _directory: Directory,
}

struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Memcached {
    pub fn start_filled(setup: &Setup, program: &Path, data: Data) -> Result<Memcached, Failure> {
        let directory = Directory(allocate_port_and_directory()?.1);
        // Started by root, memcached becomes the user nobody.
        let opened = fs::set_permissions(&directory.0, fs::Permissions::from_mode(0o1777));
        opened.map_err(Failure::path("opening", &directory.0))?;
        let arguments = format!(
            "-l 127.0.0.1 -p PORT -t 1 -m {} -u nobody \
             -o ext_path=extstore:{}M,ext_threads=8,ext_item_size=128,ext_item_age=0,\
             ext_max_sleep=1000",
            data.memory_bytes >> 20,
            data.disk_bytes() >> 20,
        );
        let server = PlainServer::start_in(setup, program, &arguments, &directory.0)?;
        let limit = MemoryLimit::apply(server.pid(), data.cgroup_bytes())?;
        let memcached = Memcached { server, _limit: limit, _directory: directory };
        memcached.fill(data)?;
        Ok(memcached)
    }

    pub fn cold_reads(&self) -> Result<f64, Failure> {
        let count =
            TextClient::connect(self.server.port).and_then(|mut it| it.statistic("get_extstore"));
        Ok(count.map_err(Failure::io("asking memcached"))? as f64)
    }

    /// memcached evicts when writes outpace its disk, so the fill waits for that.
    fn fill(&self, data: Data) -> Result<(), Failure> {
        let failed = || Failure::io("filling memcached");
        let mut client = TextClient::connect(self.server.port).map_err(failed())?;
        let values = RandomValues::new(data.value_bytes);
        let mut random = Random::new(11);
        let mut batch = Vec::new();
        for number in 0..data.keys() {
            batch.extend_from_slice(b"set ");
            KeyShape::Benchmark.write(number, &mut batch);
            write!(batch, " 0 0 {} noreply\r\n", data.value_bytes).map_err(failed())?;
            batch.extend_from_slice(values.pick(&mut random));
            batch.extend_from_slice(b"\r\n");
            if batch.len() < BATCH_BYTES && number + 1 < data.keys() {
                continue;
            }
            client.send(&batch).map_err(failed())?;
            batch.clear();
            let unwritten_max = (UNWRITTEN_BYTES_MAX / data.value_bytes) as u64;
            wait_until("memcached has written its values", || {
                let written = client.statistic("extstore_objects_written").map_err(failed())?;
                Ok(written + unwritten_max > number)
            })?;
        }
        Ok(())
    }
}

pub struct TextClient {
    reader: BufReader<TcpStream>,
}

impl TextClient {
    pub fn connect(port: u16) -> io::Result<TextClient> {
        Ok(TextClient { reader: BufReader::new(Client::open(port)?) })
    }

    /// Returns the length of the value, or `None` for a miss.
    pub fn get(&mut self, key: &[u8]) -> io::Result<Option<usize>> {
        self.send(&[b"get ", key, b"\r\n"].concat())?;
        let header = self.line()?;
        if header == "END" {
            return Ok(None);
        }
        let length = header.strip_prefix("VALUE ").and_then(last_number);
        let length = length.ok_or_else(|| io::Error::other(header))?;
        let mut rest = vec![0; length as usize + "\r\nEND\r\n".len()];
        self.reader.read_exact(&mut rest)?;
        Ok(Some(length as usize))
    }

    fn statistic(&mut self, name: &str) -> io::Result<u64> {
        self.send(b"stats\r\n")?;
        let mut value = None;
        loop {
            let line = self.line()?;
            if line == "END" {
                return value.ok_or_else(|| io::Error::other(format!("no statistic '{name}'")));
            }
            if line.split(' ').nth(1) == Some(name) {
                value = last_number(&line);
            }
        }
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.reader.get_mut().write_all(bytes)
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        if self.reader.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(line.trim_end().to_owned())
    }
}

fn last_number(line: &str) -> Option<u64> {
    line.rsplit(' ').next()?.parse().ok()
}
