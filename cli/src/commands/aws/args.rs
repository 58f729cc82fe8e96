//! Arguments of `aws`.

use clap::{Args, Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub enum Aws {
    /// Print shell commands that point AWS clients at this cluster. They contain a secret.
    ///
    /// With a project's access key, AWS clients act as that key. For a cluster admin, this creates
    /// or reuses the service principal aws-PROJECT and an access key in the current project.
    #[command(after_help = "Example: eval \"$(cloudctl aws env)\"")]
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
}

// No doc comment: clap would show it instead of the subcommand's help.
#[derive(Debug, Clone, Copy, Args)]
pub struct Access {
    /// Role in the project. Default: that of your key, or member for a cluster admin.
    #[arg(long, value_enum)]
    pub role: Option<Role>,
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
