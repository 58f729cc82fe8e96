//! Root file systems, exports of Incus and LXC, and application images in files.

use crate::folder::{Folder, program};

const ROOTFS: (&str, &str) = ("disk_format", "DISK_FORMAT_ROOTFS");
const APPLICATION: (&str, &str) = ("disk_format", "DISK_FORMAT_APPLICATION");
const METADATA: &str = "architecture: x86_64\ncreation_date: 1\n";

fn system(folder: &Folder, root: &str) {
    folder.write(&format!("{root}/usr/sbin/init"), program(62));
    folder.write(&format!("{root}/etc/passwd"), "root:x:0:0::/root:\n");
    folder.run(&format!("ln -s usr/sbin {root}/sbin"));
}

#[test]
#[ignore = "CI"]
fn root_file_systems_are_taken() {
    let folder = Folder::new();
    system(&folder, "rootfs");
    folder.run("tar -cf rootfs.tar -C rootfs .");
    let digest = folder.checksum(256, "rootfs.tar");
    for tool in ["xz", "gzip", "zstd", "bzip2"] {
        folder.run_into("packed", &format!("{tool} -1c rootfs.tar"));
        folder.takes("packed", &[ROOTFS, ("sha256", &digest)]);
    }
    for compression in ["gzip", "xz", "zstd"] {
        let name = format!("{compression}.squashfs");
        folder.run(&format!(
            "mksquashfs rootfs {name} -quiet -comp {compression}"
        ));
        folder.takes(&name, &[ROOTFS]);
    }
    folder.refuses("rootfs", "pack a root file system");
    folder.run("tar -cf export.tar -C rootfs etc");
    folder.refuses("export.tar", "without /sbin/init");

    folder.run("truncate -s 1M rootfs/lastlog");
    folder.run("tar -Scf gnu.tar rootfs");
    folder.takes("gnu.tar", &[ROOTFS]);
    folder.run("tar -Scf posix.tar --format=posix rootfs");
    folder.refuses("posix.tar", "without `--sparse`");
}

#[test]
#[ignore = "CI"]
fn incus_containers_are_taken() {
    let folder = Folder::new();
    system(&folder, "rootfs");
    folder.write("metadata.yaml", METADATA);
    folder.write("templates/hostname.tpl", "{{ instance.name }}\n");
    folder.run("tar -cf incus.tar metadata.yaml rootfs templates");
    folder.takes("incus.tar", &[ROOTFS]);

    folder.run_into("split/incus.tar.xz", "tar -cJ metadata.yaml templates");
    folder.run("mksquashfs rootfs split/rootfs.squashfs -quiet");
    folder.takes("split", &[ROOTFS]);
    folder.refuses("split/incus.tar.xz", "only the metadata");

    folder.write("backup/index.yaml", "name: web\n");
    system(&folder, "backup/snapshots/snap0/rootfs");
    system(&folder, "backup/container/rootfs");
    folder.run("tar -czf backup.tar.gz backup");
    folder.takes("backup.tar.gz", &[ROOTFS]);
}

#[test]
#[ignore = "CI"]
fn incus_vms_are_taken() {
    let (folder, digest) = Folder::with_disk();
    let same = [("sha256", &*digest)];
    folder.write("metadata.yaml", METADATA);
    folder.convert("rootfs.img", "qcow2");
    folder.run("tar -czf unified.tar.gz metadata.yaml rootfs.img");
    folder.takes("unified.tar.gz", &same);

    folder.run_into("split/meta-0a1b.tar.xz", "tar -cJ metadata.yaml");
    folder.convert("split/0a1b.qcow2", "qcow2");
    folder.takes("split", &same);

    // The VM's configuration volume has a link to its UEFI variables.
    folder.write("backup/index.yaml", "name: web\n");
    folder.write("backup/virtual-machine/OVMF_VARS.4MB.fd", "variables");
    folder.run("ln -s OVMF_VARS.4MB.fd backup/virtual-machine/qemu.nvram");
    folder.copy("disk.raw", "backup/virtual-machine.img");
    folder.copy("rootfs.img", "backup/virtual-machine-snapshots/snap0.img");
    folder.run("tar -czf backup.tar.gz backup");
    folder.takes("backup.tar.gz", &same);

    folder.write("metadata.yaml", METADATA.replace("x86_64", "aarch64"));
    folder.run("tar -cf arm.tar metadata.yaml rootfs.img");
    folder.refuses("arm.tar", "architecture aarch64");
}

/// Adds an image to the OCI layout `layout`.
fn application(folder: &Folder, tag: &str) {
    folder.write("files/bin/serve", tag);
    folder.run("tar -cf layer.tar -C files bin");
    for step in [
        "new",
        "raw add-layer",
        "config --config.cmd /bin/serve --architecture amd64 --os linux",
    ] {
        let layer = if step.starts_with("raw") {
            "layer.tar"
        } else {
            ""
        };
        folder.run(&format!("umoci {step} --image layout:{tag} {layer}"));
    }
}

#[test]
#[ignore = "CI"]
fn an_application_is_one_image_from_every_transport() {
    let folder = Folder::new();
    folder.run("umoci init --layout layout");
    application(&folder, "1");
    let digest = folder.digest("layout");
    let same = [APPLICATION, ("sha256", &*digest)];
    for target in [
        "docker-archive:app.tar:team/web:1",
        "oci-archive:oci.tar:1",
        "oci:zstd:1 --dest-compress-format zstd",
    ] {
        folder.run(&format!(
            "skopeo --insecure-policy copy -q oci:layout:1 {target}"
        ));
    }
    folder.run("gzip -k app.tar");
    folder.run("umoci tag --image layout:1 latest");
    folder.run("tar -cf two-tags.tar -C layout .");
    let sources = "app.tar app.tar.gz docker-archive:app.tar docker-archive:app.tar:team/web:1 \
                   oci.tar oci-archive:oci.tar:1 oci:zstd oci:layout two-tags.tar";
    for source in sources.split(' ') {
        folder.takes(source, &same);
    }
    folder.check_fields("a pipe", &folder.piped("app.tar", "--name x"), &same);
    let whole = folder.read("app.tar");
    folder.write("cut.tar", &whole[..whole.len() / 2]);
    folder.refuses("cut.tar", "cut off");
    folder.refuses("docker-archive:app.tar:team/web:2", "no image has this tag");
    folder.refuses("docker-archive:missing.tar", "No such file");

    application(&folder, "2");
    folder.refuses("oci:layout", "oci:PATH:TAG");
    folder.takes("oci:layout:latest", &same);
    assert_ne!(folder.digest("oci:layout:2"), digest);
    folder.run("umoci config --image layout:2 --architecture arm64");
    folder.refuses("oci:layout:2", "arm64");

    folder.run("truncate -s 1M files/lastlog");
    folder.run("tar -Scf sparse.tar --format=posix -C files lastlog");
    folder.run("umoci raw add-layer --image layout:1 sparse.tar");
    folder.refuses("oci:layout:1", "stored with holes");
}
