//! A temporary folder in which a test makes inputs with real tools, and imports them.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use serde_json::Value;
use tempfile::TempDir;

use crate::craft::Craft;
use crate::{cached, text};

/// Mismatches are collected, and fail the test together when the folder is dropped.
pub struct Folder {
    dir: TempDir,
    mismatches: RefCell<Vec<String>>,
}

impl Drop for Folder {
    fn drop(&mut self) {
        let mismatches = self.mismatches.take().join("\n");
        match std::thread::panicking() {
            true => eprintln!("{mismatches}"),
            false => assert!(mismatches.is_empty(), "{mismatches}"),
        }
    }
}

/// Bytes that do not compress.
pub fn noise(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    StdRng::seed_from_u64(1).fill_bytes(&mut bytes);
    bytes
}

/// The header of a program for an ELF machine: 62 is x86_64, 183 is arm64.
pub fn program(machine: u8) -> Vec<u8> {
    let header = Craft(vec![0; 64]).put(0, b"\x7fELF\x02\x01");
    header.put(18, &[machine]).0
}

pub fn cloud_config(user: &str) -> String {
    format!("system_info:\n  default_user:\n    name: {user}\n")
}

impl Folder {
    pub fn new() -> Self {
        Self {
            dir: tempfile::tempdir().expect("a directory"),
            mismatches: RefCell::default(),
        }
    }

    /// With `disk.raw`, whose login user is `tester`. Also returns the digest of its image.
    pub fn with_disk() -> (Self, String) {
        let folder = Self::new();
        folder.write("tree/etc/cloud/cloud.cfg", cloud_config("tester"));
        folder.write("tree/noise", noise(300_000));
        folder.disk("disk.raw");
        let digest = folder.digest("disk.raw");
        (folder, digest)
    }

    /// 4 MiB with boot code, and one partition that holds the folder `tree`.
    pub fn disk(&self, name: &str) {
        self.write(name, Craft(vec![0; 4 << 20]).put(0, b"\xeb\xfe").0);
        self.partition(name, "start=2048,type=83,bootable");
        self.run(&format!(
            "mkfs.ext4 -qF -O ^has_journal -E offset=1048576 -d tree {name} 3M"
        ));
    }

    pub fn partition(&self, name: &str, script: &str) {
        self.write("partitions", script);
        let script = File::open(self.path("partitions")).expect("readable");
        let mut sfdisk = self.tool(&format!("sfdisk -q --no-tell-kernel -W never {name}"));
        finish(sfdisk.stdin(script));
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn home(&self) -> &Path {
        self.dir.path()
    }

    pub fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        fs::write(path, bytes).expect("written");
    }

    pub fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).expect(name)
    }

    pub fn copy(&self, from: &str, to: &str) {
        self.write(to, self.read(from));
    }

    /// A program and its arguments, separated by spaces. No shell is involved.
    pub fn tool(&self, line: &str) -> Command {
        let mut words = line.split_whitespace();
        let mut command = Command::new(words.next().expect("a program"));
        let path = std::env::var("PATH").expect("a PATH") + ":/usr/sbin:/sbin";
        command.args(words).env("PATH", path);
        command.current_dir(self.home());
        command
    }

    /// Returns standard output.
    pub fn run(&self, line: &str) -> Vec<u8> {
        finish(&mut self.tool(line))
    }

    pub fn run_into(&self, name: &str, line: &str) {
        self.write(name, self.run(line));
    }

    /// `disk.raw` in another format, as `vmdk -o subformat=streamOptimized`.
    pub fn convert(&self, name: &str, format: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        let mut convert = self.tool(&format!("qemu-img convert -f raw -O {format} disk.raw"));
        finish(convert.arg(path));
    }

    /// The output of `sha1sum`, `sha256sum` or `sha512sum` for a file.
    pub fn checksum(&self, bits: u32, name: &str) -> String {
        let line = self.run(&format!("sha{bits}sum {name}"));
        let line = String::from_utf8(line).expect("UTF-8");
        line.split(' ').next().expect("a digest").to_owned()
    }

    /// `cloudctl image import --dry-run` with these arguments.
    pub fn command(&self, arguments: &str) -> Command {
        let mut command = crate::command(self.home());
        command.args(["-o", "json"]).current_dir(self.home());
        command.args(arguments.split_whitespace());
        command
    }

    pub fn import(&self, arguments: &str) -> Output {
        self.command(arguments).output().expect("cloudctl runs")
    }

    /// Imports `-`, with the file in a pipe.
    pub fn piped(&self, name: &str, more: &str) -> Output {
        let mut command = self.command(&format!("- {more}"));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command
            .stdin(Stdio::piped())
            .spawn()
            .expect("cloudctl runs");
        let mut pipe = child.stdin.take().expect("piped");
        pipe.write_all(&self.read(name)).expect("written");
        drop(pipe);
        child.wait_with_output().expect("cloudctl ends")
    }

    pub fn check(&self, holds: bool, mismatch: impl FnOnce() -> String) {
        if !holds {
            self.mismatches.borrow_mut().push(mismatch());
        }
    }

    /// The image that an import printed; null after a mismatch.
    pub fn image_of(&self, what: &str, output: &Output) -> Value {
        let is_taken = output.status.success();
        self.check(is_taken, || format!("{what} is refused: {}", text(output)));
        self.check(cached(self.home()) == 0, || format!("{what} leaves files"));
        match is_taken {
            true => serde_json::from_slice(&output.stdout).expect("an image as JSON"),
            false => Value::Null,
        }
    }

    pub fn digest(&self, arguments: &str) -> String {
        let image = self.image_of(arguments, &self.import(arguments));
        image["disk"]["sha256"].as_str().unwrap_or("none").into()
    }

    /// Expects an image with these fields; `sha256` is the digest of its file. Returns all
    /// that the command printed.
    pub fn takes(&self, arguments: &str, fields: &[(&str, &str)]) -> String {
        let output = self.import(arguments);
        self.check_fields(arguments, &output, fields);
        text(&output)
    }

    pub fn check_fields(&self, what: &str, output: &Output, fields: &[(&str, &str)]) {
        let image = self.image_of(what, output);
        for (field, wanted) in fields.iter().filter(|_| !image.is_null()) {
            let found = image.get(field).unwrap_or(&image["disk"][field]);
            self.check(found.to_string().trim_matches('"') == *wanted, || {
                format!("{what}: {field} is {found}, not {wanted}")
            });
        }
    }

    pub fn refuses(&self, arguments: &str, expected: &str) {
        self.check_refusal(arguments, &self.import(arguments), expected);
    }

    pub fn check_refusal(&self, what: &str, output: &Output, expected: &str) {
        let said = text(output);
        let is_refused = matches!(output.status.code(), Some(1 | 2));
        self.check(is_refused && said.contains(expected), || {
            format!(
                "{what}: expected `{expected}`, got {}: {said}",
                output.status
            )
        });
        self.check(!said.contains(crate::CANARY), || format!("{what} leaks"));
        self.check(cached(self.home()) == 0, || format!("{what} leaves files"));
    }
}

fn finish(command: &mut Command) -> Vec<u8> {
    let output = command.output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", text(&output));
    output.stdout
}
