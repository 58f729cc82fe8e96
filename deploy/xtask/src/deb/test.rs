//! Builds the package with small scripts in place of the programs. `tests/run` tests
//! `cargo xtask deb` with the real ones.

use super::*;

fn sources(place: &Path) -> Sources {
    let root = workspace::root().expect("the workspace");
    for program in PROGRAMS {
        fs::create_dir_all(place.join("bin")).expect("made");
        fs::copy("/bin/true", place.join("bin").join(program)).expect("copied");
    }
    Sources {
        root,
        programs: place.join("bin"),
        small: false,
    }
}

#[test]
#[ignore = "tests/run"]
fn a_package_is_whole_and_the_same_sources_give_the_same_bytes() {
    let place = tempfile::tempdir().expect("a directory");
    let sources = sources(place.path());
    let mut packages = Vec::new();
    for out in ["one", "two"] {
        let out = place.path().join(out);
        fs::create_dir_all(&out).expect("made");
        let package = pack(&sources, &out).expect("packed");
        let report = inspect::inspect(&package).expect("sound");
        for file in [
            "bash-completion/completions/cloudctl",
            "man1/cloud-agent.1.gz",
        ] {
            assert!(report.contains(file), "{file} in {report}");
        }
        assert_eq!(
            fs::read_dir(&out).expect("readable").count(),
            1,
            "no stage stays"
        );
        packages.push(fs::read(package).expect("readable"));
    }
    assert_eq!(packages[0], packages[1]);
}

#[test]
#[ignore = "tests/run"]
fn a_missing_program_fails_by_its_name() {
    let place = tempfile::tempdir().expect("a directory");
    let sources = sources(place.path());
    fs::remove_file(place.path().join("bin/cloud-agent")).expect("removed");
    let error = pack(&sources, place.path()).expect_err("not whole");
    assert!(format!("{error:#}").contains("cloud-agent"), "{error:#}");
}

#[test]
#[ignore = "suite install"]
fn apt_takes_the_package_from_the_repository_unless_it_was_changed() {
    let place = tempfile::tempdir().expect("a directory");
    let sources = sources(place.path());
    pack(&sources, place.path()).expect("packed");
    let mut script = Command::new(sources.root.join("deploy/xtask/src/deb/test-apt.sh"));
    script
        .arg(sources.root.join("deploy/apt-repository"))
        .current_dir(place.path())
        .env("LC_ALL", "C");
    let output = process::capture_text(&mut script).expect("the script runs");
    let results = "intact: accepted\nchanged package: refused\nother bytes: refused\nchanged index: refused\n";
    assert!(output.ends_with(results), "{output}");
}
