//! Packs a raw disk as VMware, VirtualBox and Xen export a VM with 512 MiB of memory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nube_harness::run;

/// The lines of a VMX file for a disk and a network card.
pub const VMX_SATA: &str = r#"sata0.present = "TRUE"
sata0:0.present = "TRUE"
sata0:0.fileName = "vm.vmdk"
ethernet0.virtualDev = "e1000e"
"#;
pub const VMX_PVSCSI: &str = r#"scsi0.present = "TRUE"
scsi0.virtualDev = "pvscsi"
scsi0:0.present = "TRUE"
scsi0:0.fileName = "vm.vmdk"
ethernet0.virtualDev = "vmxnet3"
"#;
pub const VMX_LSI_SAS: &str = r#"scsi0.present = "TRUE"
scsi0.virtualDev = "lsisas1068"
scsi0:0.present = "TRUE"
scsi0:0.fileName = "vm.vmdk"
ethernet0.virtualDev = "e1000"
"#;
/// A VMX file with the empty CD drive on IDE that most VMs have.
const VMX: &str = r#".encoding = "UTF-8"
config.version = "8"
virtualHW.version = "19"
guestOS = "debian12-64"
memsize = "512"
ide1:0.present = "TRUE"
ide1:0.deviceType = "cdrom-raw"
ide1:0.fileName = "auto detect"
ethernet0.present = "TRUE"
"#;

/// VirtualBox's defaults for Linux: IDE for the CD drive, SATA for the disk, and an 82540EM.
const OVF: &str = r#"<?xml version="1.0"?>
<Envelope ovf:version="1.0" xmlns="http://schemas.dmtf.org/ovf/envelope/1"
  xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
  xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData"
  xmlns:vbox="http://www.virtualbox.org/ovf/machine">
  <References><File ovf:id="file1" ovf:href="vm-disk001.vmdk"/></References>
  <DiskSection><Info/><Disk ovf:diskId="vmdisk1" ovf:fileRef="file1" vbox:uuid="1"/></DiskSection>
  <VirtualSystem ovf:id="vm"><Info/>
    <OperatingSystemSection ovf:id="96"><Info/>
      <vbox:OSType ovf:required="false">Debian_64</vbox:OSType>
    </OperatingSystemSection>
    <VirtualHardwareSection><Info/>
      <Item><rasd:AllocationUnits>MegaBytes</rasd:AllocationUnits>
        <rasd:InstanceID>2</rasd:InstanceID><rasd:ResourceType>4</rasd:ResourceType>
        <rasd:VirtualQuantity>512</rasd:VirtualQuantity></Item>
      <Item><rasd:Address>0</rasd:Address><rasd:InstanceID>3</rasd:InstanceID>
        <rasd:ResourceSubType>PIIX4</rasd:ResourceSubType>
        <rasd:ResourceType>5</rasd:ResourceType></Item>
      <Item><rasd:Address>0</rasd:Address><rasd:InstanceID>4</rasd:InstanceID>
        <rasd:ResourceSubType>AHCI</rasd:ResourceSubType>
        <rasd:ResourceType>20</rasd:ResourceType></Item>
      <Item><rasd:AddressOnParent>0</rasd:AddressOnParent><rasd:InstanceID>5</rasd:InstanceID>
        <rasd:Parent>3</rasd:Parent><rasd:ResourceType>15</rasd:ResourceType></Item>
      <Item><rasd:AddressOnParent>0</rasd:AddressOnParent>
        <rasd:HostResource>/disk/vmdisk1</rasd:HostResource><rasd:InstanceID>6</rasd:InstanceID>
        <rasd:Parent>4</rasd:Parent><rasd:ResourceType>17</rasd:ResourceType></Item>
      <Item><rasd:Connection>NAT</rasd:Connection><rasd:InstanceID>7</rasd:InstanceID>
        <rasd:ResourceSubType>E1000</rasd:ResourceSubType>
        <rasd:ResourceType>10</rasd:ResourceType></Item>
    </VirtualHardwareSection>
    <vbox:Machine ovf:required="false" version="1.19-linux" name="vm" OSType="Debian_64">
      <Hardware><Memory RAMSize="512"/>
        <Network><Adapter slot="0" enabled="true" type="82540EM"><NAT/></Adapter></Network>
        <RTC localOrUTC="UTC"/>
      </Hardware>
      <StorageControllers>
        <StorageController name="IDE" type="PIIX4">
          <AttachedDevice type="DVD" port="1" device="0"/></StorageController>
        <StorageController name="SATA" type="AHCI">
          <AttachedDevice type="HardDisk" port="0" device="0"><Image uuid="{1}"/></AttachedDevice>
        </StorageController>
      </StorageControllers>
    </vbox:Machine>
  </VirtualSystem>
</Envelope>"#;

const XVA_BLOCK_BYTES: usize = 1 << 20;

/// Runs a program in `folder`. Spaces separate the words of `line`.
fn tool(folder: &Path, line: &str, more: &[&Path]) -> anyhow::Result<String> {
    let (program, arguments) = line.split_once(' ').unwrap_or((line, ""));
    let mut command = Command::new(program);
    command.args(arguments.split_whitespace()).args(more);
    run(command.current_dir(folder))?.ok()
}

/// Makes `folder` a VMware VM with `devices`, such as [`VMX_SATA`].
pub fn vmware(disk: &Path, folder: &Path, devices: &str) -> anyhow::Result<PathBuf> {
    fs::create_dir(folder)?;
    fs::write(folder.join("vm.vmx"), format!("{VMX}{devices}"))?;
    let convert = "qemu-img convert -f raw -O vmdk";
    tool(folder, convert, &[disk, Path::new("vm.vmdk")])?;
    Ok(folder.to_owned())
}

/// Makes an OVA in the new directory `folder`.
pub fn virtualbox(disk: &Path, folder: &Path) -> anyhow::Result<PathBuf> {
    fs::create_dir(folder)?;
    fs::write(folder.join("vm.ovf"), OVF)?;
    let convert = "qemu-img convert -f raw -O vmdk -o subformat=streamOptimized";
    tool(folder, convert, &[disk, Path::new("vm-disk001.vmdk")])?;
    let pack = "tar --format=ustar -cf vm.ova vm.ovf vm-disk001.vmdk";
    tool(folder, pack, &[])?;
    Ok(folder.join("vm.ova"))
}

/// Makes an XVA in the new directory `folder`. Its VM is fully virtualized, with an e1000.
pub fn xen(disk: &Path, folder: &Path) -> anyhow::Result<PathBuf> {
    fs::create_dir_all(folder.join("Ref:3"))?;
    let bytes = fs::read(disk)?;
    fs::write(folder.join("ova.xml"), xen_objects(bytes.len()))?;
    // Xen's headers have no `ustar` mark.
    let mut pack = "tar --format=v7 -cf vm.xva ova.xml".to_owned();
    for (number, block) in bytes.chunks(XVA_BLOCK_BYTES).enumerate() {
        let name = format!("Ref:3/{number:08}");
        fs::write(folder.join(&name), block)?;
        let sum = tool(folder, "sha1sum", &[Path::new(&name)])?;
        fs::write(folder.join(format!("{name}.checksum")), &sum[..40])?;
        pack += &format!(" {name} {name}.checksum");
    }
    tool(folder, &pack, &[])?;
    Ok(folder.join("vm.xva"))
}

/// An XML-RPC structure.
fn record(fields: &[(&str, &str)]) -> String {
    let member = |(name, value): &(&str, &str)| {
        format!("<member><name>{name}</name><value>{value}</value></member>")
    };
    let members: String = fields.iter().map(member).collect();
    format!("<struct>{members}</struct>")
}

fn xen_objects(disk_bytes: usize) -> String {
    let object = |class, id, fields: &[(&str, &str)]| {
        let object = record(&[("class", class), ("id", id), ("snapshot", &record(fields))]);
        format!("<value>{object}</value>")
    };
    let vm = [
        ("memory_static_max", "536870912"),
        ("VCPUs_at_startup", "1"),
        ("HVM_boot_policy", "BIOS order"),
        ("HVM_boot_params", &record(&[("firmware", "bios")])),
        ("platform", &record(&[("nic_type", "e1000")])),
    ];
    let drive = [
        ("VM", "Ref:1"),
        ("VDI", "Ref:3"),
        ("type", "Disk"),
        ("userdevice", "0"),
    ];
    let objects = [
        object("VM", "Ref:1", &vm),
        object("VBD", "Ref:2", &drive),
        object("VDI", "Ref:3", &[("virtual_size", &disk_bytes.to_string())]),
        object("VIF", "Ref:4", &[("VM", "Ref:1"), ("device", "0")]),
    ];
    let list = format!("<array><data>{}</data></array>", objects.concat());
    format!("<value>{}</value>", record(&[("objects", &list)]))
}
