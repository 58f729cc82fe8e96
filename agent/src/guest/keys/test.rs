//! Runs the script on a directory tree.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use nube_types::InstanceId;

use super::*;

const ANN: &str = "ssh-ed25519 AAAAann+/1 ann";
const BOB: &str = "ssh-ed25519 AAAAbob+/2 bob";
const OWN: &str = "ssh-ed25519 AAAAown+/3 added by hand";
const FILE: &str = "users/debian/.ssh/authorized_keys";
const ROOT_FILE: &str = "root/.ssh/authorized_keys";
const RECORD: &str = "var/lib/nube/installed-keys";
const SEED: &str = "run/nube/seed/authorized-keys";

struct Guest {
    tree: tempfile::TempDir,
    spec: GuestSpec,
}

fn lines(keys: &[&str]) -> String {
    keys.iter().map(|key| format!("{key}\n")).collect()
}

impl Guest {
    /// A guest after its first boot with these keys.
    fn launched(keys: &[&str]) -> Self {
        let mut spec = crate::reconciler::plan::test::spec(InstanceId(1), 1);
        spec.login.user = "debian".to_owned();
        spec.authorized_keys = keys.iter().map(|key| (*key).to_owned()).collect();
        let tree = tempfile::tempdir().expect("a directory");
        let own = tree.path().metadata().expect("its owner");
        let ids = format!("{}:{}", own.uid(), own.gid());
        let guest = Self { tree, spec };
        let users = format!("root:x:{ids}::/root:/bin/sh\ndebian:x:{ids}::/users/debian:/bin/sh\n");
        guest.write("etc/passwd", &users);
        guest.write("dev/console", "");
        guest.run(When::Boot).expect("the first boot");
        // cloud-init installs the keys of the launch.
        guest.write(FILE, &lines(keys));
        guest
    }

    fn path(&self, name: &str) -> PathBuf {
        self.tree.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("directories");
        fs::write(path, text).expect("written");
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name)
    }

    fn attach(&mut self, key: &str) {
        self.spec.login.version += 1;
        self.spec.authorized_keys.push(key.to_owned());
    }

    fn detach(&mut self, key: &str) {
        let login = &mut self.spec.login;
        login.version += 1;
        login.removed.insert(marker(key).to_owned(), login.version);
        self.spec.authorized_keys.retain(|own| own != key);
    }

    fn revoke(&mut self, key: &str) {
        self.spec.login.version += 1;
        self.spec.login.revoked.push(marker(key).to_owned());
        self.spec.authorized_keys.retain(|own| own != key);
    }

    /// Returns the output, or the error text of a failure.
    fn run(&self, when: When) -> Result<String, String> {
        let (text, unset) = (script(&self.spec, when), "\nroot=''\n");
        // Without the replacement, the script would edit this host's files.
        assert_eq!(text.matches(unset).count(), 1, "{text}");
        let root = quote(self.tree.path().to_str().expect("a UTF-8 path"));
        let text = text.replace(unset, &format!("\nroot={root}\n"));
        let mut shell = Command::new("sh")
            .current_dir(self.tree.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("sh");
        let input = shell.stdin.as_mut().expect("its input");
        input.write_all(text.as_bytes()).expect("written");
        let done = shell.wait_with_output().expect("it ends");
        let errors = String::from_utf8_lossy(&done.stderr).into_owned();
        if !done.status.success() {
            return Err(errors);
        }
        assert_eq!(errors, "");
        Ok(String::from_utf8_lossy(&done.stdout).into_owned())
    }

    /// Updates the running guest, and returns the login user's file.
    fn update(&self) -> String {
        let confirmed = confirmation(&self.spec) + "\n";
        assert_eq!(self.run(When::Running), Ok(confirmed));
        self.read(FILE)
    }
}

#[test]
fn keys_are_added_once_and_removed() {
    let mut guest = Guest::launched(&[ANN]);
    guest.attach(BOB);
    assert_eq!(guest.update(), lines(&[ANN, BOB]));
    assert_eq!(guest.update(), lines(&[ANN, BOB]));
    guest.detach(ANN);
    assert_eq!(guest.update(), lines(&[BOB]));
    let record = "nube-keys i-0000000000000001 2\nAAAAbob+/2\n";
    assert_eq!(guest.read(RECORD), record);
    assert!(!guest.path(ROOT_FILE).exists());
}

#[test]
fn a_missing_directory_is_created_and_private() {
    let mut guest = Guest::launched(&[]);
    fs::remove_dir_all(guest.path("users/debian/.ssh")).expect("removed");
    guest.attach(ANN);
    assert_eq!(guest.update(), lines(&[ANN]));
    let mode = |name: &str| guest.path(name).metadata().expect("it exists").mode() & 0o777;
    assert_eq!([mode("users/debian/.ssh"), mode(FILE)], [0o700, 0o600]);
}

#[test]
fn lines_that_were_added_by_hand_stay_unchanged() {
    let own = format!(
        "# note\n\n  command=\"echo \\\"$HOME\\\" *\",no-pty {OWN}  \n\
         ssh-rsa AAAAcrlf windows\r\nssh-rsa AAAAlast no newline"
    );
    let mut guest = Guest::launched(&[ANN]);
    guest.write(FILE, &format!("no-pty {ANN} edited\r\n{own}"));
    guest.attach(BOB);
    guest.detach(ANN);
    assert_eq!(guest.update(), format!("{own}\n{BOB}\n"));
}

#[test]
fn later_edits_by_the_owner_are_not_undone() {
    let mut guest = Guest::launched(&[ANN, BOB]);
    guest.detach(BOB);
    assert_eq!(guest.update(), lines(&[ANN]));
    guest.write(FILE, &lines(&[BOB]));
    guest.attach(OWN);
    assert_eq!(guest.update(), lines(&[BOB, OWN]));
}

#[test]
fn a_revoked_key_goes_wherever_it_came_from() {
    let mut guest = Guest::launched(&[ANN]);
    guest.write(FILE, &lines(&[ANN, OWN, BOB]));
    guest.write(ROOT_FILE, &format!("no-pty {OWN}\n{BOB}\n"));
    guest.revoke(OWN);
    assert_eq!(guest.update(), lines(&[ANN, BOB]));
    assert_eq!(guest.read(ROOT_FILE), lines(&[BOB]));
}

#[test]
fn long_keys_are_matched_by_their_start() {
    let rsa = |fill: &str| format!("ssh-rsa AAAAB3NzaC1yc2E{} rsa", fill.repeat(500));
    let (kept, gone) = (rsa("k"), rsa("g"));
    let mut guest = Guest::launched(&[&kept, &gone]);
    guest.detach(&gone);
    assert_eq!(guest.update(), lines(&[&kept]));
}

#[test]
fn the_last_key_leaves_a_blank_line() {
    let mut guest = Guest::launched(&[ANN]);
    guest.detach(ANN);
    assert_eq!(guest.update(), "\n");
}

#[test]
fn a_boot_follows_a_new_seed_and_ignores_a_stale_one() {
    let mut guest = Guest::launched(&[ANN]);
    guest.attach(BOB);
    assert_eq!(guest.run(When::Boot), Ok(String::new()));
    assert_eq!(guest.read(FILE), lines(&[ANN, BOB]));
    assert_eq!(
        guest.read("dev/console"),
        "nube: keys 1 installed on disk 1.\n"
    );
    let stale = guest.spec.clone();
    guest.revoke(BOB);
    guest.attach(OWN);
    assert_eq!(guest.update(), lines(&[ANN, OWN]));
    guest.spec = stale;
    assert_eq!(guest.run(When::Boot), Ok(String::new()));
    assert_eq!(guest.read(FILE), lines(&[ANN, OWN]));
}

#[test]
fn a_copied_disk_loses_the_keys_of_its_source() {
    let mut guest = Guest::launched(&[ANN]);
    guest.attach(BOB);
    guest.update();
    guest.write(FILE, &lines(&[ANN, BOB, OWN]));
    guest.spec.instance = InstanceId(2);
    guest.spec.login.version = 0;
    guest.spec.authorized_keys = vec![BOB.to_owned()];
    assert_eq!(guest.run(When::Boot), Ok(String::new()));
    assert_eq!(guest.read(FILE), lines(&[BOB, OWN]));
}

#[test]
fn an_update_is_repeated_until_cloud_init_has_finished() {
    let mut guest = Guest::launched(&[ANN, BOB]);
    guest.write("run/cloud-init/enabled", "");
    guest.detach(BOB);
    let said = format!("{UNFINISHED}\nnube: keys 1 installed on disk 1.\n");
    assert_eq!(guest.run(When::Running), Ok(said));
    guest.write(FILE, &lines(&[ANN, BOB]));
    let finished = "var/lib/cloud/instances/i-0000000000000001/sem/config_scripts_user";
    guest.write(finished, "");
    assert_eq!(guest.update(), lines(&[ANN]));
}

#[test]
fn comments_stay_text() {
    let key = "ssh-ed25519 AAAAodd '; touch ran; ' $(touch ran) `touch ran` \"\\n %s * EOF\\";
    let mut guest = Guest::launched(&[ANN]);
    guest.attach(&format!("{key}\nEOF\ntouch ran"));
    assert_eq!(guest.update(), lines(&[ANN, key]));
    assert!(!guest.path("ran").exists());
}

#[test]
fn a_comment_does_not_protect_a_revoked_key() {
    let quoting = format!("ssh-ed25519 AAAAnew replaces {}", marker(BOB));
    let mut guest = Guest::launched(&[&quoting, BOB]);
    guest.revoke(BOB);
    assert_eq!(guest.update(), lines(&[&quoting]));
}

#[test]
fn a_symbolic_link_is_refused() {
    let links = [
        (FILE, "other/authorized_keys"),
        ("users/debian/.ssh", "other"),
    ];
    for (link, target) in links {
        let mut guest = Guest::launched(&[ANN]);
        guest.write("other/authorized_keys", "private\n");
        fs::rename(guest.path(link), guest.path("moved")).expect("moved");
        symlink(guest.path(target), guest.path(link)).expect("a link");
        let record = guest.read(RECORD);
        guest.attach(BOB);
        let error = guest.run(When::Running).expect_err("refused");
        assert!(error.contains("is behind a symbolic link"), "{error}");
        assert_eq!(guest.read("other/authorized_keys"), "private\n");
        assert_eq!(guest.read(RECORD), record);
    }
}

#[test]
fn root_may_link_to_the_file_of_the_login_user() {
    let mut guest = Guest::launched(&[ANN, BOB]);
    fs::create_dir_all(guest.path("root/.ssh")).expect("a directory");
    symlink(guest.path(FILE), guest.path(ROOT_FILE)).expect("a link");
    guest.revoke(BOB);
    assert_eq!(guest.update(), lines(&[ANN]));
}

#[test]
fn a_missing_user_is_named() {
    let mut guest = Guest::launched(&[ANN]);
    guest.spec.login.user = "gone".to_owned();
    guest.attach(BOB);
    let error = "the login user gone does not exist\n".to_owned();
    assert_eq!(guest.run(When::Running), Err(error));
    assert_eq!(guest.read(FILE), lines(&[ANN]));
}

#[test]
fn a_server_that_reads_the_seed_gets_no_keys_on_its_disk() {
    let mut guest = Guest::launched(&[ANN]);
    let setting = "AuthorizedKeysFile .ssh/authorized_keys /run/nube/seed/authorized-keys\n";
    guest.write("etc/ssh/sshd_config.d/nube.conf", setting);
    guest.write(SEED, &lines(&[ANN]));
    guest.write(FILE, &lines(&[OWN, ANN]));
    guest.attach(BOB);
    guest.revoke(ANN);
    assert_eq!(guest.update(), lines(&[OWN]));
    assert_eq!(guest.read(SEED), lines(&[BOB]));
}

#[test]
fn a_key_that_is_commented_out_is_added() {
    let (mut guest, comment) = (Guest::launched(&[ANN]), format!("# {BOB}"));
    guest.write(FILE, &lines(&[ANN, &comment]));
    guest.attach(BOB);
    assert_eq!(guest.update(), lines(&[ANN, &comment, BOB]));
}

#[test]
fn a_file_that_keeps_a_revoked_key_is_named_and_stops_no_other() {
    let mut guest = Guest::launched(&[ANN, BOB]);
    // The host has no such account, so `su` fails.
    let account = "nube-absent:x:4242:4242::/users/other:/bin/sh\n";
    guest.write(
        "etc/passwd",
        &(account.to_owned() + &guest.read("etc/passwd")),
    );
    guest.write("users/other/.ssh/authorized_keys2", &lines(&[BOB]));
    guest.revoke(BOB);
    let error = guest.run(When::Running).expect_err("the key stays");
    assert!(
        error.contains("other/.ssh/authorized_keys2; edit"),
        "{error}"
    );
    assert_eq!(guest.read(FILE), lines(&[ANN]));
}
