//! Writes an OVA for VirtualBox and VMware: an OVF descriptor and the disk in one archive.

use std::fs::File;
use std::path::Path;

use nube_proto::v1::Image;
use nube_types::hardware::{Clock, Devices, DiskBus, NetworkCard, Os};

use crate::digest;
use crate::error::{Context, Result};

/// The memory of a VM whose image has no default.
const MEMORY_MIB: u64 = 1024;

/// Packs the compressed VMDK at `disk` with its description.
pub fn write(image: &Image, disk: &Path, to: &Path) -> Result<()> {
    let name = &image.name;
    let (disk_sha256, file_bytes) = digest::of_file(disk)?;
    let description = describe(image, file_bytes);
    let digests = format!(
        "SHA256({name}.ovf)= {}\nSHA256({name}-disk1.vmdk)= {disk_sha256}\n",
        digest::sha256(description.as_bytes())
    );
    let mut archive = tar::Builder::new(File::create(to).context("create the archive")?);
    // The OVF specification requires the descriptor to come first.
    for (member, text) in [
        (format!("{name}.ovf"), &description),
        (format!("{name}.mf"), &digests),
    ] {
        let mut header = header(text.len() as u64);
        let added = archive.append_data(&mut header, member, text.as_bytes());
        added.context("write the archive")?;
    }
    let member = format!("{name}-disk1.vmdk");
    let content = File::open(disk).context("open the disk")?;
    let added = archive.append_data(&mut header(file_bytes), member, content);
    added.context("write the archive")?;
    let file = archive.into_inner().context("write the archive")?;
    file.sync_all().context("write the archive")
}

fn header(size: u64) -> tar::Header {
    let mut header = tar::Header::new_ustar();
    header.set_size(size);
    header.set_mode(0o644);
    header
}

/// The controller's CIM resource type and subtype, and the network card. VMware has no virtio, so
/// those become what even cloud kernels drive: IDE, and VMXNET3 except for Windows.
pub fn substitutes(devices: Devices) -> (u32, &'static str, &'static str) {
    let (kind, controller) = match devices.disk_bus {
        DiskBus::Virtio | DiskBus::Ide => (5, "PIIX4"),
        DiskBus::Sata => (20, "vmware.sata.ahci"),
        DiskBus::Pvscsi => (6, "VirtualSCSI"),
        DiskBus::LsiSas => (6, "lsilogicsas"),
    };
    let card = match (devices.network_card, devices.clock) {
        (NetworkCard::E1000, _) => "E1000",
        (NetworkCard::E1000e, _) | (NetworkCard::Virtio, Clock::Local) => "E1000e",
        (NetworkCard::Virtio | NetworkCard::Vmxnet3, _) => "VmxNet3",
    };
    (kind, controller, card)
}

/// The elements for the settings that have no item in the standard. The pattern is exhaustive, so a
/// new setting needs a decision here. Other hypervisors skip `NubeHardware`.
fn extensions(image: &Image) -> String {
    let Devices {
        disk_bus,
        network_card,
        machine,
        clock,
        secure_boot,
        tpm,
        // `operating_system` and `is_uefi` describe these.
        os: _,
        firmware: _,
    } = super::devices(image);
    let config = |key: &str, value: &str| {
        format!(r#"<vmw:Config ovf:required="false" vmw:key="{key}" vmw:value="{value}"/>"#)
    };
    let mut elements = Vec::new();
    if tpm.is_on() {
        elements.push(
            "<Item ovf:required=\"false\"><rasd:ElementName>TPM</rasd:ElementName>\
             <rasd:InstanceID>6</rasd:InstanceID>\
             <rasd:ResourceSubType>vmware.vtpm</rasd:ResourceSubType>\
             <rasd:ResourceType>1</rasd:ResourceType></Item>"
                .to_owned(),
        );
    }
    if super::is_uefi(image) {
        elements.push(config("firmware", "efi"));
        elements.push(config(
            "bootOptions.efiSecureBootEnabled",
            &secure_boot.is_on().to_string(),
        ));
    }
    elements.push(format!(
        "<nube:NubeHardware xmlns:nube=\"urn:nube:hardware\" ovf:required=\"false\" \
         diskBus=\"{disk_bus}\" networkCard=\"{network_card}\" machine=\"{machine}\" \
         clock=\"{clock}\" tpm=\"{tpm}\"/>"
    ));
    elements
        .iter()
        .map(|element| format!("\n      {element}"))
        .collect()
}

/// The system's number in CIM, and its name at VMware.
fn operating_system(os: Os) -> (u32, &'static str) {
    match os {
        Os::Other => (101, "otherLinux64Guest"),
        Os::Windows => (1, "windows9_64Guest"),
        Os::Solaris => (81, "solaris11_64Guest"),
    }
}

/// Returns the OVF items for the CPUs, the memory, the disk with its controller, and the network.
fn hardware_items(image: &Image) -> String {
    let memory_mib = match image.default_memory_mib {
        0 => image.memory_mib_min.max(MEMORY_MIB),
        memory_mib => memory_mib,
    };
    let vcpus = image.default_vcpus.max(1);
    let (controller_type, controller, card) = substitutes(super::devices(image));
    let items = [
        format!(
            "<rasd:ElementName>{vcpus} CPU</rasd:ElementName><rasd:InstanceID>1</rasd:InstanceID>\
             <rasd:ResourceType>3</rasd:ResourceType>\
             <rasd:VirtualQuantity>{vcpus}</rasd:VirtualQuantity>"
        ),
        format!(
            "<rasd:AllocationUnits>byte * 2^20</rasd:AllocationUnits>\
             <rasd:ElementName>memory</rasd:ElementName><rasd:InstanceID>2</rasd:InstanceID>\
             <rasd:ResourceType>4</rasd:ResourceType>\
             <rasd:VirtualQuantity>{memory_mib}</rasd:VirtualQuantity>"
        ),
        format!(
            "<rasd:Address>0</rasd:Address><rasd:ElementName>controller</rasd:ElementName>\
             <rasd:InstanceID>3</rasd:InstanceID>\
             <rasd:ResourceSubType>{controller}</rasd:ResourceSubType>\
             <rasd:ResourceType>{controller_type}</rasd:ResourceType>"
        ),
        "<rasd:AddressOnParent>0</rasd:AddressOnParent><rasd:ElementName>disk</rasd:ElementName>\
         <rasd:HostResource>ovf:/disk/disk1</rasd:HostResource><rasd:InstanceID>4</rasd:InstanceID>\
         <rasd:Parent>3</rasd:Parent><rasd:ResourceType>17</rasd:ResourceType>"
            .to_owned(),
        format!(
            "<rasd:AutomaticAllocation>true</rasd:AutomaticAllocation>\
             <rasd:Connection>network</rasd:Connection><rasd:ElementName>network</rasd:ElementName>\
             <rasd:InstanceID>5</rasd:InstanceID><rasd:ResourceSubType>{card}</rasd:ResourceSubType>\
             <rasd:ResourceType>10</rasd:ResourceType>"
        ),
    ];
    items
        .map(|lines| format!("      <Item>{lines}</Item>\n"))
        .concat()
}

/// Returns the OVF descriptor. Image names need no XML escaping.
pub(crate) fn describe(image: &Image, file_bytes: u64) -> String {
    let name = &image.name;
    let disk_bytes = image.virtual_size_bytes;
    let extensions = extensions(image);
    let (system_number, system_name) = operating_system(super::devices(image).os);
    let items = hardware_items(image);
    format!(
        r#"<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1" xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData" xmlns:vssd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_VirtualSystemSettingData" xmlns:vmw="http://www.vmware.com/schema/ovf">
  <References>
    <File ovf:href="{name}-disk1.vmdk" ovf:id="file1" ovf:size="{file_bytes}"/>
  </References>
  <DiskSection>
    <Info>disks</Info>
    <Disk ovf:capacity="{disk_bytes}" ovf:diskId="disk1" ovf:fileRef="file1" ovf:format="http://www.vmware.com/interfaces/specifications/vmdk.html#streamOptimized"/>
  </DiskSection>
  <NetworkSection>
    <Info>networks</Info>
    <Network ovf:name="network"><Description>any</Description></Network>
  </NetworkSection>
  <VirtualSystem ovf:id="{name}">
    <Info>a machine</Info>
    <Name>{name}</Name>
    <OperatingSystemSection ovf:id="{system_number}" vmw:osType="{system_name}"><Info>system</Info></OperatingSystemSection>
    <VirtualHardwareSection>
      <Info>hardware</Info>
      <System><vssd:ElementName>hardware</vssd:ElementName><vssd:InstanceID>0</vssd:InstanceID><vssd:VirtualSystemType>vmx-14</vssd:VirtualSystemType></System>
{items}{extensions}
    </VirtualHardwareSection>
  </VirtualSystem>
</Envelope>
"#
    )
}

#[cfg(test)]
mod test {
    use nube_proto::v1::Firmware;

    use super::*;

    #[test]
    fn our_own_description_is_understood() {
        let uefi = Some(nube_disk::boot::Firmware::Uefi);
        for (firmware, expected) in [(Firmware::Bios, None), (Firmware::Uefi, uefi)] {
            let image = Image {
                name: "web".to_owned(),
                firmware: firmware.into(),
                virtual_size_bytes: 1 << 30,
                default_memory_mib: 512,
                default_vcpus: 2,
                ..Image::default()
            };
            let text = describe(&image, 4096);
            let (file, machine) = nube_disk::ovf::read(text.as_bytes()).expect("understood");
            assert_eq!((&*file.href, file.size), ("web-disk1.vmdk", Some(4096)));
            assert_eq!((machine.firmware, machine.more_disks), (expected, 0));
            // Debian's cloud kernel drives these, and neither AHCI nor E1000.
            assert_eq!(machine.disk_controller.as_deref(), Some("IDE"));
            assert_eq!(machine.network_card.as_deref(), Some("VmxNet3"));
            assert_eq!(
                (machine.memory_bytes, machine.vcpus),
                (Some(512 << 20), Some(2))
            );
        }
    }
}
