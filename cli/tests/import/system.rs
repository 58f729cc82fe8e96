//! Tests of what import detects in a disk: size, snapshots, architecture, firmware and login user.

use crate::craft::Craft;
use crate::folder::{Folder, cloud_config, program};

#[test]
#[ignore = "CI"]
fn thin_disks_are_taken_up_to_2_tib() {
    let (folder, _) = Folder::with_disk();
    folder.convert("thin.qcow2", "qcow2");
    for bytes in [100_u64 << 30, 2 << 40] {
        folder.run(&format!("qemu-img resize -q thin.qcow2 {bytes}"));
        let image = folder.image_of("thin.qcow2", &folder.import("thin.qcow2"));
        assert_eq!(image["virtual_size_bytes"], bytes.to_string());
        let stored = image["disk"]["size_bytes"].as_str().expect("a size");
        assert!(stored.parse::<u64>().expect("a number") < 2 << 20);
    }
    folder.run("qemu-img resize -q thin.qcow2 +1M");
    folder.refuses("thin.qcow2", "more than the");
}

#[test]
#[ignore = "CI"]
fn a_thin_disk_is_one_image_in_every_format() {
    let (folder, _) = Folder::with_disk();
    folder.run("truncate -s 20G disk.raw");
    let digest = folder.digest("disk.raw");
    folder.run("tar -Scf gnu.tar disk.raw");
    folder.run("tar -Scf posix.tar --format=posix disk.raw");
    folder.convert("split.vmdk", "vmdk -o subformat=twoGbMaxExtentSparse");
    for name in ["gnu.tar", "posix.tar", "split.vmdk"] {
        folder.takes(name, &[("sha256", &digest)]);
    }
}

#[test]
#[ignore = "CI"]
fn the_current_state_of_a_disk_with_snapshots_is_taken() {
    let (folder, before) = Folder::with_disk();
    folder.convert("disk.qcow2", "qcow2 -c");
    folder.run("qemu-img snapshot -c before disk.qcow2");
    folder.write("tree/etc/cloud/cloud.cfg", cloud_config("later"));
    folder.disk("later.raw");
    folder.run("qemu-img convert -n -f raw -O qcow2 later.raw disk.qcow2");
    let after = folder.digest("later.raw");
    assert_ne!(before, after);
    let said = folder.takes("disk.qcow2", &[("sha256", &after), ("user", "later")]);
    assert!(said.contains("snapshots"), "{said}");
}

#[test]
#[ignore = "CI"]
fn the_login_user_is_the_one_that_cloud_init_creates() {
    let (folder, _) = Folder::with_disk();
    folder.takes("disk.raw", &[("user", "tester")]);
    for (name, user) in [
        ("10_a.cfg", "early"),
        ("50_b.cfg", "admin"),
        ("99.off", "no"),
    ] {
        let path = format!("tree/etc/cloud/cloud.cfg.d/{name}");
        folder.write(&path, cloud_config(user));
    }
    folder.disk("drop-in.raw");
    folder.takes("drop-in.raw", &[("user", "admin")]);
    folder.takes("drop-in.raw --user me", &[("user", "me")]);
    folder.write("tree/sbin/init", program(62));
    folder.run("tar -cf rootfs.tar -C tree .");
    folder.takes("rootfs.tar", &[("user", "admin")]);
}

#[test]
#[ignore = "CI"]
fn partition_types_determine_firmware_and_architecture() {
    let folder = Folder::new();
    let disk = |root: &str| {
        folder.write("disk.raw", Craft(vec![0; 4 << 20]).0);
        let script = format!("label: gpt\nsize=1MiB,type={root}\nsize=512KiB,type=U\n");
        folder.partition("disk.raw", &script);
        folder.convert("disk.qcow2", "qcow2");
        "disk.qcow2 --user root"
    };
    let fields = [("firmware", "FIRMWARE_UEFI"), ("architecture", "x86_64")];
    folder.takes(disk("4F68BCE3-E8CD-4DB1-96E7-FBCAF984B709"), &fields);
    folder.refuses(disk("B921B045-1DF0-41C3-AF44-4C6F280D3FAE"), "arm64");
    folder.refuses(disk("72EC70A6-CF74-40E6-BD49-4BDA08E8F224"), "riscv64");
}

#[test]
#[ignore = "CI"]
fn programs_and_labels_determine_the_architecture() {
    let folder = Folder::new();
    folder.write("tree/usr/bin/env", program(183));
    folder.write("tree/sbin/init", "#!/bin/sh\n");
    folder.disk("disk.raw");
    folder.run("tar -czf rootfs.tar.gz -C tree .");
    folder.run("xorriso -as mkisofs -quiet -V Debian_arm64_1 -o disc.iso tree");
    for name in ["disk.raw", "rootfs.tar.gz", "disc.iso"] {
        folder.refuses(&format!("{name} --user root"), "architecture arm64");
    }
    folder.run("xorriso -as mkisofs -quiet -V Debian_amd64_1 -o disc.iso tree");
    folder.run("xz -0k disc.iso");
    let digest = folder.checksum(256, "disc.iso");
    let fields = [("disk_format", "DISK_FORMAT_CD"), ("sha256", &digest)];
    folder.takes("disc.iso.xz", &fields);
}

#[test]
#[ignore = "CI"]
fn a_cloud_init_that_will_not_read_the_seed_is_reported() {
    let (folder, _) = Folder::with_disk();
    let reads = [("user_data_support", "USER_DATA_SUPPORT_CLOUD_INIT")];
    let ignores = [("user_data_support", "USER_DATA_SUPPORT_NONE")];
    let pinned = "tree/etc/cloud/cloud.cfg.d/90_dpkg.cfg";
    folder.write(pinned, "datasource_list: [ Azure, NoCloud ]\n");
    folder.disk("both.raw");
    assert!(!folder.takes("both.raw", &reads).contains("no SSH key"));

    folder.write(pinned, "datasource_list: [ Ec2 ]\n");
    folder.disk("pinned.raw");
    let said = folder.takes("pinned.raw", &ignores);
    assert!(
        said.contains("90_dpkg.cfg") && said.contains("cloudctl console"),
        "{said}"
    );
    folder.takes("pinned.raw --datasource ec2", &reads);

    folder.write("tree/etc/cloud/cloud-init.disabled", "");
    folder.disk("disabled.raw");
    let said = folder.takes("disabled.raw --datasource ec2", &ignores);
    assert!(
        said.contains("remove /etc/cloud/cloud-init.disabled"),
        "{said}"
    );
}

#[test]
#[ignore = "CI"]
fn a_descriptor_chooses_the_devices_and_an_unknown_one_is_named() {
    let (folder, _) = Folder::with_disk();
    folder.convert("vm/vm.vmdk", "vmdk");
    let import = |controller: &str, card: &str, options: &str| {
        let vmx = format!(
            "config.version = \"8\"\nscsi0.present = \"TRUE\"\nscsi0.virtualDev = \"{controller}\"\n\
             scsi0:0.present = \"TRUE\"\nscsi0:0.fileName = \"vm.vmdk\"\n\
             ethernet0.present = \"TRUE\"\nethernet0.virtualDev = \"{card}\"\n"
        );
        folder.write("vm/vm.vmx", vmx);
        folder.takes(&format!("vm {options}"), &[])
    };
    let said = import("pvscsi", "vmxnet3", "");
    assert!(
        said.contains("DISK_BUS_PVSCSI") && said.contains("NETWORK_CARD_VMXNET3"),
        "{said}"
    );
    assert!(!said.contains("Nube has no"), "{said}");
    let said = import("pvscsi", "vmxnet3", "--disk-bus sata");
    assert!(
        said.contains("DISK_BUS_SATA") && said.contains("NETWORK_CARD_VMXNET3"),
        "{said}"
    );
    let said = import("frobnic", "vlance", "");
    assert!(
        said.contains("Nube has no `frobnic`") && said.contains("--disk-bus"),
        "{said}"
    );
    assert!(
        said.contains("Nube has no `vlance`") && said.contains("--network-card"),
        "{said}"
    );
    folder.refuses("vm --disk-bus nvme", "sata");
}
