//! `aws env` and `aws profile`: settings for AWS clients that use the EC2 endpoint.

pub mod args;

use nube_client::aws;
use nube_client::error::{Context, Result};
use nube_present::text::{escape, role, time};
use nube_proto::v1::{AccessKey, AccessRole};

use self::args::{Aws as Verb, Role};
use super::App;
use crate::output::{Output, now_ms};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    // The context's default format must not break `eval` or a configuration file.
    let output = Output::new(app.global.output.unwrap_or_default());
    output.refuse_csv()?;
    let client = app.client()?;
    let ca = std::path::absolute(app.locations()?.read()?.ca).context("`ca`")?;
    let ca = ca.display().to_string();
    let (profile, access) = match verb {
        Verb::Env(access) => (None, access),
        Verb::Profile { name, access } => (Some(name), access),
    };
    let wanted = access.role.map(|wanted| match wanted {
        Role::Viewer => AccessRole::Viewer,
        Role::Member => AccessRole::Member,
    });
    let key = aws::key(&client, wanted, now_ms()).await?;
    if let Some(key) = &key {
        eprintln!("{}", escape(&notice(key)));
    }
    let got = aws::credentials(&client, key.map(|it| it.id).unwrap_or_default()).await?;
    match profile {
        None => {
            let settings = [
                ("AWS_ENDPOINT_URL", got.endpoint_url.as_str()),
                ("AWS_REGION", got.region.as_str()),
                ("AWS_DEFAULT_REGION", got.region.as_str()),
                ("AWS_ACCESS_KEY_ID", got.access_key_id.as_str()),
                ("AWS_SECRET_ACCESS_KEY", got.secret_access_key.as_str()),
                ("AWS_CA_BUNDLE", ca.as_str()),
                ("AWS_EC2_METADATA_DISABLED", "true"),
            ];
            output.value(&settings.into_iter().collect(), |_| exports(&settings))
        }
        Some(name) => {
            let settings = [
                ("endpoint_url", got.endpoint_url.as_str()),
                ("region", got.region.as_str()),
                ("aws_access_key_id", got.access_key_id.as_str()),
                ("aws_secret_access_key", got.secret_access_key.as_str()),
                ("ca_bundle", ca.as_str()),
            ];
            output.value(&settings.into_iter().collect(), |_| {
                section(&name, &settings)
            })
        }
    }
}

fn notice(key: &AccessKey) -> String {
    let until = match key.expires_at_ms {
        0 => String::new(),
        at => format!(" until {}", time(at)),
    };
    let (id, principal, project) = (&key.id, &key.principal_name, &key.project_name);
    let role = role(key.role());
    format!(
        "access key {id} of service/{principal}, {role} of project {project}{until}; \
         `cloudctl access-key delete {id}` revokes it"
    )
}

fn exports(settings: &[(&str, &str)]) -> String {
    let line = |(name, value): &(&str, &str)| {
        format!("export {name}='{}'\n", escape(value).replace('\'', "'\\''"))
    };
    settings.iter().map(line).collect()
}

fn section(name: &str, settings: &[(&str, &str)]) -> String {
    let header = match name {
        "default" => "[default]\n".to_owned(),
        name => format!("[profile {name}]\n"),
    };
    let line = |(name, value): &(&str, &str)| format!("{name} = {}\n", escape(value));
    std::iter::once(header)
        .chain(settings.iter().map(line))
        .collect()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_shell_reads_a_value_as_one_word() {
        let line = exports(&[("A", "/srv/o'neil/$(x) y")]);
        let words = shlex::split(&line).expect("words");
        assert_eq!(words, ["export", "A=/srv/o'neil/$(x) y"]);
    }
}
