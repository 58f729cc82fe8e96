//! Fuzzes the parsers for user-written text: configuration files, join tokens, option values and
//! public keys.

use std::path::Path;

use nube_agent::config as agent;
use nube_controller::api::cluster::join::token;
use nube_controller::api::identity::ssh_key as keys;
use nube_controller::config as controller;
use nube_types::{Mib, digest, label, port, text};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The config files of controllers, agents and clients.
pub fn config(bytes: &[u8]) {
    let text = text(bytes);
    if let Ok(config) = controller::Config::parse(&text, Path::new("/etc/nube")) {
        assert!(config.members.iter().any(|member| member.id == config.id));
        assert!(config.cluster_id_bytes().is_ok());
    }
    if let Ok(config) = agent::Config::parse(&text, Path::new("/etc/nube/agent.toml")) {
        assert!(
            config
                .controllers
                .iter()
                .all(|text| agent::is_address(text))
        );
    }
    nube_cli::probe::client_files(&text);
}

/// A join token as a joining host presents it.
pub fn join_token(bytes: &[u8]) {
    const FINGERPRINT: &str = "abababababababababababababababababababababababababababababababab";
    let text = text(bytes);
    if token::hash_of(&text, FINGERPRINT).is_some() {
        assert!(text.contains(FINGERPRINT), "a token of another cluster");
        // A secret must have only one encoding, or a spent token could be used again in another.
        let secret = text.rsplit('.').next().unwrap_or_default();
        assert_eq!(secret.len(), 43, "{secret}");
    }
    let _ = token::hash_of(&text, "");
}

/// Values of command-line options.
pub fn option(bytes: &[u8]) {
    let text = text::decode(bytes).unwrap_or_default();
    let _ = (
        digest::parse(&text),
        label::parse(&text),
        port::parse_ranges(&text),
    );
    if let Ok(size) = Mib::parse(&text, Mib::GIB) {
        assert_eq!(Mib::parse(&size.to_string(), Mib(1)), Ok(size));
    }
}

/// A public key file as `cloudctl` reads it, and a key as the controller parses it.
pub fn ssh_key(bytes: &[u8]) {
    for sent in nube_cli::probe::public_keys(bytes) {
        assert!(!sent.chars().any(char::is_control), "{sent:?}");
    }
    let Ok(key) = keys::parse(&text(bytes)) else {
        return;
    };
    // The stored key goes into `authorized_keys`, so it must be one line without options.
    let Ok(line) = key.to_openssh() else {
        return;
    };
    assert!(!line.chars().any(char::is_control), "{line:?}");
    let first = line.split(' ').next().unwrap_or_default();
    assert_eq!(first, key.algorithm().as_str(), "{line:?}");
    let again = keys::parse(&line).expect("a stored key parses");
    assert_eq!(again.key_data(), key.key_data());
}
