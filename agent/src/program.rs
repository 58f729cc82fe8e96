//! Parses the arguments, enters a network namespace if one is given, and starts the async runtime.
//!
//! A future is compiled in the crate that polls it. In `main.rs`, this code would compile the
//! library's generic functions a second time.

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use nube_telemetry::log::{Format, start};
use nube_telemetry::trace::Exporter;

use crate::args::{Args, Command, Testbed};
use crate::config::Config;
use crate::health::check;
use crate::log::FILTER;
use crate::runtime::container;
use crate::runtime::container::fork_server;
use crate::runtime::qemu::guest_agent;
use crate::sandbox::fencer;
use crate::{host, log, run};

pub fn main() -> ExitCode {
    let args = Args::parse();
    if matches!(args.command, Command::KvmProbe) {
        // This comes before anything else, because the process may hang and be killed.
        return host::accelerator::probe_child();
    }
    // These helpers run without logging and without the umask below.
    match args.command {
        Command::Fencer { pid, extension_ms } => return fencer::run(pid, extension_ms),
        Command::Containers => return fork_server::run(),
        Command::Exec { order } => return container::exec_helper::run(order),
        Command::Files { order } => return container::files_helper::run(order),
        Command::Unpack => return container::base::run(),
        Command::Pack {
            ref image,
            first_uid,
        } => return container::pack::run(image, first_uid),
        Command::Thaw => return container::freeze::run(),
        Command::ThawMachine => return guest_agent::freeze::run(),
        _ => {}
    }
    // Logs, disks and records are private to root, whatever the inherited umask. Files for guest
    // uids get an explicit mode.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    match execute(args.command, args.log_format) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{}", log::chain(error.as_ref()));
            ExitCode::FAILURE
        }
    }
}

fn execute(command: Command, format: Format) -> anyhow::Result<()> {
    let start_logging = || start(format, FILTER, None);
    match command {
        Command::Run { config, netns } => {
            // Logging depends on the configuration; if that fails to load, use the defaults.
            let config = Config::load(&config).inspect_err(|_| drop(start_logging()))?;
            let outer_namespace = File::open("/proc/thread-self/ns/net")?;
            if let Some(name) = &netns {
                // This comes before the runtime starts its threads, which inherit the namespace.
                host::namespace::enter(name)
                    .with_context(|| format!("cannot enter network namespace `{name}`"))?;
            }
            // rustls needs its crypto provider before the first connection.
            if rustls::crypto::ring::default_provider()
                .install_default()
                .is_err()
            {
                anyhow::bail!("a TLS implementation was chosen already");
            }
            match run_logged(config, format)? {
                run::Exit::Signal => Ok(()),
                run::Exit::DirectoryReplaced => Err(start_again(&outer_namespace)),
            }
        }
        Command::Clean {
            config,
            netns,
            keep_disks,
            retire_id,
            grace,
        } => {
            let keep_disks = keep_disks.then_some(Duration::from_secs(grace.into()));
            drop(start_logging());
            let config = Config::load(&config)?;
            for line in block_on(run::clean(&config, netns, keep_disks, retire_id))? {
                println!("{line}");
            }
            Ok(())
        }
        Command::Check { qemu } => {
            drop(start_logging());
            let problems = block_on(async { Ok(check::host(&qemu, false).await) })?;
            println!("{}", serde_json::to_string_pretty(&problems)?);
            Ok(())
        }
        Command::Testbed(command) => {
            drop(start_logging());
            testbed(command)
        }
        // `main` handles these.
        Command::KvmProbe
        | Command::Fencer { .. }
        | Command::Containers
        | Command::Exec { .. }
        | Command::Files { .. }
        | Command::Unpack
        | Command::Pack { .. }
        | Command::Thaw
        | Command::ThawMachine => Ok(()),
    }
}

/// Replaces this process with a new agent, in the network namespace in which it began. A trial
/// cluster has no service manager that would do so. Returns only after an error.
fn start_again(outer_namespace: &File) -> anyhow::Error {
    let network = Some(LinkNameSpaceType::Network);
    if let Err(error) = move_into_link_name_space(outer_namespace.as_fd(), network) {
        return error.into();
    }
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    std::process::Command::new(program)
        .args(arguments)
        .exec()
        .into()
}

/// Runs the agent with logging and, if configured, trace export.
fn run_logged(config: Config, format: Format) -> anyhow::Result<run::Exit> {
    block_on(async {
        let endpoint = config.otlp_endpoint.as_deref();
        let instance = || config.node_id.to_string();
        let exporter = endpoint.map(|to| Exporter::start(to, "cloud-agent", instance()));
        // An exporter's failure is returned only after logging has started, so that it is logged.
        let (exporter, failed) = match exporter.transpose() {
            Ok(exporter) => (exporter, None),
            Err(error) => (None, Some(error)),
        };
        // Dropping it flushes the last spans.
        let _exporter = start(format, FILTER, exporter);
        match failed {
            Some(error) => Err(error),
            None => run::run(config).await,
        }
    })
}

fn testbed(command: Testbed) -> anyhow::Result<()> {
    let hosts = match command {
        Testbed::Create {
            cluster,
            subnet,
            nodes,
        } => crate::network::testbed::create(&cluster, &nodes, subnet)?,
        Testbed::Show { cluster } => crate::network::testbed::hosts(&cluster)?,
        Testbed::Delete { cluster } => return Ok(crate::network::testbed::delete(&cluster)?),
    };
    println!("{}", serde_json::to_string_pretty(&hosts)?);
    Ok(())
}

fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let done = runtime.block_on(work);
    runtime.shutdown_timeout(run::SHUTDOWN);
    done
}
