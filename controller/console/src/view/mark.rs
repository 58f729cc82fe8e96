//! The marks of operating systems. An image records no distribution, so its name decides.

/// Each mark's asset, and the words that select it. The first match counts.
const MARKS: &[(&str, &[&str])] = &[
    ("almalinux.svg", &["alma", "almalinux"]),
    ("alpine.svg", &["alpine"]),
    ("archlinux.svg", &["arch", "archlinux"]),
    ("centos.svg", &["centos"]),
    ("debian.svg", &["debian"]),
    ("fedora.svg", &["fedora"]),
    ("freebsd.svg", &["freebsd"]),
    ("nixos.svg", &["nixos"]),
    ("opensuse.svg", &["opensuse"]),
    ("rocky-linux.svg", &["rocky", "rockylinux"]),
    ("ubuntu.svg", &["ubuntu"]),
    ("windows.svg", &["windows", "win"]),
    ("tux.svg", &["linux", "micro", "rescue"]),
];

/// Returns the name of the asset with the mark for an image.
pub fn system_mark(image_name: &str) -> &'static str {
    // A shared image's name starts with its project.
    let name = image_name.rsplit('/').next().unwrap_or_default();
    let has_word = |wanted: &&str| {
        let mut words = name.split(|letter: char| !letter.is_ascii_alphabetic());
        words.any(|word| word.eq_ignore_ascii_case(wanted))
    };
    let mark = MARKS.iter().find(|(_, words)| words.iter().any(has_word));
    mark.map_or("other-system.svg", |(asset, _)| asset)
}

#[cfg(test)]
mod test {
    use super::system_mark;

    #[test]
    fn a_whole_word_of_the_name_selects_the_mark() {
        assert_eq!(system_mark("ubuntu-24.04"), "ubuntu.svg");
        assert_eq!(system_mark("shop-Debian13"), "debian.svg");
        assert_eq!(system_mark("alpine/rocky-linux-9"), "rocky-linux.svg");
        assert_eq!(system_mark("search"), "other-system.svg");
    }
}
