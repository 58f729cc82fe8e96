//! The attributes of an instance.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nube_proto::rpc;
use nube_proto::v1;
use nube_proto::v1::InstanceState;

use super::instance::{self, Related};
use super::{catalog, group, option, volume};
use crate::call::Call;
use crate::fault::{Fault, Result, shortened};
use crate::id::{GROUP, INSTANCE};
use crate::tags;
use crate::xml::{EMPTY, Xml, done, non_empty};

pub async fn describe(call: &Call<'_>) -> Result<Xml> {
    let instance = instance::requested(call).await?;
    let related = || Related::load(call, std::slice::from_ref(&instance));
    let value = |name, value: Xml| Xml::Fields(vec![(name, xml! { value: value })]);
    let attribute = match call.params.required("Attribute")? {
        "instanceType" => value("instanceType", instance::type_name(&instance).into()),
        "disableApiTermination" => {
            value("disableApiTermination", instance.delete_protection.into())
        }
        "disableApiStop" => value("disableApiStop", false.into()),
        "instanceInitiatedShutdownBehavior" => {
            let deletes = instance.behavior.unwrap_or_default().delete_on_shutdown();
            value(
                "instanceInitiatedShutdownBehavior",
                if deletes { "terminate" } else { "stop" }.into(),
            )
        }
        "sourceDestCheck" => value("sourceDestCheck", true.into()),
        "ebsOptimized" => value(
            "ebsOptimized",
            option::show(&instance).get("ebsOptimized").clone(),
        ),
        "enclaveOptions" => xml! { enclaveOptions: xml! { enabled: false } },
        "rootDeviceName" => value("rootDeviceName", volume::root_device(&instance).into()),
        "kernel" => xml! { kernel: EMPTY },
        "ramdisk" => xml! { ramdisk: EMPTY },
        "sriovNetSupport" => xml! { sriovNetSupport: EMPTY },
        "enaSupport" => value("enaSupport", false.into()),
        "productCodes" => xml! { productCodes: EMPTY },
        "groupSet" => xml! { groupSet: related().await?.groups_of(&instance) },
        "blockDeviceMapping" => xml! { blockDeviceMapping: related().await?.devices_of(&instance) },
        "userData" => {
            let instance = instance.id.clone();
            let user_data = call
                .read(rpc::GetUserData(v1::GetInstanceRequest {
                    instance,
                    ..Default::default()
                }))
                .await?;
            value(
                "userData",
                non_empty(&STANDARD.encode(user_data.data)).into(),
            )
        }
        _ => {
            return Err(call
                .params
                .invalid("Attribute", "not an attribute of an instance"));
        }
    };
    Ok(xml! { instanceId: &instance.id }.and(attribute))
}

/// Returns the parameter with an attribute's new value: `Name.Value`, or `Value` after `Attribute`.
fn parameter(call: &Call<'_>, name: &str) -> String {
    match call.params.text("Attribute") {
        Some(named) if named.eq_ignore_ascii_case(name) => "Value".to_owned(),
        _ => format!("{name}.Value"),
    }
}

/// Changes the type of a stopped instance, and keeps the size of its disk if the cluster can.
async fn resize(call: &Call<'_>, instance: String, size: &str) -> Result<()> {
    let state = instance::get(call, instance.clone()).await?.state();
    if !matches!(state, InstanceState::Stopped | InstanceState::Failed) {
        let text = format!("The instance '{instance}' is not in the 'stopped' state.");
        return Err(Fault::new("IncorrectInstanceState", text));
    }
    let alias = catalog::alias(call, size).await?;
    let request = v1::ResizeInstanceRequest {
        instance,
        instance_type: size.to_owned(),
        labels: tags::attributes(&[(catalog::ALIAS, Some(&alias))]),
        ..Default::default()
    };
    let keeping_disk = v1::ResizeInstanceRequest {
        keep_disk: true,
        ..request.clone()
    };
    match call.change(keeping_disk).await {
        // Until its upgrade is finished, the cluster does not know `keep_disk`.
        Err(fault) if fault.is("UPGRADE_PENDING") => call.change(request).await,
        other => other,
    }
    .map(drop)
}

/// Returns the changes of `DeleteOnTermination` that the request's device mappings ask for.
async fn volume_updates(call: &Call<'_>, instance: &str) -> Result<Vec<v1::UpdateVolumeRequest>> {
    let mappings = call.params.structures("BlockDeviceMapping");
    let mut changes = Vec::new();
    if mappings.is_empty() {
        return Ok(changes);
    }
    let volumes = call
        .read_all(v1::ListVolumesRequest {
            instance: instance.to_owned(),
            ..Default::default()
        })
        .await?;
    for mapping in mappings {
        let device = mapping.required("DeviceName")?;
        if mapping.raw("NoDevice").is_some() {
            return Err(crate::fault::Fault::unsupported(
                "NoDevice is not supported here; use DetachVolume",
            ));
        }
        let has_name = |volume: &&v1::Volume| {
            volume::attachment(volume)
                .is_some_and(|attachment| attachment.get("device").text() == device)
        };
        let id = match volumes.iter().find(has_name) {
            Some(volume) => {
                let wanted = mapping.flag("Ebs.DeleteOnTermination")?;
                if wanted.is_some_and(|wanted| wanted != volume.delete_with_instance) {
                    changes.push(v1::UpdateVolumeRequest {
                        volume: volume.id.clone(),
                        delete_with_instance: wanted,
                        ..Default::default()
                    });
                }
                volume.id.clone()
            }
            None if volume::ROOT_DEVICES.contains(&device) => {
                mapping.allow_only(&[("Ebs.DeleteOnTermination", "true")])?;
                crate::id::VOLUME.ec2_id(instance)
            }
            None => return Err(mapping.invalid("DeviceName", "the instance has no such device")),
        };
        mapping.allow_only(&[("Ebs.VolumeId", &id)])?;
    }
    Ok(changes)
}

/// Reads every attribute that Nube can change, and changes the one that the request has.
pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let params = &call.params;
    let instance = params.id("InstanceId", &INSTANCE)?;
    for (name, fixed) in [("SourceDestCheck", "true"), ("DisableApiStop", "false")] {
        params.allow_only(&[(&parameter(call, name), fixed)])?;
    }
    let volumes = volume_updates(call, &instance).await?;
    let optimized = params
        .flag(&parameter(call, "EbsOptimized"))?
        .map(|is_optimized| is_optimized.to_string());
    let delete_on_shutdown = params.either(
        &parameter(call, "InstanceInitiatedShutdownBehavior"),
        "stop",
        "terminate",
    )?;
    let behavior = delete_on_shutdown.map(|_| v1::InstanceBehavior {
        delete_on_shutdown,
        ..Default::default()
    });
    let size = params.text(&parameter(call, "InstanceType"));
    let user_data = params.bytes(&parameter(call, "UserData"))?.map(Into::into);
    let delete_protection = params.flag(&parameter(call, "DisableApiTermination"))?;
    let groups = params.ids("GroupId", &GROUP)?;

    // An unread parameter is the value of an attribute that Nube cannot change.
    if let (Some(name), Err(_)) = (params.text("Attribute"), call.check_all_read()) {
        return Err(Fault::unsupported(format!(
            "Nube cannot change the attribute {}",
            shortened(name)
        )));
    }
    let is_update = user_data.is_some() || delete_protection.is_some() || behavior.is_some();
    let changes = [
        size.is_some(),
        is_update,
        !groups.is_empty(),
        optimized.is_some(),
        !volumes.is_empty(),
    ];
    let change_count = changes
        .into_iter()
        .filter(|is_requested| *is_requested)
        .count();
    if change_count > 1 {
        return Err(Fault::combination("Change one attribute at a time"));
    }
    if let Some(size) = size {
        resize(call, instance, size).await?;
    } else if is_update {
        call.change(v1::UpdateInstanceRequest {
            instance,
            user_data,
            delete_protection,
            behavior,
            ..Default::default()
        })
        .await?;
    } else if !groups.is_empty() {
        group::assign(call, instance, groups).await?;
    } else if optimized.is_some() {
        option::set(call, &instance, option::OPTIMIZED, optimized.as_deref()).await?;
    } else {
        // The read checks that the instance exists, even if no volume changes.
        instance::get(call, instance).await?;
        call.change_each(&volumes, |update| call.change(update.clone()))
            .await?;
    }
    Ok(done())
}
