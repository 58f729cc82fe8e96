//! Arguments of `aws`.

use clap::{Args, Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub enum Aws {
    /// Print shell commands that point AWS clients at this cluster. They contain a secret.
    ///
    /// With a project's access key, AWS clients act as that key. For a cluster admin, this creates
    /// or reuses the service principal aws-PROJECT and an access key in the current project.
    #[command(after_help = "Example: eval \"$(cloudctl aws env --per-service)\"")]
    Env(Access),
    /// Print a section for ~/.aws/config. It contains a secret.
    ///
    /// The credentials are those of `cloudctl aws env`.
    #[command(after_help = "Example: cloudctl aws profile lab >> ~/.aws/config")]
    Profile {
        /// Name of the profile: letters, digits, '.', '_' and '-'.
        #[arg(default_value = "nube", value_parser = parse_name)]
        name: String,
        #[command(flatten)]
        access: Access,
    },
    Prepare(Prepare),
    /// Give a zone, a project or an image a name that AWS tools expect, or list these aliases.
    #[command(after_help = "Examples:
  cloudctl aws alias zone eu-west-1a rack-1
  cloudctl aws alias owner amazon default
  cloudctl aws alias image /aws/service/debian/release/12/latest/amd64 debian-12
  cloudctl aws alias image ami-0123456789abcdef0 debian-12
  cloudctl aws alias image 'Rocky-9-EC2-Base-*' rocky-9")]
    Alias {
        /// What the alias stands for. For types, use `cloudctl type alias`.
        #[arg(value_enum, requires = "alias")]
        kind: Option<AliasKind>,
        /// A zone's name or its letter in every region; an image owner; or an SSM parameter, an AMI's
        /// id, its name, or a pattern of names with * and ?.
        alias: Option<String>,
        /// The zone, the project whose public images it selects, or the image.
        target: Option<String>,
        /// Remove the alias.
        #[arg(long, requires = "alias", conflicts_with = "target")]
        remove: bool,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum AliasKind {
    Zone,
    Owner,
    Image,
}

/// Prepare the cluster for AWS tools. Needs the cluster admin role, and is safe to repeat.
///
/// Adds the missing aliases of common types, of the zones a, b and c, of image owners and of the
/// usual lookups of Ubuntu, Debian and Amazon Linux, and lets every project's default subnet give public addresses.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl aws prepare --image debian-12")]
pub struct Prepare {
    /// The image for tools that look up Ubuntu, Debian or Amazon Linux. Default: the current
    /// project's newest published VM image of that system, or else of any.
    #[arg(long, add = crate::complete::names("image"))]
    pub image: Option<String>,
    /// Whether default subnets give each new instance a public address, which is billed. Default: as
    /// before, and at first true if the cluster has an address pool.
    #[arg(long, value_name = "BOOL")]
    pub public_addresses: Option<bool>,
    /// Whether the list of zones has the aliases. After a change, Terraform replaces resources whose
    /// zone came from that list. Default: as before, and at first true unless zones are in use.
    #[arg(long, value_name = "BOOL")]
    pub list_zone_aliases: Option<bool>,
    /// Whether each project's default network gets a subnet for each zone letter, as at AWS. A script
    /// that expects one default subnet then finds several. Default: as before, and at first false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub subnet_per_zone: Option<bool>,
    /// Show public DNS names as ec2-A-B-C-D.DOMAIN, which your DNS server must resolve.
    #[arg(long, value_name = "DOMAIN")]
    pub public_domain: Option<String>,
}

// No doc comment: clap would show it instead of the subcommand's help.
#[derive(Debug, Clone, Copy, Args)]
pub struct Access {
    /// Role in the project. Default: that of your key, or member for a cluster admin.
    #[arg(long, value_enum)]
    pub role: Option<Role>,
    /// Redirect only EC2, STS, SSM, Auto Scaling and ELBv2, and keep trusting the system's
    /// certificates. Requests for other services go to AWS, and need credentials of their own. Unset
    /// AWS_ENDPOINT_URL.
    #[arg(long)]
    pub per_service: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Role {
    Viewer,
    Member,
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err("letters, digits, '.', '_' and '-'"),
    }
}
