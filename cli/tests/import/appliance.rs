//! Exports of VirtualBox, VMware and Vagrant.

use crate::CANARY;
use crate::folder::Folder;

const STREAM: &str = "vmdk -o subformat=streamOptimized";

/// A VM with 2 CPUs, 4096 MiB and a disk of 3 GiB, in VMware's spelling.
fn ovf(file: &str) -> String {
    format!(
        r#"<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="urn:ovf" xmlns:rasd="urn:rasd"
 xmlns:vmw="urn:vmw">
 <References><File ovf:id="file1" ovf:href="{file}"/></References>
 <DiskSection><Disk ovf:diskId="vmdisk1" ovf:fileRef="file1" ovf:capacity="3"
  ovf:capacityAllocationUnits="byte * 2^30"/></DiskSection>
 <VirtualSystem ovf:id="vm">
  <OperatingSystemSection ovf:id="96" vmw:osType="debian12_64Guest"/>
  <VirtualHardwareSection>
   <Item><rasd:AllocationUnits>hertz * 10^6</rasd:AllocationUnits>
    <rasd:ResourceType>3</rasd:ResourceType><rasd:VirtualQuantity>2</rasd:VirtualQuantity></Item>
   <Item><rasd:AllocationUnits>byte * 2^20</rasd:AllocationUnits>
    <rasd:ResourceType>4</rasd:ResourceType><rasd:VirtualQuantity>4096</rasd:VirtualQuantity></Item>
   <Item><rasd:HostResource>ovf:/disk/vmdisk1</rasd:HostResource>
    <rasd:ResourceType>17</rasd:ResourceType></Item>
   <vmw:Config ovf:required="false" vmw:key="firmware" vmw:value="bios"/>
  </VirtualHardwareSection>
 </VirtualSystem>
</Envelope>"#
    )
}

fn vmx(file: &str) -> String {
    format!(
        ".encoding = \"UTF-8\"\r\nconfig.version = \"8\"\r\nguestOS = \"debian12-64\"\r\n\
         memSize = \"4096\"\r\nnumvcpus = \"2\"\r\nsata0:1.fileName = \"auto detect\"\r\n\
         scsi0:0.present = \"TRUE\"\r\nscsi0:0.fileName = \"{file}\"\r\n"
    )
}

fn vbox(file: &str) -> String {
    format!(
        r#"<?xml version="1.0"?>
<!-- Written by the hypervisor. -->
<VirtualBox xmlns="http://www.virtualbox.org/" version="1.19-linux">
 <Machine uuid="{{0}}" name="vm" OSType="Debian_64">
  <MediaRegistry><HardDisks>
   <HardDisk uuid="{{1}}" location="detached.vdi" format="VDI"/>
   <HardDisk uuid="{{2}}" location="{file}" format="VDI"/>
  </HardDisks></MediaRegistry>
  <Hardware><CPU count="2"/><Memory RAMSize="4096"/></Hardware>
  <StorageControllers><StorageController name="SATA">
   <AttachedDevice type="DVD" port="1"><Image uuid="{{3}}"/></AttachedDevice>
   <AttachedDevice type="HardDisk" port="0"><Image uuid="{{2}}"/></AttachedDevice>
  </StorageController></StorageControllers>
 </Machine>
</VirtualBox>"#
    )
}

fn vmdk(file: &str) -> String {
    format!("# Disk DescriptorFile\ncreateType=\"vmfs\"\nRW 8192 VMFS \"{file}\"\n")
}

fn described(digest: &str) -> [(&str, &str); 3] {
    [
        ("sha256", digest),
        ("default_memory_mib", "4096"),
        ("default_vcpus", "2"),
    ]
}

#[test]
#[ignore = "CI"]
fn the_other_disks_of_an_ovf_package_are_converted() {
    let (folder, digest) = Folder::with_disk();
    folder.convert("vm/boot.vmdk", STREAM);
    let file = r#"<File ovf:id="file2" ovf:href="data.vmdk"/></References>"#;
    let disk = r#"<DiskSection><Disk ovf:diskId="vmdisk2" ovf:fileRef="file2"/>"#;
    let text = ovf("boot.vmdk").replace("</References>", file);
    folder.write("vm/vm.ovf", text.replace("<DiskSection>", disk));
    folder.refuses("vm", "data.vmdk");
    folder.run("qemu-img create -q -f vmdk vm/data.vmdk 8M");
    let said = folder.takes("vm", &described(&digest));
    assert!(said.contains("a data disk of 8 MiB"), "{said}");
}

#[test]
#[ignore = "CI"]
fn an_ovf_package_is_taken_however_it_is_packed() {
    let (folder, digest) = Folder::with_disk();
    folder.convert("vm/disk.vmdk", STREAM);
    folder.write("vm/vm.ovf", ovf("disk.vmdk"));
    folder.run("tar --format=ustar -cf plain.ova -C vm vm.ovf disk.vmdk");
    folder.run("tar -cf dot.ova -C vm .");
    folder.run("tar --format=posix -czf nested.tar.gz vm");
    folder.run("zip -qr vm.zip vm");
    folder.write("vm/._vm.ovf", b"\0\x05\x16\x07");
    folder.run("tar -cf mac.ova -C vm ._vm.ovf vm.ovf disk.vmdk");

    folder.run_into("gzip/disk.vmdk.gz", "gzip -1c vm/disk.vmdk");
    folder.write("gzip/vm.ovf", ovf(r#"disk.vmdk.gz" ovf:compression="gzip"#));
    folder.run("tar -cf gzip.ova -C gzip vm.ovf disk.vmdk.gz");
    folder.run("zip -q gzip.ova.zip gzip.ova");

    folder.write("chunks/vm.ovf", ovf(r#"disk.vmdk" ovf:chunkSize="100000"#));
    folder.run("split -b 100000 -d -a 9 vm/disk.vmdk chunks/disk.vmdk.");
    folder.copy("vm/disk.vmdk", "escaped/my disk.vmdk");
    folder.write(
        "escaped/vm.ovf",
        format!("\u{feff}{}", ovf("my%20disk.vmdk")),
    );

    let sources = "vm vm/vm.ovf plain.ova dot.ova mac.ova nested.tar.gz vm.zip gzip.ova \
                   gzip.ova.zip chunks escaped";
    let fields = [&described(&digest)[..], &[("disk_mib_min", "3072")]].concat();
    for source in sources.split(' ') {
        folder.takes(source, &fields);
    }
    folder.write("vm/vm.ovf", ovf(r#"disk.vmdk" ovf:size="99999999"#));
    folder.refuses("vm", "cut off");
    folder.run("rm chunks/disk.vmdk.000000002");
    folder.refuses("chunks", "cut off");
}

#[test]
#[ignore = "CI"]
fn manifests_are_verified() {
    let (folder, digest) = Folder::with_disk();
    folder.convert("vm/disk.vhd", "vpc -o force_size=on");
    folder.write("vm/vm.ovf", ovf("disk.vhd"));
    folder.run("cp -r vm damaged");
    let mut disk = folder.read("vm/disk.vhd");
    disk[900_000] ^= 1;
    folder.write("damaged/disk.vhd", disk);
    for (bits, form) in [
        (1, "SHA1(FILE)= SUM\n"),
        (256, "SHA256(FILE)= SUM\r\n"),
        (512, "SHA512(FILE)= SUM\n"),
        // VirtualBox and OpenSSL 3.
        (1, "SHA1 (FILE) = SUM\n"),
        (256, "SHA2-256(FILE)= SUM\n"),
    ] {
        let manifest = ["vm.ovf", "disk.vhd"].map(|file| {
            let sum = folder.checksum(bits, &format!("vm/{file}"));
            form.replace("FILE", file).replace("SUM", &sum)
        });
        for name in ["vm", "damaged"] {
            folder.write(&format!("{name}/vm.mf"), manifest.concat());
            folder.run(&format!(
                "tar -cf {name}.ova -C {name} vm.ovf disk.vhd vm.mf"
            ));
        }
        folder.takes("vm.ova", &[("sha256", &digest)]);
        let expected = "`disk.vhd` in `damaged.ova` does not match the manifest `vm.mf`";
        folder.refuses("damaged.ova", expected);
    }
    folder.refuses("damaged/vm.ovf", "does not match the manifest");
    folder.write("vm/vm.ovf", ovf("disk.vhd").replace("4096", "8192"));
    folder.refuses("vm", "vm.ovf` does not match the manifest");
    folder.write("vm/vm.mf", "MD5(disk.vhd)= 00\n");
    folder.refuses("vm", "line 1 of the manifest");
}

#[test]
#[ignore = "CI"]
fn descriptors_determine_hardware_and_architecture() {
    let (folder, _) = Folder::with_disk();
    // Either firmware can start it; the disk alone suggests UEFI.
    folder.partition("disk.raw", "start=2048,type=ef");
    folder.takes("disk.raw", &[("firmware", "FIRMWARE_UEFI")]);
    let base = ovf("disk.raw");
    for (from, to, field) in [
        ("", "", ("firmware", "FIRMWARE_BIOS")),
        ("\"bios\"", "\"efi\"", ("firmware", "FIRMWARE_UEFI")),
        ("byte * 2^20", "MegaBytes", ("default_memory_mib", "4096")),
        ("byte * 2^20", "byte*2^10", ("default_memory_mib", "4")),
        ("byte * 2^30", "byte * 2^20", ("disk_mib_min", "0")),
    ] {
        folder.write("vm.ovf", base.replace(from, to));
        folder.takes("vm.ovf", &[field]);
    }
    folder.write("vm.ovf", base.replace("2^30", "2^40"));
    folder.refuses("vm.ovf", "more than the");
    for (name, text) in [
        ("vm.ovf", base.replace("debian12_64", "arm-debian12-64")),
        ("vm.vmx", vmx("d.vmdk").replace("debian12", "arm-debian12")),
        ("vm.vbox", vbox("disk.raw").replace("_64", "_arm64")),
    ] {
        folder.write("d.vmdk", vmdk("disk.raw"));
        folder.write(name, text);
        folder.refuses(name, "architecture arm64");
    }
}

#[test]
#[ignore = "CI"]
fn vmware_folders_are_taken() {
    let (folder, digest) = Folder::with_disk();
    for kind in [
        "monolithicSparse",
        "monolithicFlat",
        "twoGbMaxExtentSparse",
        "twoGbMaxExtentFlat",
    ] {
        let disk = format!("{kind}/server.vmdk");
        folder.convert(&disk, &format!("vmdk -o subformat={kind}"));
        folder.takes(&disk, &[("sha256", &digest)]);
        folder.write(&format!("{kind}/server.vmx"), vmx("server.vmdk"));
        folder.write(&format!("{kind}/vmware.log"), "config.version = 8\n");
        folder.takes(kind, &described(&digest));
    }
    folder.run("zip -qr vm.zip twoGbMaxExtentSparse");
    folder.takes("vm.zip", &described(&digest));

    // Neither a comment nor a later drive is the boot disk, even with a shorter name.
    let more = "#ide0:0.fileName = \"a.vmdk\"\nscsi0:1.fileName = \"data.vmdk\"\n";
    let source = "twoGbMaxExtentSparse/server.vmx";
    folder.write(source, vmx("server.vmdk") + more);
    let said = folder.takes(source, &described(&digest));
    folder.check(said.contains("1 more disk"), || said);

    folder.run("qemu-img create -q -f vmdk -F vmdk -b server.vmdk monolithicSparse/delta.vmdk");
    folder.write("monolithicSparse/server.vmx", vmx("delta.vmdk"));
    folder.refuses("monolithicSparse", "VMDK parent");
}

#[test]
#[ignore = "CI"]
fn virtualbox_folders_are_taken() {
    let (folder, digest) = Folder::with_disk();
    folder.convert("vm/my vm.vdi", "vdi");
    folder.write("vm/vm.vbox", vbox("my vm.vdi"));
    folder.write("vm/vm.vbox-prev", vbox("detached.vdi"));
    folder.write("vm/Logs/VBox.log", "started\n");
    folder.run("tar -czf vm.tgz vm");
    for source in ["vm", "vm/vm.vbox", "vm.tgz"] {
        folder.takes(source, &described(&digest));
    }
    let snapshot = vbox("my vm.vdi").replace("name=\"vm\"", "currentSnapshot=\"{4}\"");
    folder.write("vm/vm.vbox", snapshot);
    folder.refuses("vm", "has snapshots");
}

#[test]
#[ignore = "CI"]
fn vagrant_boxes_are_taken() {
    let folder = Folder::new();
    folder.write("disk.raw", crate::craft::bootable(1 << 20));
    let digest = folder.digest("disk.raw --user root");
    let takes = |name: &str, metadata: &str, field: (&str, &str)| {
        folder.write(&format!("{name}/metadata.json"), metadata);
        folder.write(&format!("{name}/Vagrantfile"), "# Defaults\n");
        folder.run(&format!("tar -czf {name}.box -C {name} ."));
        let fields = [("sha256", &*digest), ("user", "vagrant"), field];
        folder.takes(&format!("{name}.box"), &fields);
    };
    folder.convert("libvirt/box.img", "qcow2");
    let metadata = r#"{"provider": "libvirt", "format": "qcow2", "virtual_size": 2}"#;
    takes("libvirt", metadata, ("disk_mib_min", "2048"));

    folder.convert("disks/box_1.img", "qcow2");
    folder.run("qemu-img create -q -f qcow2 disks/box_0.img 1M");
    let disks =
        r#"{"provider": "libvirt", "disks": [{"path": "box_1.img"}, {"path": "box_0.img"}]}"#;
    takes("disks", disks, ("name", "disks"));

    let memory = ("default_memory_mib", "4096");
    folder.convert("virtualbox/box-disk001.vmdk", STREAM);
    folder.write("virtualbox/box.ovf", ovf("box-disk001.vmdk"));
    takes("virtualbox", r#"{"provider": "virtualbox"}"#, memory);
    folder.convert("vmware/disk.vmdk", "vmdk -o subformat=twoGbMaxExtentSparse");
    folder.write("vmware/box.vmx", vmx("disk.vmdk"));
    takes("vmware", r#"{"provider": "vmware_desktop"}"#, memory);

    let arm = r#"{"provider": "libvirt", "architecture": "arm64"}"#;
    folder.write("libvirt/metadata.json", arm);
    folder.refuses("libvirt", "architecture arm64");
}

/// The canary is a good disk, so an import that reached it would succeed.
#[test]
#[ignore = "CI"]
fn a_descriptor_names_only_regular_files_beside_it() {
    let folder = Folder::new();
    let canary = crate::craft::Craft(crate::craft::bootable(4 << 20));
    let canary = canary.put(4096, CANARY.as_bytes()).0;
    for name in [
        "secret.vmdk",
        "vm/.hidden.vmdk",
        "vm/sub/a.vmdk",
        "vm/good.vmdk",
    ] {
        folder.write(name, &canary);
    }
    folder.run("ln -s ../secret.vmdk vm/link.vmdk");
    folder.run("ln -s .. vm/up");
    folder.run("mkfifo vm/fifo.vmdk");
    folder.run("mkdir vm/folder.vmdk");
    let absolute = folder.path("secret.vmdk").display().to_string();
    let url = format!("file://{absolute}");
    let others = "../secret.vmdk ..%2Fsecret.vmdk ..\\secret.vmdk up/secret.vmdk sub/a.vmdk \
                  .hidden.vmdk link.vmdk fifo.vmdk folder.vmdk missing.vmdk";
    let sparse = |file: &str| vmdk(file).replace("VMFS", "SPARSE");
    let kinds = [
        ("vm/a.ovf", ovf as fn(&str) -> String),
        ("vm/a.vmx", vmx),
        ("vm/a.vbox", vbox),
        ("vm/flat.vmdk", vmdk),
        ("vm/sparse.vmdk", sparse),
    ];
    for (name, descriptor) in kinds {
        let arguments = format!("{name} --user root");
        for file in others.split(' ').chain([&*absolute, &*url]) {
            folder.write(name, descriptor(file));
            let what = format!("{name} with {file}");
            folder.check_refusal(&what, &folder.import(&arguments), "regular file");
        }
        if name != "vm/sparse.vmdk" {
            folder.write(name, descriptor("good.vmdk"));
            folder.takes(&arguments, &[]);
        }
    }
    // In an archive, the files beside the archive are out of reach too.
    folder.write("a.ovf", ovf("secret.vmdk"));
    folder.run("tar -cf a.ova a.ovf");
    folder.refuses("a.ova --user root", "regular file");
    folder.write("a.vmdk", vmdk("secret.vmdk"));
    folder.run("gzip -k a.vmdk");
    folder.refuses("a.vmdk.gz --user root", "is a descriptor");
    let piped = folder.piped("a.vmdk", "--name a --user root");
    folder.check_refusal("a piped descriptor", &piped, "is a descriptor");
}
