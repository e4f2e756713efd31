//! The lower limit of a request's cost without pipelining: GET and SET compared with a responder
//! (`net/examples/pong.rs`), which has Ringfort's I/O driver but no parser and no store.

use std::env;
use std::path::PathBuf;

use crate::compare::{Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::generator;
use crate::keys::{KeyShape, fill};
use crate::plain_server::PlainServer;
use crate::tools::{Load, Operation};

const BUILD_RESPONDER: &str = "cargo build --profile dist -p ringfort-net --example pong";
/// How long each responder spins before it sleeps. The second is the default of `io-spin-us`.
const RESPONDER_SPINS_US: [u32; 2] = [0, 50];
const VALUE_BYTES: usize = 64;

/// Unpipelined GET and SET, compared with a responder that neither parses nor stores.
#[derive(clap::Args)]
pub struct Limit {
    /// The responder [default: examples/pong next to this program].
    #[arg(long, value_name = "PATH")]
    responder: Option<PathBuf>,
    /// Numbers of connections to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 50])]
    connections: Vec<usize>,
}

impl Scenario for Limit {
    const NAME: &str = "limit";
    const TITLE: &str = "The limit without pipelining";
    const ROUNDS: (usize, usize) = (5, 1);
    const SECONDS: (f64, f64) = (1.5, 0.3);
    const PARTS: &[&str] = &["get", "set"];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "Servers run with one worker on CPU {}, and are restarted in each round. The built-in \
             load generator runs on CPU {} for {} s, without pipelining, with {VALUE_BYTES}-byte \
             values over {} existing keys.\n\n\
             The responder (`net/examples/pong.rs`) uses Ringfort's I/O driver and receives the same \
             requests. It answers each with `+PONG`, which is shorter than a GET's reply. Its CPU \
             time is the cost of the kernel and the driver, and Ringfort's excess over it is the cost \
             of everything else. Spinning trades CPU time for latency, so the responder runs both \
             with and without it.",
            setup.server_cpu,
            setup.load_cpu,
            setup.seconds,
            key_count(setup),
        )
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        let path = self.responder_path();
        if !path.is_file() {
            let reason = format!("{} is missing; run '{BUILD_RESPONDER}'", path.display());
            return Err(Failure::Setup(reason));
        }
        let mut labels = setup.check_servers()?;
        labels.extend(RESPONDER_SPINS_US.map(|spin_us| format!("responder, {spin_us} µs spin")));
        Ok(labels)
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let keys = key_count(setup);
        let mut endpoints = Vec::new();
        let mut servers = Vec::new();
        for program in &setup.programs {
            let server = setup.start(program, &[])?;
            fill(&mut server.client()?, KeyShape::Benchmark, keys, VALUE_BYTES)?;
            endpoints.push(Endpoint { port: server.port, pid: server.pid });
            servers.push(server);
        }
        let mut responders = Vec::new();
        for spin_us in RESPONDER_SPINS_US {
            let arguments = format!("PORT {spin_us}");
            let responder = PlainServer::start(setup, &self.responder_path(), &arguments)?;
            endpoints.push(Endpoint { port: responder.port, pid: responder.pid() });
            responders.push(responder);
        }
        for operation in Operation::ALL {
            if !setup.includes(&operation.name().to_lowercase()) {
                continue;
            }
            for &connections in &self.connections {
                let load =
                    Load { operation, pipeline: 1, connections, value_bytes: VALUE_BYTES, keys };
                round.interleave_columns("Results", endpoints.len(), |column| {
                    endpoints[column].measure(setup, &load.clamped())
                });
            }
        }
        Ok(())
    }
}

impl Limit {
    fn responder_path(&self) -> PathBuf {
        let sibling = || env::current_exe().unwrap_or_default().with_file_name("examples/pong");
        self.responder.clone().unwrap_or_else(sibling)
    }
}

fn key_count(setup: &Setup) -> u64 {
    setup.pick(1_000_000, 100_000)
}

/// The port and the process of a running server or responder.
struct Endpoint {
    port: u16,
    pid: u32,
}

impl Endpoint {
    fn measure(&self, setup: &Setup, load: &Load) -> Measurement {
        let window = setup.window();
        let result = generator::run(load, self.port, Some(self.pid), window / 8, window)?;
        let plural = if load.connections == 1 { "" } else { "s" };
        let label = format!("{}, {} connection{plural}", load.operation.name(), load.connections);
        Ok(Figure::of_load(&label, result.requests_per_second, result.cpu_us()?))
    }
}
