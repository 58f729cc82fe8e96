//! Tests that compare the archives of container imports with those of umoci and tar.

#[path = "archives/stack.rs"]
mod stack;

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nube_image::{Meter, Options, Prepared, Progress};
use serde_json::{Value, json};
use tar::EntryType;

use stack::Entry;

struct Silent;

impl Progress for Silent {
    fn print(&self, _: &str) {}

    fn meter(&self, _: &str, _: u64) -> Box<dyn Meter + '_> {
        Box::new(Self)
    }
}

impl Meter for Silent {
    fn set(&self, _: u64) {}
}

/// On the build's file system, because `/tmp` may lack extended attributes.
const BASE: &str = env!("CARGO_TARGET_TMPDIR");

fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in(BASE).expect("a directory")
}

/// Runs the test `name` in a process whose cache is not the user's.
fn with_own_cache(name: &str, test: impl FnOnce()) {
    if std::env::var_os("XDG_CACHE_HOME").is_some_and(|cache| cache == BASE) {
        return test();
    }
    let mut again = Command::new(std::env::current_exe().expect("this program"));
    again.args(["--exact", name, "--include-ignored"]);
    let output = again.env("XDG_CACHE_HOME", BASE).output().expect("it runs");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains("ok. 1 passed"), "{}: {said}", output.status);
}

fn prepare(source: &Path) -> Prepared {
    let source = source.to_str().expect("UTF-8");
    nube_image::prepare(source, &Options::default(), &Silent).expect("imported")
}

fn run(command: &mut Command) {
    let output = command.output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {said}");
}

/// Writes an OCI layout with the tag `1`.
fn write_layout(path: &Path, layers: &[Vec<u8>]) {
    let blobs = path.join("blobs/sha256");
    fs::create_dir_all(&blobs).expect("created");
    let blob = |kind: &str, bytes: &[u8]| {
        let digest = hex::encode(ring::digest::digest(&ring::digest::SHA256, bytes));
        fs::write(blobs.join(&digest), bytes).expect("written");
        let kind = format!("application/vnd.oci.image.{kind}");
        json!({ "mediaType": kind, "digest": format!("sha256:{digest}"), "size": bytes.len() })
    };
    let layers: Vec<Value> = layers
        .iter()
        .map(|layer| blob("layer.v1.tar", layer))
        .collect();
    let digests: Vec<&Value> = layers.iter().map(|layer| &layer["digest"]).collect();
    let config = json!({
        "architecture": "amd64", "os": "linux",
        "config": { "Cmd": ["/serve"], "Volumes": { "/volume/data": {}, "/kept": {} } },
        "rootfs": { "type": "layers", "diff_ids": digests },
    });
    let config = blob("config.v1+json", config.to_string().as_bytes());
    let manifest = json!({ "schemaVersion": 2, "config": config, "layers": layers });
    let mut manifest = blob("manifest.v1+json", manifest.to_string().as_bytes());
    manifest["annotations"] = json!({ "org.opencontainers.image.ref.name": "1" });
    let index = json!({ "schemaVersion": 2, "manifests": [manifest] });
    fs::write(path.join("index.json"), index.to_string()).expect("written");
    fs::write(path.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#).expect("written");
}

/// Each path with its mode, owner, attribute, content and the first name of its inode.
fn listing(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut found, mut inodes) = (BTreeMap::new(), HashMap::new());
    let mut rest = vec![root.to_owned()];
    while let Some(folder) = rest.pop() {
        let entries = fs::read_dir(folder).expect("readable");
        let mut paths: Vec<_> = entries
            .map(|entry| entry.expect("an entry").path())
            .collect();
        paths.sort();
        for path in paths {
            let file = fs::symlink_metadata(&path).expect("readable");
            let name = path.strip_prefix(root).expect("below the root").to_owned();
            let first = inodes.entry(file.ino()).or_insert(name.clone());
            let mut value = [0; 256];
            let len = rustix::fs::lgetxattr(&path, stack::ATTRIBUTE, &mut value[..]).ok();
            let attribute = len.map(|len| value[..len].escape_ascii().to_string());
            let content = file
                .is_file()
                .then(|| fs::read_to_string(&path).expect("text"));
            let (mode, owner) = (file.mode(), (file.uid(), file.gid()));
            let details = (owner, attribute, content, fs::read_link(&path).ok(), first);
            found.insert(name, format!("{mode:o} {details:?}"));
            rest.extend(file.is_dir().then_some(path));
        }
    }
    found
}

/// Only root can unpack layers that have owners.
fn compare_with_umoci(seed: u64, has_owners: bool) {
    assert!(
        !has_owners || rustix::process::geteuid().is_root(),
        "needs root"
    );
    let dir = directory();
    let (layout, ours) = (dir.path().join("layout"), dir.path().join("ours"));
    let layers = stack::generate(seed, has_owners);
    let archives: Vec<_> = layers.iter().map(|layer| stack::archive(layer)).collect();
    write_layout(&layout, &archives);
    eprintln!("seed {seed}");

    let mut umoci = Command::new("umoci");
    umoci.args(["unpack", "--image", "layout:1"]);
    umoci.args((!has_owners).then_some("--rootless"));
    run(umoci.arg("theirs").current_dir(dir.path()));
    let theirs = listing(&dir.path().join("theirs/rootfs"));

    let prepared = prepare(&layout);
    fs::create_dir(&ours).expect("created");
    let mut tar = Command::new("tar");
    tar.args(["--xattrs", "--numeric-owner", "-xpf"]);
    run(tar.arg(&prepared.path).current_dir(&ours));
    let mut ours = listing(&ours);

    // umoci leaves volumes to the runtime.
    for added in ["volume", "volume/data", nube_proto::application::FILE] {
        assert!(ours.remove(Path::new(added)).is_some(), "no {added}");
    }
    for path in ours.keys().chain(theirs.keys()) {
        let shown = || {
            layers
                .iter()
                .map(|layer| format!("\n{layer:?}"))
                .collect::<String>()
        };
        assert_eq!(ours.get(path), theirs.get(path), "{path:?}{}", shown());
    }
}

#[test]
#[ignore = "CI"]
fn layers_are_flattened_as_umoci_does() {
    with_own_cache("layers_are_flattened_as_umoci_does", || {
        (0..18).for_each(|seed| compare_with_umoci(seed, false));
    });
}

#[test]
#[ignore = "CI"]
fn layers_keep_their_owners_as_with_umoci() {
    with_own_cache("layers_keep_their_owners_as_with_umoci", || {
        (18..36).for_each(|seed| compare_with_umoci(seed, true));
    });
}

#[test]
#[ignore = "suite storage"]
fn many_layers_are_flattened_as_umoci_does() {
    with_own_cache("many_layers_are_flattened_as_umoci_does", || {
        (36..1036).for_each(|seed| compare_with_umoci(seed, true));
    });
}

/// The members of a root file system below `prefix`, with IDs that start at `shift`.
fn system(prefix: &str, shift: u64) -> Vec<Entry> {
    let long = format!("home/{}", "n".repeat(120));
    let entry = |path: &str, kind, text: &str, mode, id: u64| Entry {
        path: format!("{prefix}{path}"),
        kind,
        text: text.to_owned(),
        mode,
        owner: (shift + id, shift + id / 2),
        attribute: (id == 1000).then(|| "two\nlines".to_owned()),
    };
    let target = format!("{prefix}{long}");
    vec![
        entry("sbin/init", EntryType::Regular, "init", 0o4755, 0),
        entry("home", EntryType::Directory, "", 0o750, 1000),
        entry(&long, EntryType::Regular, "mine", 0o600, 1000),
        entry("home/same", EntryType::Link, &target, 0o600, 1000),
        entry("home/link", EntryType::Symlink, "/rootfs/x", 0o777, 33),
    ]
}

/// As `tar` lists an archive, with its extended attributes.
fn members(archive: &Path) -> String {
    let mut tar = Command::new("tar");
    tar.args(["--xattrs", "--numeric-owner", "-tvvf"]);
    let output = tar.arg(archive).output().expect("tar runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[test]
#[ignore = "CI"]
fn exports_keep_owners_links_and_attributes() {
    with_own_cache("exports_keep_owners_links_and_attributes", compare_exports);
}

fn compare_exports() {
    let dir = directory();
    let file = dir.path().join("export.tar");
    fs::write(&file, stack::archive(&system("", 0))).expect("written");
    let expected = members(&file);
    assert!(expected.contains(stack::ATTRIBUTE), "{expected}");
    for (prefix, shift, outside) in [
        ("rootfs/", 0, "templates/"),
        ("./web/rootfs/", 100_000, "web/other/deep/"),
        ("backup/container/rootfs/", 0, "backup/snapshots/a/rootfs/"),
    ] {
        let mut others = system(outside, shift);
        others.retain(|entry| outside.ends_with("rootfs/") || entry.text != "init");
        others.extend(system(prefix, shift));
        fs::write(&file, stack::archive(&others)).expect("written");
        assert_eq!(members(&prepare(&file).path), expected, "{prefix}");
    }
}
