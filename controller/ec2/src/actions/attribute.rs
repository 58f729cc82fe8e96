//! The attributes of an instance.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nube_proto::rpc;
use nube_proto::v1;
use nube_proto::v1::InstanceState;

use super::instance::{self, Related};
use super::{catalog, group, volume};
use crate::call::Call;
use crate::fault::{Fault, Result, shown};
use crate::id::{GROUP, INSTANCE};
use crate::tags;
use crate::xml::{EMPTY, Xml, done, some};

pub async fn describe(call: &Call<'_>) -> Result<Xml> {
    let found = instance::get(call, call.params.id("InstanceId", &INSTANCE)?).await?;
    let related = || Related::of(call, std::slice::from_ref(&found));
    let value = |name, value: Xml| Xml::Fields(vec![(name, xml! { value: value })]);
    let attribute = match call.params.required("Attribute")? {
        "instanceType" => value("instanceType", instance::type_name(&found).into()),
        "disableApiTermination" => value("disableApiTermination", found.delete_protection.into()),
        "disableApiStop" => value("disableApiStop", false.into()),
        "instanceInitiatedShutdownBehavior" => {
            value("instanceInitiatedShutdownBehavior", "stop".into())
        }
        "sourceDestCheck" => value("sourceDestCheck", true.into()),
        "ebsOptimized" => value("ebsOptimized", false.into()),
        "rootDeviceName" => value("rootDeviceName", volume::ROOT_DEVICE.into()),
        "kernel" | "ramdisk" | "sriovNetSupport" | "enaSupport" => Xml::Absent,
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
    call.change(v1::ResizeInstanceRequest {
        instance,
        instance_type: size.to_owned(),
        labels: tags::attributes(&[(catalog::ALIAS, Some(&alias))]),
        ..Default::default()
    })
    .await?;
    Ok(())
}

pub async fn modify(call: &Call<'_>) -> Result<Xml> {
    let (params, instance) = (&call.params, call.params.id("InstanceId", &INSTANCE)?);
    for (name, fixed) in [
        ("SourceDestCheck", "true"),
        ("DisableApiStop", "false"),
        ("EbsOptimized", "false"),
        ("InstanceInitiatedShutdownBehavior", "stop"),
    ] {
        params.only(&[(&parameter(call, name), fixed)])?;
    }
    for mapping in params.each("BlockDeviceMapping") {
        let is_root = mapping.required("DeviceName")? == volume::ROOT_DEVICE;
        mapping.text("Ebs.VolumeId");
        mapping.only(&[("Ebs.DeleteOnTermination", &is_root.to_string())])?;
    }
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
    match (
        size,
        user_data.is_some() || delete_protection.is_some(),
        groups.is_empty(),
    ) {
        (Some(size), false, true) => resize(call, instance, size).await?,
        (None, true, true) => drop(
            call.change(v1::UpdateInstanceRequest {
                instance,
                user_data,
                delete_protection,
                ..Default::default()
            })
            .await?,
        ),
        (None, false, false) => group::assign(call, instance, groups).await?,
        (None, false, true) => drop(instance::get(call, instance).await?),
        _ => {
            return Err(Fault::new(
                "InvalidParameterCombination",
                "Change one attribute at a time",
            ));
        }
    }
    Ok(done())
}
