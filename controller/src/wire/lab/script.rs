//! Packs a machine's files and its start script into user-data, so that any image that runs a script
//! can be a lab's server. The same machine always gives the same bytes.

use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::Machine;

const BOOT: &str = include_str!("boot.sh");
/// `boot.sh` names the same folder.
const FOLDER: &str = "/var/lib/nube-lab";
/// These bytes fill a line of 76 characters.
const BYTES_PER_LINE: usize = 57;

pub fn user_data(machine: &Machine, is_vm: bool) -> io::Result<Vec<u8>> {
    let archive = archive(machine, is_vm)?;
    let lines = String::from_iter(
        archive
            .chunks(BYTES_PER_LINE)
            .map(|line| STANDARD.encode(line) + "\n"),
    );
    let script = format!(
        "#!/bin/sh -e\n\
         mkdir -p -m 700 {FOLDER}\n\
         rm -rf {FOLDER}/*\n\
         mkdir {FOLDER}/files\n\
         base64 -d <<. | tar -xzmf - -C {FOLDER}\n\
         {lines}.\n\
         exec /bin/sh {FOLDER}/boot install\n"
    );
    Ok(script.into_bytes())
}

fn archive(machine: &Machine, is_vm: bool) -> io::Result<Vec<u8>> {
    let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::best()));
    let mut add = |path: &str, content: &[u8], is_executable: bool| {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(if is_executable { 0o755 } else { 0o644 });
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        tar.append_data(&mut header, path, content)
    };
    add("boot", BOOT.as_bytes(), true)?;
    for (flag, is_set) in [("is-vm", is_vm), ("is-confined", machine.is_confined)] {
        if is_set {
            add(flag, &[], false)?;
        }
    }
    if !machine.start.is_empty() {
        add("start", machine.start.as_bytes(), true)?;
    }
    for (path, file) in &machine.files {
        add(&format!("files{path}"), &file.content, file.is_executable)?;
    }
    tar.into_inner()?.finish()
}

/// Returns the text as one word of a shell's command line.
pub(super) fn shell_word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
