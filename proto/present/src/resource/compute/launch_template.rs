//! Launch templates and their versions.

use nube_proto::v1::{LaunchTemplate, LaunchTemplateVersion};

use crate::text::{or_dash, time};
use crate::view::{Fields, Value, View};

impl View for LaunchTemplate {
    const NONE: &str = "no launch templates; AWS tools create them";

    fn columns(&self, _: u64) -> Fields {
        Fields::new("NAME", Value::link(&self.name, "launch_template", &self.id))
            .with(">DEFAULT|Default version", self.default_version)
            .with(">LATEST|Latest version", self.latest_version)
            .with("ID", Value::code(&self.id))
            .with("+CREATED", time(self.created_at_ms))
    }

    fn summary(&self) -> Value {
        format!("version {}", self.latest_version).into()
    }
}

impl View for LaunchTemplateVersion {
    const NONE: &str = "no versions";

    fn columns(&self, _: u64) -> Fields {
        let parameter = |name| or_dash(self.parameters.get(name).map_or("", String::as_str));
        Fields::new(">VERSION", self.number)
            .with("IMAGE", parameter("ImageId"))
            .with("TYPE", parameter("InstanceType"))
            .with("CREATED", time(self.created_at_ms))
            .with("*DESCRIPTION", or_dash(&self.description))
    }
}
