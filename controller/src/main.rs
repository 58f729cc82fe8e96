//! `cloud-controller`: one replica of the control plane.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Parser, Subcommand};
use nube_controller::setup::{accept_ca, backup, bootstrap, certify, migrate, restore};
use nube_controller::{config, server};
use nube_telemetry::log;
use nube_telemetry::trace::Exporter;

/// glibc's allocator slows down badly when millions of rows are freed, as in closing a month.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// One replica of Nube's control plane.
#[derive(Parser)]
#[command(name = "cloud-controller", version = nube_os::version::text(), about)]
struct Args {
    #[command(subcommand)]
    command: Command,
    /// Format of the log lines on standard error.
    #[arg(long, global = true, value_enum, default_value = "text")]
    log_format: log::Format,
}

/// The default log filter. `object_store` would log every retry, and its callers already report the
/// final result.
const FILTER: log::Filter = log::Filter {
    default: "info,raft=warn,object_store=warn",
};

#[derive(Subcommand)]
enum Command {
    /// Runs the controller until SIGTERM.
    Run {
        /// `controller.toml`, as `bootstrap` wrote it.
        #[arg(long)]
        config: PathBuf,
    },
    /// Creates the CA, certificates, secrets and configuration files of a new cluster.
    Bootstrap(bootstrap::Args),
    /// Issues new certificates for nodes of a bootstrapped cluster whose certificates have expired.
    /// A running agent renews its own.
    Certify(certify::Args),
    /// Issues an operator certificate with the CA's key. Use it if the last one has expired, or was
    /// lost or revoked.
    CertifyOperator(certify::OperatorArgs),
    /// Stores a new CA after the old one's key has leaked. Run it on every controller.
    AcceptCa(accept_ca::Args),
    /// Creates a new cluster from a backup.
    Restore(restore::Args),
    /// Creates a backup file from the data of a stopped controller. Use it if the cluster has lost
    /// its quorum.
    BackupOffline(backup::OfflineArgs),
    /// Verifies a backup file and prints a summary of its contents as JSON.
    BackupShow {
        /// The backup file, or the target of a schedule.
        file: PathBuf,
        /// The cluster's secret, which finds its backups in a target.
        #[arg(long)]
        cluster_secret: Option<PathBuf>,
        /// Fail if a controller below this directory knows that the secret has leaked.
        #[arg(long, value_name = "DIR", requires = "cluster_secret")]
        replaces: Option<PathBuf>,
        #[command(flatten)]
        target: restore::source::TargetArgs,
    },
    /// Checks that this release can open or migrate a stopped controller's data.
    CheckData(migrate::CheckArgs),
}

fn main() -> ExitCode {
    match execute(Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        // Returning the error from `main` would print a backtrace if RUST_BACKTRACE is set.
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn execute(args: Args) -> anyhow::Result<()> {
    // Other users of the host must not read the log, store, images or configuration.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    // Must precede any TLS use: rustls panics if it has to choose between providers.
    if rustls::crypto::ring::default_provider()
        .install_default()
        .is_err()
    {
        anyhow::bail!("another TLS provider is installed already");
    }
    if !matches!(args.command, Command::Run { .. }) {
        // These commands export no traces.
        drop(log::start(args.log_format, FILTER, None));
    }
    match args.command {
        Command::Bootstrap(args) => bootstrap::run(&args),
        Command::Certify(args) => certify::run(&args),
        Command::CertifyOperator(args) => certify::operator(&args),
        Command::AcceptCa(args) => accept_ca::run(&args),
        Command::Restore(args) => restore::run(&args),
        Command::BackupOffline(args) => backup::offline(&args),
        Command::BackupShow {
            file,
            cluster_secret,
            replaces,
            target,
        } => restore::show(
            &file,
            cluster_secret.as_deref(),
            replaces.as_deref(),
            &target,
        ),
        Command::CheckData(args) => migrate::check(&args),
        Command::Run { config } => {
            let config = config::Config::load(&config)
                .with_context(|| format!("reading {}", config.display()))?;
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .thread_stack_size(nube_consensus::STACK_BYTES)
                .enable_all()
                .build()?;
            // Dropped after the server and before the runtime, to flush the remaining spans.
            let _exporter = {
                let _entered = runtime.enter();
                log::start(args.log_format, FILTER, exporter(&config)?)
            };
            server::run(&runtime, config)
        }
    }
}

fn exporter(config: &config::Config) -> anyhow::Result<Option<Exporter>> {
    let endpoint = config.otlp_endpoint.as_deref();
    let start = |endpoint| Exporter::start(endpoint, "cloud-controller", config.id.to_string());
    endpoint.map(start).transpose()
}
