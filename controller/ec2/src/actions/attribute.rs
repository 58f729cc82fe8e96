//! The attributes of an instance.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nube_proto::rpc;
use nube_proto::v1;
use nube_proto::v1::InstanceState;

use super::instance::{self, Related};
use super::{catalog, group, option, volume};
use crate::call::Call;
use crate::fault::{Fault, Result, shown};
use crate::id::{GROUP, INSTANCE};
use crate::tags;
use crate::xml::{EMPTY, Xml, done, some};

pub async fn describe(call: &Call<'_>) -> Result<Xml> {
    let found = instance::chosen(call).await?;
    let related = || Related::of(call, std::slice::from_ref(&found));
    let value = |name, value: Xml| Xml::Fields(vec![(name, xml! { value: value })]);
    let attribute = match call.params.required("Attribute")? {
        "instanceType" => value("instanceType", instance::type_name(&found).into()),
        "disableApiTermination" => value("disableApiTermination", found.delete_protection.into()),
        "disableApiStop" => value("disableApiStop", false.into()),
        "instanceInitiatedShutdownBehavior" => {
            let deletes = found.behavior.unwrap_or_default().delete_on_shutdown();
            value(
                "instanceInitiatedShutdownBehavior",
                if deletes { "terminate" } else { "stop" }.into(),
            )
        }
        "sourceDestCheck" => value("sourceDestCheck", true.into()),
        "ebsOptimized" => value(
            "ebsOptimized",
            option::show(&found).get("ebsOptimized").clone(),
        ),
        "enclaveOptions" => xml! { enclaveOptions: xml! { enabled: false } },
        "rootDeviceName" => value("rootDeviceName", volume::root_device(&found).into()),
        "kernel" => xml! { kernel: EMPTY },
        "ramdisk" => xml! { ramdisk: EMPTY },
        "sriovNetSupport" => xml! { sriovNetSupport: EMPTY },
        "enaSupport" => value("enaSupport", false.into()),
        "productCodes" => xml! { productCodes: EMPTY },
        "groupSet" => xml! { groupSet: related().await?.groups_of(&found) },
        "blockDeviceMapping" => xml! { blockDeviceMapping: related().await?.devices_of(&found) },
        "userData" => {
            let instance = found.id.clone();
            let read = call
                .read(rpc::GetUserData(v1::GetInstanceRequest {
                    instance,
                    ..Default::default()
                }))
                .await?;
            value("userData", some(&STANDARD.encode(read.data)).into())
        }
        _ => {
            return Err(call
                .params
                .invalid("Attribute", "not an attribute of an instance"));
        }
    };
    Ok(xml! { instanceId: &found.id }.and(attribute))
}

/// The parameter that has an attribute's new value: `Name.Value`, or `Value` after `Attribute`.
fn parameter(call: &Call<'_>, name: &str) -> String {
    match call.params.text("Attribute") {
        Some(named) if named.eq_ignore_ascii_case(name) => "Value".to_owned(),
        _ => format!("{name}.Value"),
    }
}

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
    match call
        .change(v1::ResizeInstanceRequest {
            keep_disk: true,
            ..request.clone()
        })
        .await
    {
        Err(fault) if fault.is("UPGRADE_PENDING") => call.change(request).await,
        other => other,
    }
    .map(drop)
}

/// The changes of `DeleteOnTermination`.
async fn mappings(call: &Call<'_>, instance: &str) -> Result<Vec<v1::UpdateVolumeRequest>> {
    let (mappings, mut changes) = (call.params.each("BlockDeviceMapping"), Vec::new());
    if mappings.is_empty() {
        return Ok(changes);
    }
    let volumes = call
        .all(v1::ListVolumesRequest {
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
        let has_name = |it: &&v1::Volume| {
            volume::attachment(it).is_some_and(|it| it.get("device").text() == device)
        };
        let id = match volumes.iter().find(has_name) {
            Some(it) => {
                let wanted = mapping
                    .flag("Ebs.DeleteOnTermination")?
                    .filter(|wanted| *wanted != it.delete_with_instance);
                changes.extend(wanted.map(|_| v1::UpdateVolumeRequest {
                    volume: it.id.clone(),
                    delete_with_instance: wanted,
                    ..Default::default()
                }));
                it.id.clone()
            }
            None if volume::ROOT_DEVICES.contains(&device) => {
                mapping.only(&[("Ebs.DeleteOnTermination", "true")])?;
                crate::id::VOLUME.of(instance)
            }
            None => return Err(mapping.invalid("DeviceName", "the instance has no such device")),
        };
        mapping.only(&[("Ebs.VolumeId", &id)])?;
    }
    Ok(changes)
}

pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let (params, instance) = (&call.params, call.params.id("InstanceId", &INSTANCE)?);
    for (name, fixed) in [("SourceDestCheck", "true"), ("DisableApiStop", "false")] {
        params.only(&[(&parameter(call, name), fixed)])?;
    }
    let volumes = mappings(call, &instance).await?;
    let optimized = params
        .flag(&parameter(call, "EbsOptimized"))?
        .map(|it| it.to_string());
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
    if let (Some(name), Err(_)) = (params.text("Attribute"), call.check_all_read()) {
        return Err(Fault::unsupported(format!(
            "Nube cannot change the attribute {}",
            shown(name)
        )));
    }
    let is_update = user_data.is_some() || delete_protection.is_some() || behavior.is_some();
    let asked = [
        size.is_some(),
        is_update,
        !groups.is_empty(),
        optimized.is_some(),
        !volumes.is_empty(),
    ];
    if asked.into_iter().filter(|it| *it).count() > 1 {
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
        instance::get(call, instance).await?;
        call.for_all(&volumes, |it| call.change(it.clone())).await?;
    }
    Ok(done())
}
