//! Measures the disk's limits with fio.

use std::fs;
use std::path::PathBuf;

use crate::compare::Setup;
use crate::error::Failure;
use crate::server::allocate_port_and_directory;
use crate::tools::{RUN_MAX, run_bounded};

pub const FIO: &str = "fio";

const PAGE_BYTES: usize = 4 << 10;

/// The positions of the read figures in version 3 of fio's terse output.
const KIB_PER_SECOND_FIELD: usize = 6;
const READS_PER_SECOND_FIELD: usize = 7;

/// A file of `bytes`. Dropping it removes the file.
pub struct Fio {
    directory: PathBuf,
    bytes: u64,
}

impl Fio {
    pub fn create(setup: &Setup, bytes: u64) -> Result<Fio, Failure> {
        let (_, directory) = allocate_port_and_directory()?;
        let fio = Fio { directory, bytes };
        // The first run writes the file.
        fio.sequential_bytes_per_second(setup)?;
        Ok(fio)
    }

    pub fn random_reads_per_second(
        &self,
        setup: &Setup,
        value_bytes: usize,
        depth: usize,
        cpu: usize,
    ) -> Result<f64, Failure> {
        let block_bytes = value_bytes.max(PAGE_BYTES);
        let options = format!("--rw=randread --bs={block_bytes} --iodepth={depth}");
        self.run(setup, cpu, &options, READS_PER_SECOND_FIELD)
    }

    pub fn sequential_bytes_per_second(&self, setup: &Setup) -> Result<f64, Failure> {
        let options = "--rw=read --bs=1m --iodepth=4";
        Ok(self.run(setup, setup.server_cpu, options, KIB_PER_SECOND_FIELD)? * 1024.0)
    }

    fn run(&self, setup: &Setup, cpu: usize, options: &str, field: usize) -> Result<f64, Failure> {
        let line = format!(
            "{FIO} --name=tier --size={} --direct=1 --ioengine=libaio {options} --time_based \
             --runtime={} --output-format=terse --terse-version=3",
            self.bytes,
            setup.seconds.ceil(),
        );
        setup.log_command(&line);
        let mut words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        words.push(format!("--directory={}", self.directory.display()));
        let output = run_bounded(&words, &[cpu], RUN_MAX + setup.window())?;
        let figure = output.split(';').nth(field).and_then(|text| text.parse().ok());
        figure.ok_or_else(|| Failure::tool(FIO, format!("'{line}' printed no result")))
    }
}

impl Drop for Fio {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}
