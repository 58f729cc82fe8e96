//! How to connect with a new access key, with commands to paste into a POSIX shell.

use nube_present::text::shell_word;
use nube_proto::v1::{AwsCredentials, CreateAccessKeyResponse};

use crate::view::{Card, Part, Value};

/// Returns a card for each kind of client.
pub fn cards(created: &CreateAccessKeyResponse, key_id: &str, project: &str) -> Vec<Card> {
    let ca = created.ca.trim();
    // `cloudctl web` may talk to an earlier release, which sends only the token.
    if ca.is_empty() {
        return Vec::new();
    }
    let cloudctl = Card::new("Use it with cloudctl")
        .with(Part::text("Paste this into a shell. It saves the key as your current context, and lists your servers."))
        .with(Part::code("Example for cloudctl", cloudctl_script(created, key_id, project)));
    let api = Card::new("Use it with the gRPC API")
        .with(Part::facts([
            ("Endpoints", Value::code(created.controllers.join(", "))),
            ("Header", Value::code("authorization: Bearer TOKEN")),
        ]))
        .with(Part::text(
            "Your client must trust this certificate authority (CA):",
        ))
        .with(Part::code("CA certificate", ca));
    let aws = created.aws.as_ref().map(|aws| aws_card(aws, ca));
    [cloudctl].into_iter().chain(aws).chain([api]).collect()
}

/// Returns the script that logs `cloudctl` in. The context is named after the key, so that it replaces
/// no other login to the project.
fn cloudctl_script(created: &CreateAccessKeyResponse, key_id: &str, project: &str) -> String {
    format!(
        "cloudctl login --name {context} - <<'END'
endpoints = {endpoints:?}
project = {project:?}
token = {token:?}
ca = '''
{ca}
'''
END
cloudctl list",
        context = shell_word(key_id),
        endpoints = created.controllers,
        token = created.token,
        ca = created.ca.trim(),
    )
}

fn aws_card(aws: &AwsCredentials, ca: &str) -> Card {
    Card::new("Use it with AWS tools")
        .with(Part::facts([
            ("Endpoint", Value::code(&aws.endpoint_url)),
            ("Region", Value::code(&aws.region)),
            ("Access key ID", Value::code(&aws.access_key_id)),
            ("Secret access key", Value::code(&aws.secret_access_key)),
        ]))
        .with(Part::text("Paste this into a shell. It writes `nube-ca.pem`, and lists your servers with the AWS CLI."))
        .with(Part::code("Example for AWS tools", aws_script(aws, ca)))
}

/// AWS clients trust only their bundle, and the endpoint may have a public certificate, so the
/// bundle also gets the system's roots.
fn aws_script(aws: &AwsCredentials, ca: &str) -> String {
    format!(
        r#"export AWS_ENDPOINT_URL={endpoint}
export AWS_REGION={region} AWS_DEFAULT_REGION={region}
export AWS_ACCESS_KEY_ID={key_id}
export AWS_SECRET_ACCESS_KEY={secret}
export AWS_CA_BUNDLE="$PWD/nube-ca.pem" AWS_EC2_METADATA_DISABLED=true
cat >"$AWS_CA_BUNDLE" <<'END'
{ca}
END
for roots in /etc/ssl/certs/ca-certificates.crt /etc/ssl/cert.pem; do
  if [ -f $roots ]; then cat $roots >>"$AWS_CA_BUNDLE"; fi
done
aws --endpoint-url "$AWS_ENDPOINT_URL" ec2 describe-instances"#,
        endpoint = shell_word(&aws.endpoint_url),
        region = shell_word(&aws.region),
        key_id = shell_word(&aws.access_key_id),
        secret = shell_word(&aws.secret_access_key),
    )
}
