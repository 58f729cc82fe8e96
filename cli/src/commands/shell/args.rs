//! Arguments of `completion` and `man`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// Print the completion script for a shell.
///
/// Names of instances, nodes, images, keys and projects are fetched as you type. They are omitted
/// if no controller responds within a second.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  source <(cloudctl completion bash)
  cloudctl completion zsh > ~/.zfunc/_cloudctl
  cloudctl completion fish > ~/.config/fish/completions/cloudctl.fish")]
pub struct Completion {
    /// Shell to print the script for.
    #[arg(value_enum)]
    pub shell: Shell,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Write the manual pages, one per command, into a directory.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl man ~/.local/share/man/man1")]
pub struct Man {
    /// An existing directory.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
}
