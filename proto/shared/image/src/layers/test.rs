//! Tests of layer merging and its limits, on generated `docker save` archives and OCI layouts.

use std::collections::BTreeMap;

use flate2::Compression;
use flate2::write::GzEncoder;
use tar::Header;

use super::*;
use crate::cache::Scratch;
use crate::container::{Container, tar as container};
use crate::progress::Silent;

/// The content or link target of a layer entry.
enum Of {
    Text(&'static str),
    Dir,
    HardLink(&'static str),
    SymLink(&'static str),
}
use Of::{Dir, HardLink, SymLink, Text};

fn layer(entries: &[(&str, Of)]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (path, of) in entries {
        let mut header = Header::new_gnu();
        header.set_mode(0o755);
        header.set_size(0);
        let link = |kind, header: &mut Header| header.set_entry_type(kind);
        let added = match of {
            Text(text) => {
                header.set_size(text.len() as u64);
                builder.append_data(&mut header, path, text.as_bytes())
            }
            Dir => {
                link(EntryType::Directory, &mut header);
                builder.append_data(&mut header, path, &[][..])
            }
            HardLink(target) => {
                link(EntryType::Link, &mut header);
                builder.append_link(&mut header, path, target)
            }
            SymLink(target) => {
                link(EntryType::Symlink, &mut header);
                builder.append_link(&mut header, path, target)
            }
        };
        added.expect("added");
    }
    builder.into_inner().expect("whole")
}

fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", crate::digest::sha256(bytes))
}

fn config(layers: &[Vec<u8>], architecture: &str) -> Vec<u8> {
    let digests: Vec<String> = layers.iter().map(|layer| digest_of(layer)).collect();
    let text = serde_json::json!({
        "architecture": architecture, "os": "linux",
        "config": {
            "Entrypoint": ["/entry"], "Cmd": ["serve"], "Env": ["A=1"],
            "User": "web", "WorkingDir": "/srv", "StopSignal": "SIGQUIT",
        },
        "rootfs": { "type": "layers", "diff_ids": digests },
    });
    text.to_string().into_bytes()
}

fn archive(members: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (name, bytes) in members {
        let mut header = Header::new_gnu();
        header.set_size(bytes.len() as u64);
        let added = builder.append_data(&mut header, name, &bytes[..]);
        added.expect("added");
    }
    builder.into_inner().expect("whole")
}

/// As `docker save` writes it.
fn saved(layers: &[Vec<u8>], config: Vec<u8>) -> Vec<u8> {
    let names: Vec<String> = (0..layers.len())
        .map(|n| format!("{n}/layer.tar"))
        .collect();
    let manifest = serde_json::json!([{ "Config": "config.json", "Layers": names }]);
    let mut members: Vec<_> = names.into_iter().zip(layers.iter().cloned()).collect();
    members.push(("config.json".to_owned(), config));
    members.push((
        "manifest.json".to_owned(),
        manifest.to_string().into_bytes(),
    ));
    archive(&members)
}

fn flat(archive: &[u8]) -> Result<(Application, BTreeMap<String, String>)> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), archive).expect("written");
    let container::Scan::Files(files) = container::scan(&Part::open(file.path())?)? else {
        panic!("a root file system");
    };
    flat_of(Container::Tar(files))
}

fn flat_of(files: Container) -> Result<(Application, BTreeMap<String, String>)> {
    let folder = tempfile::tempdir().expect("a directory");
    let mut to = Vec::new();
    let scratch = Scratch::create_in(folder.path())?;
    let work = Workspace::new(&scratch, &Silent);
    let application = flatten(&work, &Bundle::local(files, None), &mut to)?;
    let mut found = BTreeMap::new();
    for entry in Archive::new(&to[..]).entries().expect("an archive") {
        let mut entry = entry.expect("an entry");
        let path = entry.path().expect("a path").display().to_string();
        let link = entry.link_name().expect("a name");
        let text = match link.map(|link| link.display().to_string()) {
            Some(link) => format!("-> {link}"),
            None => {
                let mut bytes = Vec::new();
                entry.read_to_end(&mut bytes).expect("read");
                String::from_utf8_lossy(&bytes).into_owned()
            }
        };
        assert_eq!(
            found.insert(path.clone(), text),
            None,
            "{path} is there twice"
        );
    }
    found.remove(FILE).expect("it says what runs");
    Ok((application, found))
}

fn layers() -> Vec<Vec<u8>> {
    vec![
        layer(&[
            ("./etc", Dir),
            ("etc/old", Text("old")),
            ("etc/kept", Text("kept")),
            ("etc/twin", HardLink("etc/old")),
            ("etc/third", HardLink("./etc/old")),
            ("cache", Dir),
            ("cache/one", Text("1")),
            ("lib", Dir),
            ("lib/below", Text("below")),
        ]),
        layer(&[
            ("etc", Dir),
            ("etc/.wh.old", Text("")),
            ("etc/.wh.was-never-there", Text("")),
            ("etc/kept", Text("newer")),
            ("cache", Dir),
            ("cache/.wh..wh..opq", Text("")),
            ("cache/two", Text("2")),
            ("lib", SymLink("usr/lib")),
        ]),
    ]
}

#[test]
fn upper_layers_override_lower_ones() {
    let layers = layers();
    let (application, found) = flat(&saved(&layers, config(&layers, "amd64"))).expect("flat");
    assert_eq!(application.command, ["/entry", "serve"]);
    assert_eq!(
        (application.entrypoint_len, application.user.as_str()),
        (1, "web")
    );
    let found: Vec<(&str, &str)> = found
        .iter()
        .map(|(p, t)| (p.as_str(), t.as_str()))
        .collect();
    let expected = [
        ("cache", ""),
        ("cache/two", "2"),
        ("etc", ""),
        ("etc/kept", "newer"),
        ("etc/third", "-> etc/twin"),
        // Its first name is gone; the file is not.
        ("etc/twin", "old"),
        ("lib", "-> usr/lib"),
        // The working directory.
        ("srv", ""),
    ];
    assert_eq!(found, expected);
}

#[test]
fn what_replaces_a_directory_hides_all_layers_below() {
    let layers = [
        layer(&[
            ("a", Dir),
            ("a/x", Text("x")),
            ("b", Dir),
            ("b/z", Text("z")),
        ]),
        layer(&[("a", Dir), ("a/y", Text("y"))]),
        layer(&[("a", SymLink("b"))]),
        // Write through the link, then replace it: the opaque directory must not empty `b`.
        layer(&[("a/w", Text("w")), ("c", HardLink("a/z"))]),
        layer(&[("a", Dir), ("a/.wh..wh..opq", Text(""))]),
    ];
    let (_, found) = flat(&saved(&layers, config(&layers, "amd64"))).expect("flat");
    let paths: Vec<&str> = found.keys().map(String::as_str).collect();
    assert_eq!(paths, ["a", "b", "b/w", "b/z", "c", "srv"]);
    assert_eq!(found["c"], "-> b/z");
}

#[test]
fn a_pax_path_with_a_line_break_is_refused() {
    for key in ["path", "linkpath"] {
        let mut builder = Builder::new(Vec::new());
        let records = [(key, &b"two\nlines"[..])];
        builder.append_pax_extensions(records).expect("added");
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Symlink);
        header.set_size(0);
        let added = builder.append_link(&mut header, "cut", "target");
        added.expect("added");
        let plain = builder.into_inner().expect("whole");
        let layers = [plain.clone()];
        for file in [plain, saved(&layers, config(&layers, "amd64"))] {
            let error = flat(&file).expect_err(key);
            let cause = r"the path `two\nlines` has a line break";
            assert!(error.message.contains(cause), "{error}");
        }
    }
}

/// Builds an OCI layout, with `pack` applied to each layer. `spoil` changes the manifest.
fn layout(
    layers: &[Vec<u8>],
    pack: impl Fn(&[u8]) -> Vec<u8>,
    spoil: impl Fn(&mut serde_json::Value),
) -> Vec<(String, Vec<u8>)> {
    let mut members = Vec::new();
    let mut add = |bytes: Vec<u8>| {
        let digest = digest_of(&bytes);
        let size = bytes.len();
        members.push((member_of(&digest).expect("a digest"), bytes));
        serde_json::json!({ "digest": digest, "size": size })
    };
    let packed: Vec<_> = layers.iter().map(|layer| add(pack(layer))).collect();
    let config_blob = add(config(layers, "amd64"));
    let mut manifest = serde_json::json!({ "config": config_blob, "layers": packed });
    spoil(&mut manifest);
    let mut manifest = add(manifest.to_string().into_bytes());
    manifest["platform"] = serde_json::json!({ "architecture": "amd64", "os": "linux" });
    let other = serde_json::json!({
        "digest": "sha256:none", "size": 1,
        "platform": { "architecture": "arm64", "os": "linux" },
    });
    let index = serde_json::json!({ "manifests": [other, manifest] });
    members.push(("index.json".to_owned(), index.to_string().into_bytes()));
    members
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(bytes).expect("packed");
    gzip.finish().expect("packed")
}

/// Like parallel zstd output: two frames, followed by a skippable frame.
fn zstd(bytes: &[u8]) -> Vec<u8> {
    let (first, second) = bytes.split_at(bytes.len() / 2);
    let frame = |half| ::zstd::encode_all(half, 1).expect("packed");
    let note = [0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0, b'a', b'b', b'c'];
    [frame(first), frame(second), note.to_vec()].concat()
}

#[test]
fn a_layout_gives_the_same_result_however_it_is_stored() {
    let layers = layers();
    let plain = flat(&saved(&layers, config(&layers, "amd64"))).expect("flat");
    for pack in [gzip, zstd, <[u8]>::to_vec] {
        let members = layout(&layers, pack, |_| {});
        assert_eq!(flat(&archive(&members)).expect("flat"), plain);
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(directory.path().join("blobs/sha256")).expect("made");
        for (name, bytes) in members {
            std::fs::write(directory.path().join(name), bytes).expect("written");
        }
        assert_eq!(
            flat_of(Container::folder(directory.path())).expect("flat"),
            plain
        );
    }
}

#[test]
fn a_layer_that_comes_twice_is_a_link_to_the_first() {
    let once = layer(&[("etc/name", Text("same"))]);
    let layers = [once.clone(), once.clone()];
    let plain = flat(&saved(&layers, config(&layers, "amd64"))).expect("flat");
    let with = |kind: EntryType, target: &str| {
        let manifest = br#"[{"Config":"c","Layers":["a/layer.tar","b/layer.tar"]}]"#.to_vec();
        let members = [
            ("manifest.json".to_owned(), manifest),
            ("c".to_owned(), config(&layers, "amd64")),
            ("a/layer.tar".to_owned(), once.clone()),
        ];
        let mut builder = Builder::new(Vec::new());
        for (name, bytes) in members {
            let mut header = Header::new_gnu();
            header.set_size(bytes.len() as u64);
            builder
                .append_data(&mut header, name, &bytes[..])
                .expect("added");
        }
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(0);
        builder
            .append_link(&mut header, "b/layer.tar", target)
            .expect("added");
        flat(&builder.into_inner().expect("whole"))
    };
    assert_eq!(
        with(EntryType::Symlink, "../a/layer.tar").expect("flat"),
        plain
    );
    assert_eq!(with(EntryType::Link, "a/layer.tar").expect("flat"), plain);
    let host = "../../../../../../../../../../../etc/passwd";
    for target in [host, "/etc/passwd", "layer.tar", "../gone"] {
        let refused = with(EntryType::Symlink, target).expect_err(target).render();
        assert!(refused.contains("lacks `b/layer.tar`"), "{refused}");
    }
}

#[test]
fn sizes_are_checked() {
    let layers = layers();
    for at in ["/config/size", "/layers/1/size"] {
        let members = layout(&layers, gzip, |manifest| {
            *manifest.pointer_mut(at).expect("there") = serde_json::json!(7);
        });
        let refused = flat(&archive(&members)).expect_err(at).render();
        assert!(refused.contains("its image says 7"), "{refused}");
    }
}

/// A stream of `left` empty tar entries.
struct EmptyFiles {
    left: u32,
    header: Header,
    at: usize,
}

impl Read for EmptyFiles {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.at == 512 {
            let Some(left) = self.left.checked_sub(1) else {
                return Ok(0);
            };
            (self.left, self.at) = (left, 0);
            self.header.set_path(format!("{left:08}"))?;
            self.header.set_cksum();
        }
        let count = buffer.len().min(512 - self.at);
        buffer[..count].copy_from_slice(&self.header.as_bytes()[self.at..][..count]);
        self.at += count;
        Ok(count)
    }
}

#[test]
fn bombs_end_while_they_are_read() {
    let refused = |layer: &mut dyn Read, words: &str| {
        let mut budget = budget::Names::new();
        let text = apply(layer, "it", &mut budget, &mut Tree::default())
            .expect_err(words)
            .render();
        assert!(text.contains(words), "{text}");
    };
    let header = |kind, size: u64| {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_path("file").expect("short");
        header.set_cksum();
        header
    };
    let mut many = EmptyFiles {
        left: u32::MAX,
        header: header(EntryType::Regular, 0),
        at: 512,
    };
    // Most of the million were in other layers, which need not be read here.
    let mut budget = budget::Names::new();
    for _ in 0..990_000 {
        budget.spend(8).expect("within the budget");
    }
    let text = apply(&mut many, "it", &mut budget, &mut Tree::default())
        .expect_err("many")
        .render();
    assert!(text.contains("more than 1000000 files"), "{text}");
    // Reading stopped at the limit.
    assert!(many.left > u32::MAX - 10_100);
    for kind in [
        EntryType::GNULongName,
        EntryType::GNULongLink,
        EntryType::XHeader,
    ] {
        let long = header(kind, 8 << 30);
        let mut endless = long.as_bytes().chain(std::io::repeat(b'x'));
        refused(&mut endless, "more than 32 MiB");
    }
    let mut sparse = header(EntryType::GNUSparse, 0);
    sparse.as_gnu_mut().expect("GNU's").realsize = *b"00000000000\0";
    sparse.set_cksum();
    refused(&mut &sparse.as_bytes()[..], "stored with holes");
    let mut left = 1000;
    let mut bytes = budget::Spent::new(std::io::repeat(0), &mut left);
    let error = std::io::copy(&mut bytes, &mut std::io::sink()).expect_err("endless");
    assert!(error.to_string().contains("more than 32 GiB"), "{error}");
}

#[test]
fn content_that_differs_from_the_config_is_refused() {
    let layers = layers();
    let refused = |file: Vec<u8>, words: &str| {
        let text = flat(&file).expect_err(words).render();
        assert!(text.contains(words), "{text}");
    };
    let mut spoiled = layers.clone();
    // Corrupts the first file's content; the archive stays well-formed.
    spoiled[0][1024] ^= 1;
    refused(saved(&spoiled, config(&layers, "amd64")), "another digest");
    refused(saved(&layers, config(&layers, "arm64")), "arm64");
    refused(
        saved(&layers[..1], config(&layers, "amd64")),
        "other layers",
    );
    let manifest = br#"[{"Config":"config.json","Layers":["gone/layer.tar"]}]"#.to_vec();
    let members = [
        ("config.json".to_owned(), config(&layers[..1], "amd64")),
        ("manifest.json".to_owned(), manifest),
    ];
    refused(archive(&members), "lacks `gone/layer.tar`");
}
