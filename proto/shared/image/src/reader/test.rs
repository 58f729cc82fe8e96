//! Plays the controller for a reader, with file systems that `mkfs.ext4` has made.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;

use nube_proto::agent::v1::{ReaderChunk, ReaderMessage};
use nube_proto::host::reader::{CHUNK_BYTES, framed};
use prost::Message as _;

use super::*;

const DISK_BYTES: usize = 64 << 20;

fn file_system(fill: impl FnOnce(&Path)) -> Vec<u8> {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path().join("root");
    fs::create_dir(&root).expect("a folder");
    fill(&root);
    let image = directory.path().join("disk");
    let mut mkfs = Command::new("/usr/sbin/mkfs.ext4");
    mkfs.args(["-q", "-d"])
        .args([&root, &image])
        .arg(format!("{}k", DISK_BYTES >> 10));
    assert!(mkfs.status().expect("mkfs.ext4 is installed").success());
    fs::read(image).expect("the disk")
}

fn write(path: &Path, bytes: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().expect("a folder")).expect("made");
    fs::write(path, bytes).expect("written");
}

/// Returns a disk with an XFS partition, and then `contents` as the second one.
fn partitioned(contents: &[u8]) -> Vec<u8> {
    let mut disk = vec![0; 2 << 20];
    for (slot, start, sectors) in [
        (0, 2048u32, 2048u32),
        (1, 4096, (contents.len() / 512) as u32),
    ] {
        let entry = &mut disk[446 + 16 * slot..][..16];
        entry[4] = 0x83;
        entry[8..12].copy_from_slice(&start.to_le_bytes());
        entry[12..].copy_from_slice(&sectors.to_le_bytes());
    }
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    disk[1 << 20..][..4].copy_from_slice(b"XFSB");
    [&disk, contents].concat()
}

#[derive(Default)]
struct Answer {
    listing: BackupFiles,
    contents: BTreeMap<String, Vec<u8>>,
    left_out: Vec<String>,
    end: ReaderEnd,
    fetched: BTreeSet<u32>,
}

fn ask(disk: &[u8], request: ReaderRequest) -> Answer {
    let (mut socket, theirs) = UnixStream::pair().expect("a socket");
    let reader = std::thread::spawn(|| serve(theirs));
    let request = ReaderRequest {
        disk_bytes: disk.len() as u64,
        ..request
    };
    socket.write_all(&framed(&request)).expect("sent");
    let mut answer = Answer::default();
    let mut current = String::new();
    loop {
        let mut length = [0; 4];
        socket.read_exact(&mut length).expect("a length");
        let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
        socket.read_exact(&mut bytes).expect("a message");
        match ReaderMessage::decode(&*bytes)
            .expect("valid")
            .message
            .expect("a kind")
        {
            Message::NeedsChunk(position) => {
                answer.fetched.insert(position);
                let bytes = disk
                    .chunks(CHUNK_BYTES)
                    .nth(position as usize)
                    .expect("within the disk");
                let chunk = ReaderChunk {
                    stored: zstd::bulk::compress(bytes, 1).expect("compressed").into(),
                    sha256: ring::digest::digest(&ring::digest::SHA256, bytes)
                        .as_ref()
                        .to_vec()
                        .into(),
                };
                socket.write_all(&framed(&chunk)).expect("sent");
            }
            Message::Listing(listing) => answer.listing = listing,
            Message::Entry(entry) => {
                current = entry.name;
                answer.contents.insert(current.clone(), Vec::new());
            }
            Message::Data(data) => answer
                .contents
                .entry(current.clone())
                .or_default()
                .extend(data),
            Message::LeftOut(text) => answer.left_out.push(text),
            Message::End(end) => {
                reader.join().expect("no panic").expect("it was answered");
                return Answer { end, ..answer };
            }
        }
    }
}

fn listing(path: &str) -> ReaderRequest {
    ReaderRequest {
        path: path.to_owned(),
        ..Default::default()
    }
}

fn contents(path: &str) -> ReaderRequest {
    ReaderRequest {
        wants_contents: true,
        ..listing(path)
    }
}

#[test]
fn a_folder_behind_a_partition_table_is_read_from_a_few_chunks() {
    let large = Vec::from_iter((0..3_000_000u32).map(|number| (number % 251) as u8));
    let disk = partitioned(&file_system(|root| {
        write(&root.join("srv/ann/work/übung 1.txt"), "solved");
        write(&root.join("srv/ann/work/data/large"), &large);
        write(&root.join("srv/bo/other"), vec![7; 30 << 20]);
        std::os::unix::fs::symlink("/etc/shadow", root.join("srv/ann/work/escape"))
            .expect("a link");
    }));

    let listed = ask(&disk, listing("srv/ann/work/")).listing;
    let names = Vec::from_iter(listed.files.iter().map(|file| file.name.as_str()));
    assert_eq!(names, ["data", "escape", "übung 1.txt"]);
    let systems = Vec::from_iter(
        listed
            .partitions
            .iter()
            .map(|partition| partition.file_system.as_str()),
    );
    assert_eq!((systems, listed.partition), (vec!["XFS", "ext4"], 2));

    let folder = ask(&disk, contents("/srv/bo/../ann/work"));
    assert_eq!(folder.end, ReaderEnd::default());
    assert_eq!(folder.contents["übung 1.txt"], b"solved");
    assert!(folder.contents["data/large"] == large);
    assert_eq!(folder.left_out, ["escape: it is a link to /etc/shadow"]);
    assert!(folder.fetched.len() < 16, "{:?}", folder.fetched);

    assert_eq!(
        ask(&disk, contents("/srv/cy")).end.result(),
        Outcome::NotFound
    );
    let of_xfs = ask(
        &disk,
        ReaderRequest {
            partition: 1,
            ..listing("")
        },
    )
    .end;
    assert!(of_xfs.cause.contains("1: XFS, 2: ext4"), "{of_xfs:?}");
}

#[test]
fn a_folder_that_is_too_large_is_refused_before_any_data() {
    let disk = file_system(|root| {
        write(&root.join("work/small"), "text");
        let sparse = fs::File::create(root.join("work/sparse")).expect("a file");
        sparse.set_len(50 << 30).expect("grown");
    });
    let refused = ask(&disk, contents("work"));
    assert_eq!(refused.end.result(), Outcome::TooLarge, "{:?}", refused.end);
    assert!(refused.contents.is_empty());
    let partial = ask(
        &disk,
        ReaderRequest {
            takes_what_fits: true,
            ..contents("work")
        },
    );
    assert_eq!(partial.end, refused.end);
    assert_eq!(Vec::from_iter(partial.contents.keys()), ["small", "work"]);
    assert_eq!(
        ask(&disk, contents("work/small")).contents["small"],
        b"text"
    );
}

#[test]
fn a_containers_paths_start_in_its_upper_layer() {
    let disk = file_system(|root| {
        write(&root.join("upper/srv/notes"), "text");
        write(&root.join("srv/notes"), "outside");
        fs::create_dir(root.join("upper/ann")).expect("a folder");
        for (name, target) in [
            ("absolute", "/srv"),
            ("relative", "../../srv"),
            ("loop", "/ann/loop"),
        ] {
            std::os::unix::fs::symlink(target, root.join("upper/ann").join(name)).expect("a link");
        }
    });
    let read = |path: &str| {
        let request = ReaderRequest {
            is_container_root: true,
            ..contents(path)
        };
        ask(&disk, request)
    };
    for path in [
        "/srv/notes",
        "/../srv/./notes",
        "/ann/absolute",
        "/ann/absolute/../srv",
        "/ann/relative/notes",
    ] {
        assert_eq!(read(path).contents["notes"], b"text", "{path}");
    }
    assert_eq!(read("/").contents["srv/notes"], b"text");
    let endless = read("/ann/loop").end;
    assert!(endless.cause.contains("too many"), "{endless:?}");
}

#[test]
fn a_damaged_file_system_gives_an_error_and_no_panic() {
    let mut disk = file_system(|root| write(&root.join("work/notes"), "text"));
    assert_eq!(ask(&disk, contents("work")).end.result(), Outcome::Done);
    // The superblock stays, and the tables after it are overwritten.
    disk[2048..1 << 20].fill(0xa5);
    assert_eq!(
        ask(&disk, contents("work")).end.result(),
        Outcome::Unreadable
    );
}
