//! Explains why a file holds no usable public key. The text never quotes the file.

use std::path::Path;

use nube_client::error::Error;
use nube_tls::ssh_key::Refused;
use nube_types::limits::SSH_KEYS_PER_INSTANCE_MAX;
use nube_types::text;

pub fn refusal(refused: &Refused, file: &Path) -> Error {
    let name = file.display();
    let forms = "name a .pub file, as `ssh-ed25519 AAAA…`, or a public key in RFC 4716 or PEM form";
    let (text, hint) = match refused {
        Refused::Private if file.extension().is_some_and(|ending| ending == "ppk") => (
            " is a private key".to_owned(),
            format!("`puttygen -L {name}` prints its public key"),
        ),
        Refused::Private => (
            " is a private key".to_owned(),
            format!("its public key usually is `{name}.pub`; `ssh-keygen -y -f {name}` prints it"),
        ),
        Refused::NotText => (format!(" is {}", text::NotText), forms.to_owned()),
        Refused::Empty => (" holds no key".to_owned(), forms.to_owned()),
        Refused::TooMany => (
            format!(" holds more than {SSH_KEYS_PER_INSTANCE_MAX} keys"),
            "split the file".to_owned(),
        ),
        // Dropping `from=` or `command=` would give the key more access.
        Refused::Options(line) => (
            format!(", line {line}: options are not allowed before the key"),
            "remove what precedes the key's type".to_owned(),
        ),
        Refused::Unreadable(line) => (
            format!(", line {line}: not a whole ed25519, ecdsa or rsa public key"),
            forms.to_owned(),
        ),
    };
    Error::failed(format!("`{name}`{text}; nothing was sent")).hint(hint)
}
