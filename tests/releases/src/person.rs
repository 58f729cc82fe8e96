//! A person with a password, whose login must work in every later release.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::https::{self, Answer, ORIGIN};

pub const EMAIL: &str = "frank@example.org";
/// The password has letters with more than one form in Unicode, and spaces at its ends. A release
/// that starts to normalize passwords must still accept this one as it was typed.
const PASSWORD: &str = " cafe\u{301} \u{fb01}xture Łódź ";
/// The console redirects after a login.
const SEE_OTHER: u16 = 303;

/// Opens the link in the output of `cloudctl invite --print`, and sets the password.
pub fn set_password(cluster: &Cluster, invitation: &Value) -> Result<()> {
    let text = invitation.to_string();
    let start = text.find("/login/link").context("no link")?;
    let link = text[start..].split('"').next().unwrap_or_default();
    let answer = submit(cluster, link, PASSWORD)?;
    ensure!(answer.status == SEE_OTHER, "{}", answer.body);
    Ok(())
}

pub fn assert_password_works(cluster: &Cluster) -> Result<()> {
    let right = submit(cluster, "/login", PASSWORD)?;
    ensure!(right.status == SEE_OTHER, "{}", right.body);
    let wrong = submit(cluster, "/login", "another password")?;
    ensure!(wrong.status != SEE_OTHER, "any password logs in");
    Ok(())
}

fn submit(cluster: &Cluster, path: &str, password: &str) -> Result<Answer> {
    let origin = format!("Origin: {ORIGIN}");
    let email = format!("_email={EMAIL}");
    let password = format!("_password={password}");
    let options = [
        ["--header", &origin],
        ["--data-urlencode", &email],
        ["--data-urlencode", &password],
    ];
    https::request(cluster, path, options.as_flattened())
}
