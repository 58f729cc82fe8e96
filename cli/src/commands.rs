//! The list of commands and their dispatch. Each resource has its own module.

mod access_key;
mod address;
mod aws;
mod backup;
mod behavior;
mod bill;
mod budget;
mod cd;
mod clone;
mod cluster;
mod console;
mod context;
mod cp;
mod csv;
mod customer;
mod doctor;
mod event;
mod exec;
mod explain;
mod expose;
mod hardware;
mod identity;
pub(crate) mod image;
mod init;
mod install_packages;
mod instance;
mod instance_type;
mod invoice;
mod join;
mod label;
mod launch;
mod launch_template;
pub(crate) mod load_balancer;
mod login;
mod logs;
mod mail;
mod member;
mod move_instance;
mod nat_gateway;
mod network;
mod networks;
mod node;
mod operation;
mod password;
mod path;
mod port_forward;
mod prefix_list;
mod preview;
mod price;
mod principal;
mod project;
mod rescue;
mod resize;
mod route;
mod scaling_group;
mod scp;
mod screen;
mod security_group;
mod shell;
mod site;
mod sleep;
mod snapshot;
mod ssh;
pub mod ssh_key;
mod status;
mod subnet;
mod system;
mod terminal;
mod top;
mod tunnel;
mod up;
mod update;
mod uplink;
mod user;
mod volume;
mod watch;
mod web;
mod webhook;
mod whoami;
mod why;

use clap::Subcommand;
use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_client::instance::PowerAction::{Delete, Reboot, Start, Stop};

use crate::args::{Cli, Global};
use crate::config::Locations;
use crate::names;
use crate::output::Output;

/// The groups of `cloudctl --help`. A test checks that each command is in one.
pub const TOPICS: [(&str, &str); 11] = [
    (
        "Instance",
        "launch list show start stop reboot sleep wake resize rename update rebuild rescue unrescue clone move delete label top identity type",
    ),
    (
        "Guest access",
        "ssh scp exec cp console screen screenshot password logs port-forward ssh-key ssh-config inventory",
    ),
    ("Scaling", "scaling-group scale launch-template"),
    ("Image", "image snapshot"),
    ("Storage", "volume backup cd"),
    (
        "Network",
        "network subnet gateway nat-gateway route-table security-group prefix-list address expose \
         unexpose load-balancer explain-path uplink",
    ),
    (
        "Billing",
        "bill invoice budget credit price webhook customer",
    ),
    ("Project", "project invite user principal access-key whoami"),
    (
        "Diagnostic",
        "status doctor why explain events watch operation",
    ),
    (
        "Cluster",
        "init join up down node cluster site mail install-packages",
    ),
    ("Client", "web aws login logout context completion man"),
];

#[derive(Debug, Subcommand)]
pub enum Command {
    Init(init::args::Init),
    Up(up::args::Up),
    Down(up::args::Down),
    InstallPackages(install_packages::InstallPackages),
    /// Show controllers, nodes, instances and the bill so far.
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
    Sleep(sleep::Verb),
    Resize(resize::Resize),
    Rename(update::Rename),
    Update(update::Update),
    Rebuild(update::Rebuild),
    #[command(flatten)]
    Vm(Vm),
    Label(label::Label),
    Top(top::Top),
    /// Delete instances and their disks.
    ///
    /// Accepted in every state unless the instance is protected. Billing ends
    /// when the request is committed. Volumes are kept, except those from
    /// `--new-volume` or with `--delete-with-instance`.
    #[command(visible_alias = "rm")]
    Delete(instance::args::Change),
    Ssh(ssh::args::Ssh),
    Exec(exec::args::Exec),
    Cp(cp::args::Cp),
    Console(instance::args::Console),
    Scp(ssh::args::Scp),
    Logs(instance::args::Logs),
    PortForward(port_forward::PortForward),
    SshConfig(ssh::config::SshConfig),
    Inventory(ssh::inventory::Inventory),
    #[command(flatten)]
    People(People),
    Why(event::args::Why),
    Explain(event::args::Explain),
    Events(event::args::Events),
    Watch(event::args::Watch),
    Bill(bill::args::Bill),
    /// List, download and correct invoices, and set their details.
    #[command(subcommand, arg_required_else_help = true)]
    Invoice(invoice::args::Invoice),
    /// Limit the project's monthly spending.
    #[command(subcommand, arg_required_else_help = true)]
    Budget(budget::args::Budget),
    /// Show and manage the project's credit.
    #[command(subcommand, arg_required_else_help = true)]
    Credit(budget::args::Credit),
    /// Show and change prices.
    #[command(subcommand, arg_required_else_help = true)]
    Price(price::args::Price),
    /// Get notified of budget thresholds and invoices.
    #[command(subcommand, arg_required_else_help = true)]
    Webhook(webhook::args::Webhook),
    /// Keep a number of identical, healthy instances running.
    #[command(subcommand, arg_required_else_help = true)]
    ScalingGroup(scaling_group::args::ScalingGroup),
    Scale(scaling_group::args::Scale),
    /// Build, import, share and export images.
    #[command(subcommand, arg_required_else_help = true)]
    Image(image::args::Image),
    /// Create and restore snapshots of instances' disks.
    #[command(subcommand, arg_required_else_help = true)]
    Snapshot(snapshot::args::Snapshot),
    #[command(flatten)]
    Disks(Disks),
    /// List, create and retire instance types.
    #[command(subcommand, arg_required_else_help = true)]
    Type(instance_type::args::Type),
    /// Manage the SSH keys that are installed in instances.
    #[command(subcommand, arg_required_else_help = true)]
    SshKey(ssh_key::args::SshKey),
    #[command(flatten)]
    Networks(networks::Networks),
    /// Manage firewall rules.
    #[command(subcommand, arg_required_else_help = true)]
    SecurityGroup(security_group::args::SecurityGroup),
    /// Manage elastic (public) addresses.
    #[command(subcommand, arg_required_else_help = true)]
    Address(address::args::Address),
    /// Manage load balancers.
    #[command(subcommand, arg_required_else_help = true)]
    LoadBalancer(load_balancer::args::LoadBalancer),
    ExplainPath(network::args::ExplainPath),
    /// Manage projects and their quotas.
    #[command(subcommand, arg_required_else_help = true)]
    Project(project::args::Project),
    /// Manage users, service accounts and their roles.
    #[command(subcommand, arg_required_else_help = true)]
    Principal(principal::args::Principal),
    /// Manage API access keys.
    #[command(subcommand, arg_required_else_help = true)]
    AccessKey(principal::args::AccessKey),
    /// Show your identity and roles.
    #[command(name = "whoami")]
    WhoAmI,
    /// Add, inspect, drain and remove hosts.
    #[command(subcommand, arg_required_else_help = true)]
    Node(node::args::Node),
    /// Manage controllers, certificates and backups.
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(cluster::args::Cluster),
    #[command(flatten)]
    Local(Local),
    Doctor(doctor::args::Doctor),
    Join(join::args::Join),
    #[command(hide = true)]
    Tunnel(ssh::args::Tunnel),
}

// The commands that keep, copy and move disks. No doc comment: clap would show it as the program's.
#[derive(Debug, Subcommand)]
pub enum Disks {
    /// Manage disks that outlive instances.
    #[command(subcommand, arg_required_else_help = true)]
    Volume(volume::args::Volume),
    /// Back up and restore instances' disks and volumes.
    #[command(subcommand, arg_required_else_help = true)]
    Backup(backup::args::Backup),
    Move(move_instance::MoveArgs),
    /// Follow and cancel moves and backups.
    #[command(subcommand, arg_required_else_help = true)]
    Operation(operation::OperationCommand),
}

#[derive(Debug, Subcommand)]
pub enum Vm {
    Screen(screen::Screen),
    Screenshot(screen::Screenshot),
    Password(password::Password),
    Rescue(rescue::Rescue),
    Unrescue(rescue::Unrescue),
    #[command(subcommand)]
    Cd(cd::Cd),
}

// The commands about people, and the site that they use.
#[derive(Debug, Subcommand)]
pub enum People {
    Login(login::Login),
    /// End the login of `cloudctl login URL`.
    Logout,
    Invite(user::Invite),
    /// List and remove members, and help them log in.
    #[command(subcommand, arg_required_else_help = true)]
    User(user::User),
    /// List, suspend and resume customers.
    #[command(subcommand, arg_required_else_help = true)]
    Customer(customer::Customer),
    /// Set the service's name, certificate, mail server and single sign-on.
    #[command(subcommand, arg_required_else_help = true)]
    Site(site::Site),
    /// List, retry and test the mail to customers.
    #[command(subcommand, arg_required_else_help = true)]
    Mail(mail::Mail),
}

// The commands about this client and others.
#[derive(Debug, Subcommand)]
pub enum Local {
    Web(web::Web),
    /// Set up the AWS CLI, Terraform and SDKs for the EC2 endpoint.
    #[command(subcommand, arg_required_else_help = true)]
    Aws(aws::args::Aws),
    /// Show and delete the launch templates of AWS tools.
    #[command(subcommand, arg_required_else_help = true)]
    LaunchTemplate(launch_template::Verb),
    /// Manage the clusters that this client knows.
    #[command(subcommand, arg_required_else_help = true)]
    Context(context::args::Context),
    Completion(shell::args::Completion),
    Man(shell::args::Man),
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
    match dispatch(&app, cli.command).await {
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
        Command::Ssh(args) => return ssh::run(app, args).await,
        Command::Exec(args) => return exec::run(app, args).await,
        Command::Scp(args) => return scp::run(app, args).await,
        Command::Bill(args) => return bill::run(app, args).await,
        Command::Doctor(args) => return doctor::run(app, &args).await,
        Command::Cp(args) => cp::run(app, args).await?,
        Command::Init(args) => init::run(app, args).await?,
        Command::InstallPackages(args) => install_packages::run(&args)?,
        Command::Up(args) => up::run(app, args).await?,
        Command::Down(args) => up::down(app, &args).await?,
        Command::Status => status::run(app).await?,
        Command::Launch(args) if args.dry_run => return preview::run(app, args).await,
        Command::Launch(args) => launch::run(app, args).await?,
        Command::Clone(args) => clone::run(app, args).await?,
        Command::Identity(args) => identity::run(app, args).await?,
        Command::List(args) => instance::list(app, args).await?,
        Command::Show(args) => instance::show(app, args).await?,
        Command::Start(args) => instance::change(app, Start, args, false).await?,
        Command::Delete(args) => instance::change(app, Delete, args, false).await?,
        Command::Stop(args) => instance::change(app, Stop, args.change, args.force).await?,
        Command::Reboot(args) => instance::change(app, Reboot, args.change, args.force).await?,
        Command::Sleep(verb) => sleep::run(app, verb).await?,
        Command::Rename(args) => update::rename(app, args).await?,
        Command::Update(args) => update::update(app, args).await?,
        Command::Rebuild(args) => update::rebuild(app, args).await?,
        Command::Label(args) => label::run(app, args).await?,
        Command::Top(args) => top::run(app, args).await?,
        Command::PortForward(args) => port_forward::run(app, args).await?,
        Command::SshConfig(args) => ssh::config::run(app, args).await?,
        Command::Inventory(args) => ssh::inventory::run(app, args).await?,
        Command::People(command) => dispatch_people(app, command).await?,
        Command::Resize(args) => resize::run(app, args).await?,
        Command::Console(args) => console::run(app, args).await?,
        Command::Vm(command) => dispatch_vm(app, command).await?,
        Command::Logs(args) => logs::run(app, args).await?,
        Command::ScalingGroup(verb) => scaling_group::run(app, verb).await?,
        Command::Scale(args) => scaling_group::scale(app, args).await?,
        Command::Image(verb) => image::run(app, verb).await?,
        Command::Snapshot(verb) => snapshot::run(app, verb).await?,
        Command::Disks(command) => dispatch_disks(app, command).await?,
        Command::Type(verb) => instance_type::run(app, verb).await?,
        Command::Invoice(verb) => invoice::run(app, verb).await?,
        Command::Budget(verb) => budget::run(app, verb).await?,
        Command::Credit(verb) => budget::credit(app, verb).await?,
        Command::Price(verb) => price::run(app, verb).await?,
        Command::Webhook(verb) => webhook::run(app, verb).await?,
        Command::SshKey(verb) => ssh_key::run(app, verb).await?,
        Command::Node(verb) => node::run(app, verb).await?,
        Command::Cluster(verb) => cluster::run(app, verb).await?,
        Command::Why(args) => why::run(app, args).await?,
        Command::Explain(args) => explain::run(app, args).await?,
        Command::Events(args) => event::run(app, args).await?,
        Command::Watch(args) => watch::run(app, args).await?,
        Command::Networks(command) => networks::run(app, command).await?,
        Command::SecurityGroup(verb) => security_group::run(app, verb).await?,
        Command::Address(verb) => address::run(app, verb).await?,
        Command::LoadBalancer(verb) => load_balancer::run(app, verb).await?,
        Command::ExplainPath(args) => path::run(app, args).await?,
        Command::Project(verb) => project::run(app, verb).await?,
        Command::Principal(verb) => principal::run(app, verb).await?,
        Command::AccessKey(verb) => access_key::run(app, verb).await?,
        Command::WhoAmI => whoami::run(app).await?,
        Command::Local(command) => dispatch_local(app, command).await?,
        Command::Join(args) => join::run(app, args).await?,
        Command::Tunnel(args) => tunnel::run(app, args).await?,
    }
    Ok(0)
}

async fn dispatch_vm(app: &App, command: Vm) -> Result<()> {
    match command {
        Vm::Screen(args) => screen::run(app, args).await,
        Vm::Screenshot(args) => screen::screenshot(app, args).await,
        Vm::Password(args) => password::run(app, args).await,
        Vm::Rescue(args) => rescue::begin(app, args).await,
        Vm::Unrescue(args) => rescue::end(app, args).await,
        Vm::Cd(verb) => cd::run(app, verb).await,
    }
}

async fn dispatch_local(app: &App, command: Local) -> Result<()> {
    match command {
        Local::Web(args) => web::run(app, args).await,
        Local::LaunchTemplate(verb) => launch_template::run(app, verb).await,
        Local::Aws(verb) => aws::run(app, verb).await,
        Local::Context(verb) => context::run(app, verb),
        Local::Completion(args) => shell::completion(&args),
        Local::Man(args) => shell::man(&args),
    }
}

async fn dispatch_disks(app: &App, command: Disks) -> Result<()> {
    match command {
        Disks::Volume(verb) => volume::run(app, verb).await,
        Disks::Backup(verb) => backup::run(app, verb).await,
        Disks::Move(args) => move_instance::run(app, args).await,
        Disks::Operation(verb) => operation::run(app, verb).await,
    }
}

async fn dispatch_people(app: &App, command: People) -> Result<()> {
    match command {
        People::Login(args) => login::run(app, args).await,
        People::Logout => login::log_out(app, &app.client()?).await,
        People::Invite(args) => user::invite(app, app.client()?, args).await,
        People::User(verb) => user::run(app, &app.client()?, verb).await,
        People::Customer(verb) => customer::run(app, &app.client()?, verb).await,
        People::Site(verb) => site::run(app, &app.client()?, verb).await,
        People::Mail(verb) => mail::run(app, &app.client()?, verb).await,
    }
}
