//! Draws a flame graph of a node under load. `perf record` samples the server while the built-in
//! generator loads it, `perf script` prints the stacks, and inferno folds and draws them.
//!
//! Stacks are unwound with frame pointers, so the node must be built with
//! `RUSTFLAGS="-C force-frame-pointers=yes"`. The load generator runs on another CPU and is not
//! sampled.

use std::fs;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use inferno::collapse::Collapse;
use inferno::collapse::perf::{Folder, Options as FoldOptions};
use inferno::flamegraph::color::{MultiPalette, Palette};
use inferno::flamegraph::{self, Options as DrawOptions};

use crate::compare::{SCRATCH_DIRECTORY, SubjectArgs};
use crate::error::Failure;
use crate::generator;
use crate::inlined::InlineResolver;
use crate::keys::{KeyShape, fill};
use crate::machine;
use crate::server::{Server, find_on_path};
use crate::tools::Load;

#[derive(clap::Args)]
pub struct FlamegraphArgs {
    #[command(flatten)]
    subject: SubjectArgs,
    #[command(flatten)]
    load: Load,
    /// Duration of the recording.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Output file [default: perf/flamegraph-VERB-pPIPELINE.svg].
    #[arg(long)]
    out: Option<PathBuf>,
}

/// Starts a single-worker node, profiles it with `perf record` under generated load, and writes an
/// SVG flame graph.
pub fn run(args: FlamegraphArgs) -> Result<(), Failure> {
    if find_on_path("perf").is_none() {
        return Err(Failure::Setup("perf is not on PATH (Debian: linux-perf)".to_owned()));
    }
    let (server_cpu, load_cpu) = args.subject.cpus()?;
    let (program, load) = (args.subject.program()?, args.load.clamped());
    machine::pin_to(&[load_cpu])?;
    let extra = args.subject.ringfort_options();
    let mut options = if program.is_ringfort { vec!["--shards", "1"] } else { Vec::new() };
    options.extend(extra.iter().map(String::as_str));
    let server = Server::start(&program, &[server_cpu], &options)?;
    fill(&mut server.client()?, KeyShape::Benchmark, load.keys, load.value_bytes)?;

    let scratch = Path::new(SCRATCH_DIRECTORY);
    fs::create_dir_all(scratch).map_err(Failure::path("creating", scratch))?;
    let data = scratch.join("perf.data");
    let recording = record(server.pid, &data, args.seconds)?;
    // perf needs time to attach, so the load runs longer than the recording.
    let load_for = Duration::from_secs_f64(args.seconds + 1.0);
    let measured = generator::run(&load, server.port, Some(server.pid), Duration::ZERO, load_for);
    wait(recording, "perf record")?;
    let measured = measured?;
    let title = format!(
        "{} {}, {} pipeline {}, {} connections: {:.0} requests/s, {:.2} µs CPU per request",
        server.name,
        server.version,
        load.operation.name(),
        load.pipeline,
        load.connections,
        measured.requests_per_second,
        measured.cpu_us_per_request.unwrap_or(f64::NAN),
    );
    drop(server);

    let out = args.out.unwrap_or_else(|| {
        let name = load.operation.name().to_lowercase();
        format!("perf/flamegraph-{name}-p{}.svg", load.pipeline).into()
    });
    let samples = draw(&fold(&data, scratch, Path::new(&program.command[0]))?, &title, &out)?;
    println!("wrote {} ({samples} samples)", out.display());
    Ok(())
}

fn record(pid: u32, data: &Path, seconds: f64) -> Result<Child, Failure> {
    Command::new("perf")
        .args(["record", "--quiet", "--freq", "1999", "--call-graph", "fp", "--pid"])
        .arg(pid.to_string())
        .arg("--output")
        .arg(data)
        .args(["--", "sleep", &seconds.to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .map_err(Failure::io("starting perf record"))
}

fn wait(mut child: Child, name: &str) -> Result<(), Failure> {
    let status = child.wait().map_err(Failure::io(format!("waiting for {name}")))?;
    if status.success() {
        Ok(())
    } else {
        Err(Failure::tool(name, format!("failed with {status}")))
    }
}

/// Converts the perf recording `data` to folded stacks: one line per stack, ending with its sample
/// count. Inlined functions are resolved from the binary `program`. `scratch` is a directory for an
/// intermediate file.
fn fold(data: &Path, scratch: &Path, program: &Path) -> Result<Vec<u8>, Failure> {
    let stacks_path = scratch.join("perf.stacks");
    let stacks = fs::File::create(&stacks_path).map_err(Failure::path("creating", &stacks_path))?;
    let script = Command::new("perf")
        .args(["script", "--fields", "comm,pid,tid,time,event,ip,sym,dso", "--input"])
        .arg(data)
        .stdin(Stdio::null())
        .stdout(stacks)
        .stderr(Stdio::null())
        .spawn()
        .map_err(Failure::io("starting perf script"))?;
    wait(script, "perf script")?;
    let stacks = fs::File::open(&stacks_path).map_err(Failure::path("opening", &stacks_path))?;
    let mut expanded = Vec::new();
    InlineResolver::open(program)?
        .expand(BufReader::new(stacks), &mut expanded)
        .map_err(Failure::path("reading", &stacks_path))?;
    fold_stacks(&*expanded)
}

fn fold_stacks(stacks: impl std::io::BufRead) -> Result<Vec<u8>, Failure> {
    let mut options = FoldOptions::default();
    options.annotate_kernel = true;
    let mut folded = Vec::new();
    Folder::from(options)
        .collapse(stacks, &mut folded)
        .map_err(Failure::io("folding the stacks"))?;
    Ok(folded)
}

fn draw(folded: &[u8], title: &str, out: &Path) -> Result<u64, Failure> {
    let text = String::from_utf8_lossy(folded);
    let samples = count_samples(&text);
    if samples == 0 {
        return Err(Failure::tool("perf", "no samples were recorded"));
    }
    let mut options = DrawOptions::default();
    options.title = title.to_owned();
    // This palette draws kernel functions in orange, Rust functions in yellow and others in red.
    options.colors = Palette::Multi(MultiPalette::Java);
    options.count_name = "samples".to_owned();
    options.notes = format!("{}, kernel {}", machine::today(), machine::Machine::describe().kernel);
    let mut picture = Vec::new();
    flamegraph::from_lines(&mut options, text.lines(), &mut picture)
        .map_err(Failure::io("drawing the flame graph"))?;
    fs::write(out, picture).map_err(Failure::path("writing", out))?;
    Ok(samples)
}

/// Returns the total number of profiler samples in `folded`, which has one call stack per line,
/// followed by its sample count.
fn count_samples(folded: &str) -> u64 {
    folded.lines().filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STACKS: &str = "\
ringfort 4242/4242 12.500000: cycles:
\tffffffff81000001 __sys_sendmsg ([kernel.kallsyms])
\t    55d000001000 ringfort_net::round (/x/ringfort)
\t    55d000000800 main (/x/ringfort)

ringfort 4242/4242 12.501000: cycles:
\t    55d000001000 ringfort_net::round (/x/ringfort)
\t    55d000000800 main (/x/ringfort)

";

    #[test]
    fn stacks_are_folded_with_the_root_first_and_the_kernel_marked() {
        let folded = String::from_utf8(fold_stacks(STACKS.as_bytes()).unwrap()).unwrap();
        assert!(
            folded.contains("ringfort;main;ringfort_net::round;__sys_sendmsg_[k] 1"),
            "{folded}"
        );
        assert_eq!(count_samples(&folded), 2);
    }

    #[test]
    fn empty_recording_is_an_error_and_writes_no_file() {
        let out = std::env::temp_dir().join("ringfort-perf-no-picture.svg");
        assert!(draw(b"", "title", &out).is_err());
        assert!(!out.exists());
    }
}
