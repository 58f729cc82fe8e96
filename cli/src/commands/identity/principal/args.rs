//! Arguments of `principal` and `access-key`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
pub use nube_present::expiry::parse_ttl;

use crate::complete;

/// Manage principals (users and services) and their roles.
#[derive(Debug, Subcommand)]
pub enum Principal {
    /// Create a principal with no roles. Requires the cluster admin role.
    #[command(after_help = "Then: cloudctl principal role NAME member --project PROJECT")]
    Create {
        /// Up to 63 letters, digits, '.', '_' and '-'.
        name: String,
        /// Create a service instead of a user.
        #[arg(long)]
        service: bool,
    },
    /// List principals and their roles.
    #[command(visible_alias = "ls")]
    List,
    /// Show one principal.
    Show {
        /// Name or id.
        #[arg(add = complete::names("principal"))]
        name: String,
    },
    /// Grant or remove a role in a project or in the cluster.
    ///
    /// The scope is --cluster or --project (default: the context's project, otherwise your own).
    /// Each project role includes the ones before it: viewer reads, member also creates and
    /// deletes, admin also manages roles and keys. In the cluster, operator manages nodes and
    /// controllers and reads every project, and admin may do everything.
    #[command(after_help = "Examples:
  cloudctl principal role alice member --project web
  cloudctl principal role alice none --project web
  cloudctl principal role bob operator --cluster")]
    Role {
        /// Name or id.
        #[arg(add = complete::names("principal"))]
        name: String,
        /// Role to grant.
        #[arg(value_enum)]
        role: Role,
        /// Apply to the cluster instead of a project.
        #[arg(long = "cell", visible_alias = "cluster")]
        cluster: bool,
    },
    /// Delete a principal and revoke its access keys.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("principal"))]
        name: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Role {
    Viewer,
    Member,
    Operator,
    Admin,
    /// Remove the role.
    None,
}

/// Manage access keys, which authenticate principals without a certificate.
#[derive(Debug, Subcommand)]
pub enum AccessKey {
    Create(CreateAccessKey),
    /// List access keys. Admins also see those of other principals.
    #[command(visible_alias = "ls")]
    List,
    /// Reactivate keys that were restored from a backup. Requires the cluster admin role.
    ///
    /// A restored cluster suspends all keys in its backup, because some may have been deleted
    /// since. `access-key list` shows suspended keys as `asleep`.
    Confirm {
        /// Ids of the keys.
        #[arg(value_name = "KEY", required = true, add = complete::names("access_key"))]
        access_keys: Vec<String>,
    },
    /// Replace a key by a new one. The old one and all keys created with it stop working.
    Rotate {
        /// Id of the key.
        #[arg(value_name = "KEY", add = complete::names("access_key"))]
        access_key: String,
        /// Save the secret to this new file, readable only by you, instead of printing it.
        #[arg(long, value_name = "FILE")]
        save: Option<PathBuf>,
    },
    /// Delete an access key, which revokes it on all controllers.
    #[command(visible_alias = "rm")]
    Delete {
        /// Id of the key.
        #[arg(value_name = "KEY", add = complete::names("access_key"))]
        access_key: String,
    },
}

/// Create an access key. Its secret is shown only once.
///
/// The scope is --cluster or --project (default: the context's project, otherwise your own). A key
/// never allows more than its principal's role in that scope.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl access-key create --principal ci --role member --project web \\
      --ttl 90d --save ci.token
  cloudctl access-key create --role viewer")]
pub struct CreateAccessKey {
    /// Owner of the key, by name or id. Default: you.
    #[arg(long, value_name = "NAME", add = complete::names("principal"))]
    pub principal: Option<String>,

    /// Highest role that the key grants.
    #[arg(long, value_enum)]
    pub role: KeyRole,

    /// Scope the key to the cluster instead of a project.
    #[arg(long = "cell", visible_alias = "cluster")]
    pub cluster: bool,

    /// Lifetime from a minute to a year, such as 3600s, 30m, 12h or 90d, or `never` for a key that
    /// is valid until deleted.
    #[arg(long, value_name = "TIME", default_value = "never", value_parser = parse_ttl)]
    pub ttl: Duration,

    /// Save the secret to this new file, readable only by you, instead of printing it.
    #[arg(long, value_name = "FILE")]
    pub save: Option<PathBuf>,

    /// Save a new file for `cloudctl login FILE` instead, as `project onboard` does.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["save", "cluster"])]
    pub credentials: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum KeyRole {
    Viewer,
    Member,
    Operator,
    Admin,
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn lifetimes_have_a_unit_and_limits() {
        assert_eq!(parse_ttl("90d"), Ok(Duration::from_secs(7_776_000)));
        assert_eq!(parse_ttl("60s"), Ok(Duration::from_secs(60)));
        assert_eq!(parse_ttl("never"), Ok(Duration::ZERO));
        for bad in [
            "",
            "90",
            "59s",
            "366d",
            "d",
            "-1d",
            "99999999999999999999d",
            "5\u{e9}",
        ] {
            let error = parse_ttl(bad).expect_err(bad);
            assert!(error.contains("a minute to a year"), "{error}");
        }
    }
}
