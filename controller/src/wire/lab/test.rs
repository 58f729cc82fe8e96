//! Reads labs in both formats, and checks that each refusal names its place.

use std::io::{Cursor, Write};

use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::*;

const OWN: &str = r##"# Two networks and a router.
name = "routing"
image = "network-lab"
internet = false
sleep_after = "30m"

[servers.router]
image = "debian"
type = "n1.small"
internet = true
interfaces = ["lan/02:00:00:00:00:0a", 'wan'] # The order gives eth1 and eth2.
start = "sysctl -w net.ipv4.ip_forward=1"

[servers.router.files]
"/etc/motd" = "Grüß dich\n"
"/usr/local/bin/check" = """
#!/bin/sh
true
"""

[servers.pc_1]
interfaces = ["lan"]
"##;

const CONF: &str = r#"LAB_DESCRIPTION="Two networks and a router, für alle"
# The router.
r_1[1]='wan' # The order of the lines does not matter.
r_1[0]="lan/02:00:00:00:00:0a"
r_1[image]="kathara/frr"
r_1[mem]=256m # No quotes.
r_1[cpus]=1.5
r_1[bridged]=true
r_1[ipv6]="True"
r_1[exec]="echo '# ready'"

  pc[0] = lan
pc[num_terms]=2
pc[privileged]=false
pc[shell]="/bin/bash"
"#;

const KATHARA: [(&str, &str); 6] = [
    ("lab.conf", CONF),
    ("shared.startup", "echo all\n"),
    ("r_1.startup", "systemctl start frr\n"),
    ("r_1/etc/frr/frr.conf", "router rip\n"),
    ("shared/task.txt", "Find the route.\n"),
    ("ghost.startup", "true\n"),
];

fn file(path: &str, content: impl Into<Vec<u8>>) -> LabFile {
    let content: Vec<u8> = content.into();
    LabFile {
        path: path.to_owned(),
        content: content.into(),
        executable: false,
    }
}

fn folder(files: &[(&str, &str)]) -> Vec<LabFile> {
    files.iter().map(|(path, text)| file(path, *text)).collect()
}

fn zipped(top: &str, files: &[(&str, &str)]) -> [LabFile; 1] {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (path, text) in files {
        archive
            .start_file(format!("{top}{path}"), SimpleFileOptions::default())
            .expect("a new entry");
        archive.write_all(text.as_bytes()).expect("a write");
    }
    let bytes = archive.finish().expect("an archive").into_inner();
    [file("lab.zip", bytes)]
}

/// Returns all that was read, in a form that can be compared.
fn outcome(files: &[LabFile]) -> String {
    format!("{:#?}", parse(files).expect("a lab"))
}

fn segments(machine: &Machine) -> Vec<(&str, Option<[u8; 6]>)> {
    let links = machine.links.iter();
    links
        .map(|(link, _)| (link.segment.as_str(), link.fixed_mac.map(|mac| *mac)))
        .collect()
}

fn paths(machine: &Machine) -> Vec<(&str, bool)> {
    let files = machine.files.iter();
    files
        .map(|(path, file)| (path.as_str(), file.is_executable))
        .collect()
}

fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(|number| line(number) + "\n").collect()
}

#[track_caller]
fn assert_refused(files: &[LabFile], place: &str, cause: &str) {
    let error = parse(files).expect_err(cause);
    assert!(
        error.starts_with(&format!("{place}: ")) && error.contains(cause),
        "expected {place} and {cause}: {error}"
    );
}

#[test]
fn a_lab_file_gives_each_server_its_own_settings_or_those_of_the_lab() {
    let lab = parse(&[file("routing.toml", OWN)]).expect("a lab");
    let name = ("routing".to_owned(), Place::at("routing.toml", 2));
    assert_eq!((lab.name, lab.idle_sleep_s), (Some(name), Some(1800)));
    let [pc, router] = &lab.machines[..] else {
        panic!("{:?}", lab.machines);
    };

    assert_eq!(pc.name.as_str(), "pc_1");
    assert_eq!(pc.image.0, ImageChoice::Named("network-lab".to_owned()));
    assert_eq!(pc.size.0, Size::Type(String::new()));
    assert_eq!(segments(pc), [("lan", None)]);
    assert!(pc.is_confined && pc.files.is_empty() && pc.start.is_empty());

    assert_eq!(router.image.0, ImageChoice::Named("debian".to_owned()));
    assert_eq!(router.image.1, Place::at("routing.toml", 8));
    assert_eq!(router.size.0, Size::Type("n1.small".to_owned()));
    assert_eq!(
        segments(router),
        [("lan", Some([2, 0, 0, 0, 0, 10])), ("wan", None)]
    );
    assert!(!router.is_confined && router.naming == Naming::RoutedFirst);
    assert_eq!(
        paths(router),
        [("/etc/motd", false), ("/usr/local/bin/check", true)]
    );
    assert_eq!(router.files["/etc/motd"].content, "Grüß dich\n".as_bytes());
    assert_eq!(
        router.start,
        "#!/bin/sh -e\nsysctl -w net.ipv4.ip_forward=1\n"
    );
}

#[test]
fn a_kathara_folder_gives_each_device_its_options_files_and_scripts() {
    let lab = parse(&folder(&KATHARA)).expect("a lab");
    let [pc, router] = &lab.machines[..] else {
        panic!("{:?}", lab.machines);
    };

    assert_eq!(pc.image.0, ImageChoice::OfKathara("kathara/base".into()));
    assert_eq!(segments(pc), [("lan", None)]);
    assert!(pc.is_confined && pc.start.contains("all.disable_ipv6=1"));
    let shared = [
        ("/hostlab/shared.startup", true),
        ("/shared/task.txt", false),
    ];
    assert_eq!(paths(pc), shared);

    assert_eq!(router.name.as_str(), "r_1");
    assert_eq!(router.image.0, ImageChoice::OfKathara("kathara/frr".into()));
    let size = Size::AtLeast {
        vcpus: 2,
        memory: Mib(256),
    };
    assert_eq!(router.size, (size, Place::at("lab.conf", 7)));
    assert_eq!(
        segments(router),
        [("lan", Some([2, 0, 0, 0, 0, 10])), ("wan", None)]
    );
    assert!(!router.is_confined && router.naming == Naming::SegmentsFirst);
    let own = [("/etc/frr/frr.conf", false), ("/hostlab/r_1.startup", true)];
    assert_eq!(paths(router), [own, shared].concat());
    assert!(router.start.contains("net.ipv6.conf.all.forwarding=1"));
    let end = "bash /hostlab/shared.startup\nbash /hostlab/r_1.startup\necho '# ready'\n";
    assert!(router.start.ends_with(end), "{}", router.start);

    let [unused, copied] = &lab.warnings[..] else {
        panic!("{:?}", lab.warnings);
    };
    assert!(unused.starts_with("`ghost.startup`: it is left out"));
    assert!(copied.contains("its own copy of /shared"));
}

#[test]
fn every_way_to_save_the_files_gives_the_same_lab() {
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| text.as_bytes().to_vec(),
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for files in [&[("routing.toml", OWN)][..], &KATHARA] {
        let expected = outcome(&folder(files));
        for (mark, line_end) in [("\u{feff}", "\n"), ("", "\r\n"), ("\u{feff}", "\r\n")] {
            for encode in encodings {
                let saved = Vec::from_iter(files.iter().map(|(path, text)| {
                    let text = format!("{mark}{}", text.replace('\n', line_end));
                    file(path, encode(&text))
                }));
                assert_eq!(outcome(&saved), expected, "{mark:?} {line_end:?}");
            }
        }
    }
}

#[test]
fn an_archive_stands_for_the_folder_of_its_lab() {
    let expected = outcome(&folder(&KATHARA));
    for top in ["", "rip/", "course/week 3/", "rip\\"] {
        assert_eq!(outcome(&zipped(top, &KATHARA)), expected, "{top}");
    }

    let two_labs = [("one/lab.conf", CONF), ("two/lab.conf", CONF)];
    assert_refused(&zipped("", &two_labs), "`two/`", "a second lab");
    let leading_out = [("lab.conf", CONF), ("../motd", "")];
    assert_refused(&zipped("", &leading_out), "`../motd`", "leads out");
    let cut = file("lab.zip", &zipped("", &KATHARA)[0].content[..40]);
    assert_refused(&[cut], "`lab.zip`", "pack it again");
}

#[test]
fn a_refused_lab_file_is_named_with_its_line() {
    let servers = |count| lines(count, |number| format!("[servers.pc{number}]"));
    let interfaces = |count| {
        let list = lines(count, |number| format!("'lan{number}',"));
        format!("[servers.pc]\ninterfaces = [\n{list}]")
    };
    for largest in [servers(32), interfaces(8)] {
        parse(&[file("lab.toml", largest)]).expect("a lab");
    }
    let (servers, interfaces) = (servers(33), interfaces(9));
    for (text, line, cause) in [
        (servers.as_str(), 33, "at most 32 machines"),
        (interfaces.as_str(), 11, "more than 8 interfaces"),
        ("[servers.pc]\nimage = debian\n", 2, ""),
        ("[servers.pc]\n\ninterfaces = 'lan'", 3, "invalid type"),
        ("\nimgae = 'debian'\n[servers.pc]", 2, "`imgae`"),
        ("[servers.pc]\ninterface = []", 2, "`interface`"),
        ("[servers.pc.files]\n'/a/../b' = ''", 2, "without `..`"),
        ("[servers.pc.files]\n'etc/motd' = ''", 2, "with `/`"),
        ("[servers.pc]\ninterfaces = ['a/02:00']", 2, "no MAC"),
        ("[servers.pc]\ninterfaces = ['a b']", 2, "for a segment"),
        ("\n[servers.'my pc']", 2, "for a server"),
        ("[servers.pc_1]\n[servers.PC-1]", 2, "same host name"),
        ("sleep_after = 'soon'\n[servers.pc]", 1, "no time"),
    ] {
        let place = format!("`lab.toml`, line {line}");
        assert_refused(&[file("lab.toml", text)], &place, cause);
    }
    assert_refused(&[file("lab.toml", "")], "`lab.toml`", "no server");
    assert_refused(&[file("lab.toml", b"\xff\0")], "`lab.toml`", "not text");
}

#[test]
fn a_refused_line_of_lab_conf_is_named() {
    let devices = |count| lines(count, |number| format!("pc{number}[0]=lan"));
    let interfaces = |count| lines(count, |number| format!("pc[{number}]=lan"));
    for largest in [devices(32), interfaces(8)] {
        parse(&[file("lab.conf", largest)]).expect("a lab");
    }
    let crowded = devices(32) + "pc0[1]=lan";
    for (text, line, cause) in [
        (devices(33), 33, "at most 32 machines"),
        (interfaces(9), 9, "more than 8 interfaces"),
        (crowded, 32, "segment `lan` has more than 32"),
    ] {
        let place = format!("`lab.conf`, line {line}");
        assert_refused(&[file("lab.conf", text)], &place, cause);
    }

    for (line, cause) in [
        ("pc[1=wan", "is not DEVICE[OPTION]=VALUE"),
        ("pc[1]=\"wan", "is not DEVICE[OPTION]=VALUE"),
        ("pc[1]=", "is not DEVICE[OPTION]=VALUE"),
        ("pc[imgae]=debian", "`imgae` is unknown"),
        ("pc[2]=wan", "interface 2, but not 1"),
        ("pc[0]=wan", "interface 0 already"),
        ("pc[1]=wan/02:00:00:00:00", "no MAC address"),
        ("pc[1]=wan/02:00:00:00:00:0g", "no MAC address"),
        ("pc[1]=wan/01:00:5e:00:00:01", "multicast"),
        ("../pc[0]=lan", "no name for a device"),
        ("shared[0]=lan", "rename the device"),
        ("pc[mem]=much", "mem: `much`"),
        ("pc[cpus]=NaN", "cpus: `NaN`"),
        ("pc[bridged]=maybe", "true or false"),
        ("pc[sysctl]=kernel.panic=1", "sysctl: `kernel.panic=1`"),
        ("pc[env]=A;B=1", "NAME=VALUE"),
        ("pc[port]=8080:80", "honor the option `port`"),
        ("pc[privileged]=true", "honor the option `privileged`"),
        ("pc[volume]=/srv|/srv|ro", "honor the option `volume`"),
        ("pc[ulimit]=nofile=64", "honor the option `ulimit`"),
        ("pc[entrypoint]=/bin/true", "honor the option `entrypoint`"),
        ("pc[args]=-v", "honor the option `args`"),
        ("pc[shell]=/bin/zsh", "honor the option `shell`"),
        ("pc[\u{1b}]=1", "`\\u{1b}` is unknown"),
    ] {
        let text = format!("# One device.\npc[0]=lan\n\n{line}\n");
        assert_refused(&[file("lab.conf", text)], "`lab.conf`, line 4", cause);
    }
}

#[test]
fn a_refused_file_of_a_kathara_folder_is_named() {
    let with = |path: &str, text: &str| folder(&[("lab.conf", CONF), (path, text)]);
    for (path, cause) in [
        ("lab.ext", "cannot honor"),
        ("lab.dep", "cannot honor"),
        ("pc.shutdown", "cannot honor"),
        ("pc/../../motd", "leads out"),
        ("/etc/motd", "leads out"),
    ] {
        assert_refused(&with(path, "lan eth0\n"), &format!("`{path}`"), cause);
    }
    assert_refused(&with("pc.startup", "true\0"), "`pc.startup`", "not text");
    parse(&with("lab.ext", "# It asks for nothing.\n")).expect("a lab");
}

#[test]
fn a_small_lab_is_refused_before_its_copies_take_much_memory() {
    // The last line is malformed, so the error shows that the parser has stopped before it.
    let conf = lines(9, |number| format!("pc[{number}]=lan")) + "pc[";
    let toml = format!("[servers.pc]\ninterfaces = [{}'a b']", "'lan',".repeat(9));
    for (path, text, line) in [("lab.conf", conf, 9), ("lab.toml", toml, 2)] {
        let place = format!("`{path}`, line {line}");
        assert_refused(&[file(path, text)], &place, "more than 8 interfaces");
    }

    let half = "a".repeat(LAB_SOURCE_BYTES_MAX / 2);
    let conf = lines(3, |number| format!("pc{number}[0]=lan"));
    let files = [file("lab.conf", conf), file("shared/data", half.as_str())];
    assert_refused(&files, "`lab.conf`, line 2", "what they share");
    let servers = lines(3, |number| format!("[servers.pc{number}]"));
    let toml = format!("image = '{half}'\n{servers}");
    let files = [file("lab.toml", toml)];
    assert_refused(&files, "`lab.toml`, line 4", "what they share");
}

#[test]
fn a_variable_or_a_sysctl_stays_one_word_of_the_start_script() {
    for (value, escaped) in [
        ("a b; false", "a b; false"),
        ("$(false) `false` \"$HOME\"", "$(false) `false` \"$HOME\""),
        ("a'; false; '", r"a'\''; false; '\''"),
        (r"a\", r"a\"),
    ] {
        let text = format!("pc[env]=NOTE={value}\npc[sysctl]=net.note={value}\n");
        let lab = parse(&[file("lab.conf", text)]).expect("a lab");
        let script = &lab.machines[0].start;
        let export = format!("export 'NOTE={escaped}'\n");
        let for_logins = export.replace('\'', r"'\''");
        for expected in [
            format!(" 'net.note={escaped}'\n"),
            format!("\n{export}printf %s '{for_logins}' >/etc/profile.d/lab.sh\n"),
        ] {
            assert!(script.contains(&expected), "{expected} in {script}");
        }
    }
}

#[test]
fn the_same_machine_always_gives_the_same_user_data() {
    let packed = |files: &[(&str, &str)], is_vm| {
        let lab = parse(&folder(files)).expect("a lab");
        script::user_data(&lab.machines[1], is_vm).expect("a script")
    };
    let first = packed(&KATHARA, false);
    let mut files = KATHARA;
    files.reverse();
    assert_eq!(packed(&files, false), first);

    assert_ne!(packed(&files, true), first);
    let edited = [&files[..], &[("r_1/etc/motd", "")]].concat();
    assert_ne!(packed(&edited, false), first);
}
