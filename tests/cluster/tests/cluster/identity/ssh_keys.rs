//! Imports SSH public keys in common formats and compares their fingerprints with OpenSSH's.

use nube_harness::{Cloud, run};

#[test]
#[ignore = "CI"]
fn every_usual_kind_of_key_is_registered_under_its_fingerprint() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&[])?;
    for (name, kind, bits) in [
        ("ed25519", "ed25519", "256"),
        ("p256", "ecdsa", "256"),
        ("p384", "ecdsa", "384"),
        ("p521", "ecdsa", "521"),
        ("rsa2048", "rsa", "2048"),
        ("rsa4096", "rsa", "4096"),
    ] {
        let path = cloud.scratch().join(name);
        let mut keygen = std::process::Command::new("ssh-keygen");
        keygen
            .args(["-q", "-t", kind, "-b", bits, "-N", "", "-f"])
            .arg(&path);
        run(&mut keygen)?.ok()?;
        let public = format!("{}.pub", path.display());
        let key = cloud.json(&["ssh-key", "import", name, &public])?;
        let printed = run(std::process::Command::new("ssh-keygen").args(["-lf", &public]))?.ok()?;
        let fingerprint = key["fingerprint"].as_str().unwrap_or("none");
        assert!(
            printed.contains(fingerprint),
            "{printed} is not {fingerprint}"
        );
    }
    let path = cloud.scratch().join("weak");
    let mut keygen = std::process::Command::new("ssh-keygen");
    keygen
        .args(["-q", "-t", "rsa", "-b", "1024", "-N", "", "-f"])
        .arg(&path);
    run(&mut keygen)?.ok()?;
    let public = format!("{}.pub", path.display());
    let text = cloud
        .try_ctl(&["ssh-key", "import", "weak", &public])?
        .refused(1)?;
    assert!(text.contains("2048"), "{text}");
    // The same key under another name is a duplicate.
    let again = format!("{}.pub", cloud.scratch().join("p256").display());
    let text = cloud
        .try_ctl(&["ssh-key", "import", "again", &again])?
        .refused(5)?;
    assert!(text.contains("registered already as `p256`"), "{text}");
    Ok(())
}

fn tool(cloud: &Cloud, words: &str) -> anyhow::Result<String> {
    let mut words = words.split(' ').map(|word| word.trim_matches('\''));
    let mut command = std::process::Command::new(words.next().unwrap_or_default());
    run(command.args(words).current_dir(cloud.scratch()))?.ok()
}

#[test]
#[ignore = "suite identity"]
fn a_key_is_the_same_in_every_form() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&[])?;
    let file = cloud.scratch().join("saved").display().to_string();
    for kind in ["rsa", "ecdsa", "ed25519"] {
        tool(
            &cloud,
            &format!("ssh-keygen -q -t {kind} -N '' -C me -f {kind}"),
        )?;
        let printed = tool(&cloud, &format!("ssh-keygen -lf {kind}.pub"))?;
        let line = std::fs::read_to_string(cloud.scratch().join(format!("{kind}.pub")))?;
        let windows = format!(
            "\u{feff}# laptop\r\n\r\n  {}\r\n",
            line.trim().replace(' ', " \t")
        );
        let mut forms = vec![
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.into_bytes(),
            tool(&cloud, &format!("puttygen {kind} -O public"))?.into_bytes(),
            tool(&cloud, &format!("ssh-keygen -e -f {kind}.pub"))?.into_bytes(),
        ];
        let pem: &[&str] = match kind {
            "rsa" => &["PKCS8", "PEM"],
            "ecdsa" => &["PKCS8"],
            _ => &[],
        };
        for form in pem {
            forms.push(tool(&cloud, &format!("ssh-keygen -e -m {form} -f {kind}.pub"))?.into());
        }
        for form in forms {
            std::fs::write(&file, &form)?;
            let key = cloud.json(&["ssh-key", "import", "ann.laptop", &file])?;
            let fingerprint = key["fingerprint"].as_str().unwrap_or("none");
            assert!(printed.contains(fingerprint), "{form:?}");
            cloud.ctl(&["ssh-key", "delete", "ann.laptop"])?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "CI"]
fn a_file_s_keys_are_taken_together_and_nothing_else_is_sent() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&[])?;
    let read = |name: &str| std::fs::read_to_string(cloud.scratch().join(name));
    for options in [
        "-t ed25519 -f one",
        "-t ecdsa -f two",
        "-t rsa -b 1024 -f weak",
    ] {
        tool(&cloud, &format!("ssh-keygen -q -N '' {options}"))?;
    }
    tool(&cloud, "puttygen one -o one.ppk")?;
    let one = read("one.pub")?;
    let two = read("two.pub")?;
    let file = cloud.scratch().join("keys").display().to_string();
    let import = |text: &str| {
        std::fs::write(&file, text)?;
        cloud.try_ctl(&["ssh-key", "import", "team", &file])
    };
    for (text, expected) in [
        (read("one")?, "a private key; nothing was sent"),
        (read("one.ppk")?, "a private key; nothing was sent"),
        ("password hunter2\n".to_owned(), "line 1: not a whole"),
        (format!("{one}from=\"10.0.0.1\" {two}"), "line 2: options"),
        (format!("{one}{}", read("weak.pub")?), "2048"),
    ] {
        let refusal = import(&text)?.refused(1)?;
        assert!(refusal.contains(expected), "{refusal}");
        assert!(!refusal.contains("hunter2"), "{refusal}");
        assert!(!cloud.ctl(&["ssh-key", "list"])?.contains("team"));
    }
    import(&format!("{one}{two}{one}"))?.ok()?;
    let listed = cloud.ctl(&["ssh-key", "list"])?;
    assert_eq!(listed.matches("team").count(), 2, "{listed}");
    assert!(listed.contains("team-2"), "{listed}");
    Ok(())
}
