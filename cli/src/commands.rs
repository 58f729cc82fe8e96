//! The list of commands and their dispatch. Each resource has its own module.

mod billing;
mod cluster;
mod compute;
mod context;
mod csv;
pub mod identity;
mod label;
mod network;
mod shell;
mod site;
mod storage;
mod watch;

use clap::Subcommand;
use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_client::instance::PowerAction::{Reboot, Start, Stop};

use self::compute::{guest_access, instance};
use crate::args::{Cli, Global};
use crate::config::Locations;
use crate::names;
use crate::output::Output;

#[derive(Debug, Subcommand)]
pub enum Command {
    Init(cluster::init::args::Init),
    Up(cluster::up::args::Up),
    Down(cluster::up::args::Down),
    InstallPackages(cluster::install_packages::InstallPackages),
    /// Show controllers, nodes, instances, the bill so far, and what is wrong.
    Status,
    Launch(instance::args::Launch),
    Clone(instance::args::Clone),
    #[command(visible_alias = "ls")]
    List(instance::args::List),
    Show(instance::args::Show),
    Identity(instance::args::Identity),
    /// Start stopped or failed instances.
    Start(instance::args::Change),
    /// Stop instances, keeping their disks and addresses.
    ///
    /// Requests a shutdown, and forces the instance off after 30 s. Billing ends
    /// when the request is committed.
    Stop(instance::args::ForceChange),
    /// Shut instances down and boot them again on the same host.
    Reboot(instance::args::ForceChange),
    #[command(flatten)]
    Sleep(compute::sleep::Verb),
    /// Start instances and put them to sleep at set times of the week.
    #[command(subcommand)]
    Timetable(compute::timetable::Verb),
    Resize(compute::resize::Resize),
    Rename(compute::update::Rename),
    Update(compute::update::Update),
    Rebuild(compute::update::Rebuild),
    #[command(flatten)]
    Vm(Vm),
    Label(label::Label),
    Top(compute::top::Top),
    /// Delete instances and their disks.
    ///
    /// Accepted in every state unless the instance is protected. Billing ends
    /// when the request is committed. Volumes are kept, except those from
    /// `--new-volume` or with `--delete-with-instance`.
    #[command(visible_alias = "rm")]
    Delete(instance::args::Delete),
    Ssh(guest_access::ssh::args::Ssh),
    Exec(guest_access::exec::args::Exec),
    Cp(guest_access::cp::args::Cp),
    Console(instance::args::Console),
    Scp(guest_access::ssh::args::Scp),
    Logs(instance::args::Logs),
    PortForward(guest_access::port_forward::PortForward),
    SshConfig(guest_access::ssh::config::SshConfig),
    Inventory(guest_access::ssh::inventory::Inventory),
    #[command(flatten)]
    People(People),
    Why(cluster::event::args::Why),
    Explain(cluster::event::args::Explain),
    Events(cluster::event::args::Events),
    Watch(cluster::event::args::Watch),
    Bill(billing::bill::args::Bill),
    /// List, download and correct invoices, and set their details.
    #[command(subcommand, arg_required_else_help = true)]
    Invoice(billing::invoice::args::Invoice),
    /// Limit the project's monthly spending.
    #[command(subcommand, arg_required_else_help = true)]
    Budget(billing::budget::args::Budget),
    /// Show and manage the project's credit.
    #[command(subcommand, arg_required_else_help = true)]
    Credit(billing::budget::args::Credit),
    /// Show and change prices.
    #[command(subcommand, arg_required_else_help = true)]
    Price(billing::price::args::Price),
    /// Get notified of budget thresholds, invoices and problems.
    #[command(subcommand, arg_required_else_help = true)]
    Webhook(site::webhook::args::Webhook),
    /// Keep a number of identical, healthy instances running.
    #[command(subcommand, arg_required_else_help = true)]
    ScalingGroup(compute::scaling_group::args::ScalingGroup),
    Scale(compute::scaling_group::args::Scale),
    /// Build, import, share and export images.
    #[command(subcommand, arg_required_else_help = true)]
    Image(storage::image::args::Image),
    /// Create and restore snapshots of instances' disks.
    #[command(subcommand, arg_required_else_help = true)]
    Snapshot(storage::snapshot::args::Snapshot),
    #[command(flatten)]
    Disks(Disks),
    /// List, create and retire instance types.
    #[command(subcommand, arg_required_else_help = true)]
    Type(compute::instance_type::args::Type),
    /// Manage the SSH keys that are installed in instances.
    #[command(subcommand, arg_required_else_help = true)]
    SshKey(identity::ssh_key::args::SshKey),
    #[command(flatten)]
    Networks(network::dispatch::Networks),
    /// Manage firewall rules.
    #[command(subcommand, arg_required_else_help = true)]
    SecurityGroup(network::security_group::args::SecurityGroup),
    /// Manage elastic (public) addresses.
    #[command(subcommand, arg_required_else_help = true)]
    Address(network::address::args::Address),
    /// Manage load balancers.
    #[command(subcommand, arg_required_else_help = true)]
    LoadBalancer(network::load_balancer::args::LoadBalancer),
    ExplainPath(network::network::args::ExplainPath),
    /// Manage projects and their quotas.
    #[command(subcommand, arg_required_else_help = true)]
    Project(identity::project::args::Project),
    /// Manage users, service accounts and their roles.
    #[command(subcommand, arg_required_else_help = true)]
    Principal(identity::principal::args::Principal),
    /// Manage API access keys.
    #[command(subcommand, arg_required_else_help = true)]
    AccessKey(identity::principal::args::AccessKey),
    /// Show your identity and roles.
    #[command(name = "whoami")]
    WhoAmI,
    /// Add, inspect, drain and remove hosts.
    #[command(subcommand, arg_required_else_help = true)]
    Node(cluster::node::args::Node),
    /// Manage controllers, certificates and backups.
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(cluster::cluster::args::Cluster),
    #[command(flatten)]
    Local(Local),
    Doctor(cluster::doctor::args::Doctor),
    Join(cluster::join::args::Join),
    #[command(hide = true)]
    Tunnel(guest_access::ssh::args::Tunnel),
}

// The commands that keep, copy and move disks. No doc comment: clap would show it as the program's.
#[derive(Debug, Subcommand)]
pub enum Disks {
    /// Manage disks that outlive instances.
    #[command(subcommand, arg_required_else_help = true)]
    Volume(storage::volume::args::Volume),
    /// Back up and restore instances' disks and volumes.
    #[command(subcommand, arg_required_else_help = true)]
    Backup(storage::backup::args::Backup),
    Restore(storage::restore::Restore),
    Move(compute::move_instance::MoveArgs),
    /// Follow and cancel moves, backups and restores.
    #[command(subcommand, arg_required_else_help = true)]
    Operation(cluster::operation::OperationCommand),
}

#[derive(Debug, Subcommand)]
pub enum Vm {
    Screen(guest_access::screen::Screen),
    Screenshot(guest_access::screen::Screenshot),
    Password(guest_access::password::Password),
    Rescue(compute::rescue::Rescue),
    Unrescue(compute::rescue::Unrescue),
    #[command(subcommand)]
    Cd(compute::cd::Cd),
}

// The commands about people, and the site that they use.
#[derive(Debug, Subcommand)]
pub enum People {
    Login(identity::login::Login),
    /// End the login of `cloudctl login URL`.
    Logout,
    Invite(identity::person::Invite),
    /// Manage projects that get their quota, money and limits from yours.
    #[command(subcommand, arg_required_else_help = true)]
    Child(identity::child::args::Child),
    /// Give each person of a roster a server, and manage them together.
    #[command(subcommand, arg_required_else_help = true)]
    Class(identity::class::args::Class),
    /// List and remove members, and help them log in.
    #[command(subcommand, arg_required_else_help = true)]
    User(identity::person::User),
    /// List, suspend and resume customers.
    #[command(subcommand, arg_required_else_help = true)]
    Customer(billing::customer::Customer),
    /// Set the service's name, certificate, mail server and single sign-on.
    #[command(subcommand, arg_required_else_help = true)]
    Site(site::site::Site),
    /// List, retry and test the mail to customers.
    #[command(subcommand, arg_required_else_help = true)]
    Mail(site::mail::Mail),
}

// The commands about this client and others.
#[derive(Debug, Subcommand)]
pub enum Local {
    Web(site::web::Web),
    /// Set up the AWS CLI, Terraform and SDKs for the EC2 endpoint.
    #[command(subcommand, arg_required_else_help = true)]
    Aws(site::aws::args::Aws),
    /// Show and delete the launch templates of AWS tools.
    #[command(subcommand, arg_required_else_help = true)]
    LaunchTemplate(compute::launch_template::Verb),
    /// Manage the clusters that this client knows.
    #[command(subcommand, arg_required_else_help = true)]
    Context(context::args::Context),
    Completion(shell::args::Completion),
    Man(shell::args::Man),
    Help(crate::help::Help),
}

impl Command {
    /// Whether it talks to the cluster of the current context.
    fn uses_context(&self) -> bool {
        !matches!(
            self,
            Self::Init(_)
                | Self::Up(_)
                | Self::Down(_)
                | Self::Join(_)
                | Self::InstallPackages(_)
                | Self::Local(
                    Local::Context(_) | Local::Completion(_) | Local::Man(_) | Local::Help(_)
                )
        )
    }
}

pub struct App {
    pub global: Global,
    pub output: Output,
}

impl App {
    pub fn client(&self) -> Result<Client> {
        crate::client::open(&self.global)
    }

    pub fn locations(&self) -> Result<Locations> {
        Locations::from_options(&self.global)
    }

    pub fn cloud_dir(&self) -> Result<std::path::PathBuf> {
        crate::config::cloud_dir(&self.global)
    }

    /// Returns the output format of the flag, or else of the context. A broken context is ignored
    /// here, and reported by the command that needs it.
    fn format(global: &Global) -> crate::args::Format {
        let configured = || {
            Locations::from_options(global)
                .and_then(|locations| locations.read())
                .ok()?
                .output
        };
        global.output.or_else(configured).unwrap_or_default()
    }
}

/// Runs one command; the number is the exit code of the process.
pub async fn run(cli: Cli) -> Result<u8> {
    let app = App {
        output: Output::new(App::format(&cli.global)),
        global: cli.global,
    };
    if !csv::is_exempt(&cli.command) {
        app.output.refuse_csv()?;
    }
    let uses_context = cli.command.uses_context();
    if uses_context {
        cluster::cluster::certificate::renew_if_due(&app.global).await;
    }
    let result = dispatch(&app, cli.command).await;
    if uses_context {
        cluster::cluster::certificate::follow_ca(&app.global).await;
    }
    match result {
        Err(error) if error.exit() == Exit::NotFound => Err(suggest(&app, error).await),
        other => other,
    }
}

/// Adds the closest existing name as a hint.
async fn suggest(app: &App, error: Error) -> Error {
    let Some(subject) = error.subject().cloned() else {
        return error;
    };
    let existing = names::list(&app.global, &subject.kind).await;
    match names::nearest(&subject.name, &existing) {
        Some(name) => error.hint(format!("did you mean `{name}`?")),
        None => error,
    }
}

async fn dispatch(app: &App, command: Command) -> Result<u8> {
    match command {
        Command::Ssh(args) => return guest_access::ssh::run(app, args).await,
        Command::Exec(args) => return guest_access::exec::run(app, args).await,
        Command::Scp(args) => return guest_access::scp::run(app, args).await,
        Command::Bill(args) => return billing::bill::run(app, args).await,
        Command::Doctor(args) => return cluster::doctor::run(app, &args).await,
        Command::Cp(args) => guest_access::cp::run(app, args).await?,
        Command::Init(args) => cluster::init::run(app, args).await?,
        Command::InstallPackages(args) => cluster::install_packages::run(&args)?,
        Command::Up(args) => cluster::up::run(app, args).await?,
        Command::Down(args) => cluster::up::down(app, &args).await?,
        Command::Status => cluster::status::run(app).await?,
        Command::Launch(args) => return launch(app, args).await,
        Command::Clone(args) => compute::clone::run(app, args).await?,
        Command::Identity(args) => compute::identity::run(app, args).await?,
        Command::List(args) => instance::list(app, args).await?,
        Command::Show(args) => instance::show(app, args).await?,
        Command::Start(args) => instance::change(app, Start, args, false).await?,
        Command::Delete(args) => instance::delete(app, args).await?,
        Command::Stop(args) => instance::change(app, Stop, args.change, args.force).await?,
        Command::Reboot(args) => instance::change(app, Reboot, args.change, args.force).await?,
        Command::Sleep(verb) => compute::sleep::run(app, verb).await?,
        Command::Timetable(verb) => compute::timetable::run(app, verb).await?,
        Command::Rename(args) => compute::update::rename(app, args).await?,
        Command::Update(args) => compute::update::update(app, args).await?,
        Command::Rebuild(args) => compute::update::rebuild(app, args).await?,
        Command::Label(args) => label::run(app, args).await?,
        Command::Top(args) => compute::top::run(app, args).await?,
        Command::PortForward(args) => guest_access::port_forward::run(app, args).await?,
        Command::SshConfig(args) => guest_access::ssh::config::run(app, args).await?,
        Command::Inventory(args) => guest_access::ssh::inventory::run(app, args).await?,
        Command::People(command) => dispatch_people(app, command).await?,
        Command::Resize(args) => compute::resize::run(app, args).await?,
        Command::Console(args) => guest_access::console::run(app, args).await?,
        Command::Vm(command) => dispatch_vm(app, command).await?,
        Command::Logs(args) => guest_access::logs::run(app, args).await?,
        Command::ScalingGroup(verb) => compute::scaling_group::run(app, verb).await?,
        Command::Scale(args) => compute::scaling_group::scale(app, args).await?,
        Command::Image(verb) => storage::image::run(app, verb).await?,
        Command::Snapshot(verb) => storage::snapshot::run(app, verb).await?,
        Command::Disks(command) => dispatch_disks(app, command).await?,
        Command::Type(verb) => compute::instance_type::run(app, verb).await?,
        Command::Invoice(verb) => billing::invoice::run(app, verb).await?,
        Command::Budget(verb) => billing::budget::run(app, verb).await?,
        Command::Credit(verb) => billing::budget::credit(app, verb).await?,
        Command::Price(verb) => billing::price::run(app, verb).await?,
        Command::Webhook(verb) => site::webhook::run(app, verb).await?,
        Command::SshKey(verb) => identity::ssh_key::run(app, verb).await?,
        Command::Node(verb) => cluster::node::run(app, verb).await?,
        Command::Cluster(verb) => cluster::cluster::run(app, verb).await?,
        Command::Why(args) => compute::why::run(app, args).await?,
        Command::Explain(args) => compute::explain::run(app, args).await?,
        Command::Events(args) => cluster::event::run(app, args).await?,
        Command::Watch(args) => watch::run(app, args).await?,
        Command::Networks(command) => network::dispatch::run(app, command).await?,
        Command::SecurityGroup(verb) => network::security_group::run(app, verb).await?,
        Command::Address(verb) => network::address::run(app, verb).await?,
        Command::LoadBalancer(verb) => network::load_balancer::run(app, verb).await?,
        Command::ExplainPath(args) => network::path::run(app, args).await?,
        Command::Project(verb) => identity::project::run(app, verb).await?,
        Command::Principal(verb) => identity::principal::run(app, verb).await?,
        Command::AccessKey(verb) => identity::access_key::run(app, verb).await?,
        Command::WhoAmI => identity::whoami::run(app).await?,
        Command::Local(command) => dispatch_local(app, command).await?,
        Command::Join(args) => cluster::join::run(app, args).await?,
        Command::Tunnel(args) => guest_access::tunnel::run(app, args).await?,
    }
    Ok(0)
}

async fn launch(app: &App, args: instance::args::Launch) -> Result<u8> {
    if args.dry_run {
        return compute::preview::run(app, args).await;
    }
    compute::launch::run(app, args).await.map(|()| 0)
}

async fn dispatch_vm(app: &App, command: Vm) -> Result<()> {
    match command {
        Vm::Screen(args) => guest_access::screen::run(app, args).await,
        Vm::Screenshot(args) => guest_access::screen::screenshot(app, args).await,
        Vm::Password(args) => guest_access::password::run(app, args).await,
        Vm::Rescue(args) => compute::rescue::begin(app, args).await,
        Vm::Unrescue(args) => compute::rescue::end(app, args).await,
        Vm::Cd(verb) => compute::cd::run(app, verb).await,
    }
}

async fn dispatch_local(app: &App, command: Local) -> Result<()> {
    match command {
        Local::Web(args) => site::web::run(app, args).await,
        Local::LaunchTemplate(verb) => compute::launch_template::run(app, verb).await,
        Local::Aws(verb) => site::aws::run(app, verb).await,
        Local::Context(verb) => context::run(app, verb),
        Local::Completion(args) => shell::completion(&args),
        Local::Man(args) => shell::man(&args),
        Local::Help(args) => crate::output::print(&crate::help::page(&args)?),
    }
}

async fn dispatch_disks(app: &App, command: Disks) -> Result<()> {
    match command {
        Disks::Volume(verb) => storage::volume::run(app, verb).await,
        Disks::Backup(verb) => storage::backup::run(app, verb).await,
        Disks::Restore(args) => storage::restore::run(app, args).await,
        Disks::Move(args) => compute::move_instance::run(app, args).await,
        Disks::Operation(verb) => cluster::operation::run(app, verb).await,
    }
}

async fn dispatch_people(app: &App, command: People) -> Result<()> {
    match command {
        People::Login(args) => identity::login::run(app, args).await,
        People::Logout => identity::login::log_out(app, &app.client()?).await,
        People::Invite(args) => identity::person::invite(app, app.client()?, args).await,
        People::Child(verb) => identity::child::run(app, &app.client()?, verb).await,
        People::Class(verb) => identity::class::run(app, &app.client()?, verb).await,
        People::User(verb) => identity::person::run(app, &app.client()?, verb).await,
        People::Customer(verb) => billing::customer::run(app, &app.client()?, verb).await,
        People::Site(verb) => site::site::run(app, &app.client()?, verb).await,
        People::Mail(verb) => site::mail::run(app, &app.client()?, verb).await,
    }
}
