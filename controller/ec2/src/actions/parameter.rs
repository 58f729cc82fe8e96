//! SSM's parameters, as far as they name images.

use nube_proto::v1;
use serde_json::{Value, json};

use crate::call::Call;
use crate::fault::{Fault, Recode, Result, shortened};
use crate::id::IMAGE;
use crate::xml::Xml;

const ABSENT: &str = "ParameterNotFound";
const NAMES_MAX: usize = 10;

/// Returns the image that a parameter names, by an operator's alias or as `/nube/image/NAME`.
pub async fn image(call: &Call<'_>, name: &str) -> Result<v1::Image> {
    let alias = call
        .read(v1::GetAwsSettingsRequest {})
        .await?
        .images
        .remove(name);
    let text = format!(
        "No image has the name '{0}'; use /nube/image/NAME, or ask the operator for `cloudctl aws alias image {0} IMAGE`",
        shortened(name)
    );
    let image = alias
        .or_else(|| Some(name.strip_prefix("/nube/image/")?.to_owned()))
        .ok_or_else(|| Fault::new(ABSENT, text))?;
    newest(call, image).await.recode("NOT_FOUND", ABSENT)
}

/// Returns the image that a reference of the API means for a launch.
pub async fn newest(call: &Call<'_>, image: String) -> Result<v1::Image> {
    let is_disk = |image: &v1::Image| {
        matches!(
            image.disk_format(),
            v1::DiskFormat::Raw | v1::DiskFormat::Qcow2
        )
    };
    let is_exact = image.contains('@');
    let named = call.read(v1::GetImageRequest { image }).await?;
    if is_exact || is_disk(&named) {
        return Ok(named);
    }
    // As in a launch, a name means its version for VMs if it has one.
    let mut versions = call.read_all(v1::ListImagesRequest::default()).await?;
    versions.retain(|image| {
        is_disk(image) && (&image.project_id, &image.name) == (&named.project_id, &named.name)
    });
    Ok(versions
        .into_iter()
        .max_by_key(|image| image.created_at_ms)
        .unwrap_or(named))
}

async fn show(call: &Call<'_>, name: &str) -> Result<Value> {
    call.params.flag("WithDecryption")?;
    let image = image(call, name).await?;
    Ok(json!({
        "ARN": format!("arn:aws:ssm:{}::parameter{name}", call.region),
        "Name": name,
        "Type": "String",
        "DataType": "text",
        "Value": IMAGE.ec2_id(&image.id),
        "Version": 1,
        "LastModifiedDate": image.created_at_ms / 1000,
    }))
}

pub async fn get_one(call: &Call<'_>) -> Result<Xml> {
    let parameter = show(call, call.params.required("Name")?).await?;
    Ok(json!({ "Parameter": parameter }).to_string().into())
}

pub async fn get_several(call: &Call<'_>) -> Result<Xml> {
    let names = call.params.list("Names");
    if !(1..=NAMES_MAX).contains(&names.len()) {
        return Err(Fault::new(
            "ValidationException",
            format!("Give 1 to {NAMES_MAX} names"),
        ));
    }
    let mut parameters = Vec::new();
    let mut absent = Vec::new();
    for name in names {
        match show(call, name).await {
            Err(fault) if fault.code == ABSENT => absent.push(name),
            other => parameters.push(other?),
        }
    }
    Ok(
        json!({ "Parameters": parameters, "InvalidParameters": absent })
            .to_string()
            .into(),
    )
}
