//! A month in which a parent with a discount pays for three children.

use anyhow::Result;
use nube_billing::UtcMonth;
use nube_state::command::PowerAction;
use nube_state::identity::child::CreateChild;
use nube_state::identity::child::limits::Limits;
use nube_state::{Command, Quota};
use nube_types::{Name, Nanos, NetworkId, NodeId, ProjectId};

use super::setup::{POLISH, base_image, image};
use super::{DAY_MS, HOUR_MS, Year};

const HOST: NodeId = NodeId(1);

impl Year {
    /// One child reaches its limit, one is deleted, and one would have had free units. The month is
    /// invoiced and archived.
    pub fn with_children(month: UtcMonth) -> Result<Self> {
        let mut year = Self::begin(month, 0)?;
        year.change_prices(1, None)?;
        year.boot(HOST, year.now)?;
        year.apply(POLISH.id, Command::AllowChildren(POLISH.id, 3, 0))?;
        year.launch(POLISH.id, HOST, "n1.micro", "teacher")?;
        year.add_child("capped", "n1.large", Some(Nanos(1_000_000_000)))?;
        let departing = year.add_child("deleted", "n1.small", None)?;
        year.add_child("steady", "n1.micro", None)?;
        year.advance(year.now + 10 * DAY_MS)?;
        year.delete_project(departing)?;
        for id in year.guests_where(|guest| guest.running_since.is_some()) {
            year.send(id, 15 << 30)?;
            year.power(id, PowerAction::Delete)?;
        }
        year.advance(month.end().0 + 2 * HOUR_MS)?;
        Ok(year)
    }

    fn add_child(
        &mut self,
        name: &str,
        size: &'static str,
        spending: Option<Nanos>,
    ) -> Result<ProjectId> {
        let project = ProjectId(self.fresh_id());
        let child = CreateChild {
            parent: POLISH.id,
            project,
            name: Name::new(name)?,
            network: NetworkId(project.0),
            quota: Quota::DEFAULT,
            limits: Limits {
                spending,
                sleeps_at_limit: false,
                ..Limits::default()
            },
            seat: None,
        };
        self.apply(POLISH.id, Command::CreateChild(Box::new(child)))?;
        self.apply(
            project,
            Command::RegisterImage(image(project, base_image(project))?),
        )?;
        self.launch(project, HOST, size, "student")?;
        Ok(project)
    }
}
