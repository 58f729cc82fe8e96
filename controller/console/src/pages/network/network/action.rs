//! Forms that create and delete networks and subnets, and set a network's internet access.

use nube_client::error::Result;
use nube_proto::v1::{
    CreateNetworkRequest, CreateSubnetRequest, DeleteNetworkRequest, DeleteSubnetRequest,
    GetSubnetRequest, Network, SetInternetGatewayRequest,
};

use super::{get, path};
use crate::action::Done;
use crate::route::Route;
use crate::values::segment;
use crate::view::{Command, Field, Form, Part};
use crate::visit::Visit;

pub fn routes() -> Vec<Route> {
    vec![
        Route::action("/networks/create", create_form, create),
        Route::action("/networks/{id}/connect", connect_form, |visit| {
            set_gateway(visit, true)
        }),
        Route::action("/networks/{id}/isolate", isolate_form, |visit| {
            set_gateway(visit, false)
        }),
        Route::action("/networks/{id}/open", open_form, open),
        Route::action("/networks/{id}/delete", delete_form, delete),
        Route::action(
            "/networks/{id}/subnets/create",
            create_subnet_form,
            create_subnet,
        ),
        Route::action(
            "/networks/{id}/subnets/{subnet}/delete",
            delete_subnet_form,
            delete_subnet,
        ),
    ]
}

fn form(network: &Network, verb: &str, command: &'static str) -> Form {
    let command = Command::new(command).argument(&network.name);
    Form::new(
        format!("{verb} {}", network.name),
        format!("{verb} network"),
        command,
    )
    .parent(&network.name, path(network))
}

async fn create_form(_: Visit) -> Result<Form> {
    let range = Field::text("cidr", "Range of the first subnet")
        .example("10.0.0.0/16")
        .help("A private range, /16 to /28.")
        .flag("--cidr");
    let isolated = Field::checkbox("isolated", "Isolate it from the internet").flag("--isolated");
    Ok(
        Form::new("Create a network", "Create network", "network create")
            .summary("Its servers reach each other by address and by name.")
            .parent("Networks", "/networks")
            .field(Field::new_name("lab"))
            .field(range)
            .field(isolated),
    )
}

async fn create(visit: Visit) -> Result<Done> {
    let request = CreateNetworkRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        cidr: visit.get("cidr"),
        isolated: visit.is_checked("isolated"),
        ..Default::default()
    };
    let network = visit.client.call("create network", request).await?;
    Ok(Done::created(path(&network), &network.name))
}

async fn connect_form(visit: Visit) -> Result<Form> {
    let text = "Servers in subnets with a default route can reach the internet at once. Their \
        security groups still decide what passes.";
    Ok(form(&get(&visit).await?, "Connect", "network attach-gateway").note(Part::text(text)))
}

async fn isolate_form(visit: Visit) -> Result<Form> {
    let warning = "Its servers lose their internet access at once, and public addresses no \
        longer reach them.";
    Ok(
        form(&get(&visit).await?, "Isolate", "network detach-gateway")
            .warning(warning)
            .danger(),
    )
}

async fn set_gateway(visit: Visit, attached: bool) -> Result<Done> {
    let request = SetInternetGatewayRequest {
        request_id: visit.request_id(),
        network: visit.parameter("id"),
        attached,
    };
    let network = visit.client.call("change the gateway", request).await?;
    let notice = match attached {
        true => "Connected the network to the internet.",
        false => "Isolated the network.",
    };
    Ok(Done::go(path(&network), notice))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let warning = "The network is deleted, with its first subnet if it has one.";
    Ok(form(&get(&visit).await?, "Delete", "network delete")
        .warning(warning)
        .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteNetworkRequest {
        request_id: visit.request_id(),
        network: visit.parameter("id"),
    };
    visit.client.call("delete network", request).await?;
    Ok(Done::go("/networks", "Deleted the network."))
}

async fn create_subnet_form(visit: Visit) -> Result<Form> {
    let network = get(&visit).await?;
    let command = Command::new("subnet create").option("--network", &network.name);
    let help = match network.cidr.as_str() {
        "" => {
            "A private range, /16 to /28, that overlaps no other subnet of the network.".to_owned()
        }
        cidr => format!("A range in `{cidr}`, /16 to /28, that overlaps no other subnet."),
    };
    let range = Field::text("cidr", "Range")
        .required()
        .example("10.1.0.0/24")
        .help(help)
        .argument();
    Ok(Form::new("Add a subnet", "Add subnet", command)
        .summary("The subnets of a network are routed to each other.")
        .parent(&network.name, path(&network))
        .field(Field::new_name("back"))
        .field(range))
}

async fn create_subnet(visit: Visit) -> Result<Done> {
    let request = CreateSubnetRequest {
        request_id: visit.request_id(),
        network: visit.parameter("id"),
        name: visit.get("name"),
        cidr: visit.get("cidr"),
        ..Default::default()
    };
    let subnet = visit.client.call("create subnet", request).await?;
    Ok(Done::go(
        format!("/networks/{}", subnet.network_id),
        format!("Added `{}`.", subnet.name),
    ))
}

async fn delete_subnet_form(visit: Visit) -> Result<Form> {
    let network = get(&visit).await?;
    let request = GetSubnetRequest {
        subnet: visit.parameter("subnet"),
        network: network.id.clone(),
    };
    let subnet = visit.client.call("show subnet", request).await?;
    let command = Command::new("subnet delete")
        .argument(&subnet.name)
        .option("--network", &network.name);
    let warning = format!(
        "The network loses the range `{}`. None of its addresses may be in use.",
        subnet.cidr
    );
    Ok(
        Form::new(format!("Delete {}", subnet.name), "Delete subnet", command)
            .parent(&network.name, path(&network))
            .warning(warning)
            .danger(),
    )
}

async fn delete_subnet(visit: Visit) -> Result<Done> {
    let network = visit.parameter("id");
    let back = format!("/networks/{}", segment(&network));
    let request = DeleteSubnetRequest {
        request_id: visit.request_id(),
        subnet: visit.parameter("subnet"),
        network,
    };
    visit.client.call("delete subnet", request).await?;
    Ok(Done::go(back, "Deleted the subnet."))
}

async fn open_form(visit: Visit) -> Result<Form> {
    Ok(form(&get(&visit).await?, "Open", "network open")
        .summary("Its ACL then allows everything. Security groups still apply."))
}

async fn open(visit: Visit) -> Result<Done> {
    let network = get(&visit).await?;
    for entry in nube_present::resource::network::network::missing_acl(&network) {
        let request = nube_proto::v1::SetAclEntryRequest {
            request_id: visit.request_id_of(&format!("{entry:?}")),
            network: network.id.clone(),
            entry: Some(entry),
            remove: false,
        };
        visit.client.call("change the ACL", request).await?;
    }
    Ok(Done::go(path(&network), "Its ACL allows everything."))
}
