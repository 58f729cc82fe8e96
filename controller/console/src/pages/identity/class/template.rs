//! Gives a class another template.

use nube_client::error::Result;
use nube_proto::v1::SetClassTemplateRequest;

use super::path;
use crate::action::Done;
use crate::pages::choice;
use crate::route::Route;
use crate::view::{Command, Field, Form};
use crate::visit::Visit;

pub fn route() -> Route {
    Route::action("/classes/{class}/template", form, submit)
}

async fn form(visit: Visit) -> Result<Form> {
    let class = visit.parameter("class");
    let template = Field {
        label: "Template".to_owned(),
        ..choice::image(&visit, "Choose an image").await?
    };
    let lab = crate::pages::compute::lab::choice(&visit).await?;
    let template = if lab.is_some() {
        template
    } else {
        template.required()
    }
    .flag("--image");
    let reset = Field::checkbox("reset", "Then reset the servers")
        .help("You confirm that on the next page. Otherwise they stay as they are.");
    let command = Command::new("class template").argument(&class);
    let form = Form::new(
        format!("Change the template of {class}"),
        "Change the template",
        command,
    )
    .summary("New servers and reset ones start from it. Only this class can see it.")
    .parent(&class, path(&class, ""))
    .field(template.help("To add one, open a server and choose Make a template."));
    Ok(lab
        .into_iter()
        .fold(form, Form::field)
        .field(reset.flag("--reset")))
}

async fn submit(visit: Visit) -> Result<Done> {
    let class = visit.parameter("class");
    let request = SetClassTemplateRequest {
        request_id: visit.request_id(),
        class_name: class.clone(),
        image: visit.get("image"),
        lab: visit.get("lab"),
    };
    visit.client.call("change template", request).await?;
    let next = if visit.is_checked("reset") {
        "/reset?all=1"
    } else {
        ""
    };
    Ok(Done::go(path(&class, next), "Changed the template."))
}
