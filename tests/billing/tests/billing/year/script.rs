//! What happens in the year: fixed events that every seed has, and random actions between them.

use anyhow::{Context, Result, ensure};
use nube_billing::Subject;
use nube_state::Command;
use nube_state::billing::{books, budget, usage};
use nube_state::cluster::trust::RemoveNode;
use nube_state::command::{AllocateAddress, PowerAction, SetNodeReachable};
use nube_state::storage::snapshot::{self, CreateSnapshot};
use nube_types::{AddressId, ImageId, InstanceId, Name, NodeId, ProjectId, TimestampMs};
use rand::Rng;

use super::setup::{
    DEPARTED, DOMESTIC, FORMULA, LIMITED, OVERSEAS, POLISH, PREPAID, TENANTS, base_image, image,
};
use super::{CLOSED, DAY_MS, HOUR_MS, MONTHS, Year};

/// Has the guests that random actions change.
const BUSY: NodeId = NodeId(1);
/// Has the guests that run all year, unless a limit stops them.
const STEADY: NodeId = NodeId(2);
/// Has one guest at a time, to which an accident happens.
const FAULTY: NodeId = NodeId(3);
const SIZES: [&str; 3] = ["n1.micro", "n1.small", "n1.medium"];

impl Year {
    pub(super) fn play(&mut self) -> Result<()> {
        for node in [BUSY, STEADY, FAULTY] {
            self.boot(node, self.now)?;
        }
        let steady = self.launch(DOMESTIC.id, STEADY, "n1.small", FORMULA)?;
        self.launch(POLISH.id, STEADY, "n1.micro", "web")?;
        self.launch(PREPAID.id, STEADY, "n1.medium", "data")?;
        self.launch(LIMITED.id, STEADY, "n1.large", "data")?;
        self.early_job = self.short_job(DOMESTIC.id)?;
        for number in 1..=MONTHS {
            let start = self.month(number).start().0;
            self.wander(start + 5 * DAY_MS)?;
            self.early_in(number)?;
            self.wander(start + 25 * DAY_MS)?;
            self.late_in(number)?;
        }
        // This disk holds back the last month, because its host never reports again.
        self.grow_disk(steady)?;
        for id in self.guests_where(|guest| guest.running_since.is_some()) {
            self.power(id, PowerAction::Stop)?;
        }
        assert_eq!(books::current(&self.state).sealed, Some(self.month(CLOSED)));
        let job = usage::newest(&self.state, Subject::Instance(self.early_job));
        ensure!(job.is_none(), "the first month is still in memory");
        self.restart()
    }

    fn early_in(&mut self, number: u32) -> Result<()> {
        match number {
            2 => self.change_prices(1, None)?,
            3 | 6 | 9 => self.launch_faulty()?,
            5 => {
                // The crash is reported after its month was sealed, so that month stays billed.
                let sealed_until = self.month(4).end();
                assert_eq!(books::sealed_until(&self.state), sealed_until);
                self.boot(FAULTY, sealed_until.0)?;
            }
            12 => self.change_prices(3, None)?,
            _ => {}
        }
        if number.is_multiple_of(3) {
            self.add_credit(40, false)?;
        }
        for id in self.guests_where(|guest| guest.node == STEADY && guest.running_since.is_none()) {
            let project = self.guest(id)?.project;
            if budget::admit(&self.state, project).is_ok() {
                self.power(id, PowerAction::Start)?;
            }
        }
        Ok(())
    }

    fn late_in(&mut self, number: u32) -> Result<()> {
        match number {
            2 | 11 => self.crash(STEADY),
            4 => self.silence(FAULTY),
            5 => self.power(self.faulty_guest()?, PowerAction::Delete),
            6 => self.lose(false),
            7 => self.delete_project(DEPARTED.id),
            8 => self.change_prices(2, Some(self.month(number).end())),
            9 => self.lose(true),
            _ => Ok(()),
        }
    }

    fn launch_faulty(&mut self) -> Result<()> {
        let id = self.launch(OVERSEAS.id, FAULTY, "n1.medium", "web")?;
        self.grow_disk(id)
    }

    fn faulty_guest(&self) -> Result<InstanceId> {
        let guest = self.guests_where(|guest| guest.node == FAULTY).pop();
        guest.context("the faulty host has no guest")
    }

    fn silence(&mut self, node: NodeId) -> Result<()> {
        self.hosts.get_mut(&node).context("no such host")?.is_live = false;
        let silent = SetNodeReachable {
            node,
            reachable: false,
            last_seen: TimestampMs(self.now),
        };
        self.apply(None, Command::SetNodeReachable(silent))
    }

    /// The host's downtime is not billed.
    fn crash(&mut self, node: NodeId) -> Result<()> {
        let last_seen = self.now;
        self.now += self.random.random_range(60_000..HOUR_MS);
        self.boot(node, last_seen)
    }

    /// The faulty host's guest is lost with its whole host, or only with its disk.
    fn lose(&mut self, with_host: bool) -> Result<()> {
        let id = self.faulty_guest()?;
        self.end_run(id, self.now)?;
        if with_host {
            self.silence(FAULTY)?;
            self.now += HOUR_MS;
            let node = FAULTY;
            let force = false;
            self.apply(None, Command::RemoveNode(RemoveNode { node, force }))?;
        } else {
            self.now += HOUR_MS;
            self.report(FAULTY, true, Vec::new())?;
        }
        let disk = usage::newest(&self.state, Subject::Disk(id)).context("no grown disk")?;
        assert_eq!(disk.end, Some(TimestampMs(self.now - HOUR_MS)));
        self.power(id, PowerAction::Delete)
    }

    pub(super) fn delete_project(&mut self, project: ProjectId) -> Result<()> {
        for id in self.guests_where(|guest| guest.project == project) {
            self.power(id, PowerAction::Delete)?;
        }
        for command in self.removals(project) {
            self.apply(project, command)?;
        }
        self.apply(project, Command::DeleteImage(project, base_image(project)))?;
        self.apply(project, Command::DeleteProject(project))
    }

    /// The commands that remove a project's addresses, snapshots and additional images.
    fn removals(&self, project: ProjectId) -> Vec<Command> {
        let state = &self.state;
        let addresses = state
            .addresses
            .iter()
            .filter(|address| address.project == project);
        let addresses = addresses.map(|address| Command::ReleaseAddress(project, address.id));
        let snapshots = snapshot::of_project(state, project);
        let snapshots = snapshots.map(|snapshot| Command::DeleteSnapshot(project, snapshot.id));
        let images = nube_state::storage::image::of_project(state, project);
        let images = images
            .filter(|image| image.spec.clones_of.is_none() && image.id != base_image(project));
        let images = images.map(|image| Command::DeleteImage(project, image.id));
        addresses.chain(snapshots).chain(images).collect()
    }

    /// A run below the minimum charge.
    fn short_job(&mut self, project: ProjectId) -> Result<InstanceId> {
        let id = self.launch(project, BUSY, "n1.large", "batch")?;
        self.now += self.random.random_range(1_000..50_000_u64);
        self.power(id, PowerAction::Delete)?;
        Ok(id)
    }

    /// Takes a random action about twice a day.
    fn wander(&mut self, until: u64) -> Result<()> {
        loop {
            let next = self.now + self.random.random_range(60_000..DAY_MS);
            self.advance(next.min(until))?;
            if next >= until {
                return Ok(());
            }
            let project = self.pick(&TENANTS).id;
            let exists = self.state.projects.get(&project).is_some();
            if exists && budget::admit(&self.state, project).is_ok() {
                self.act(project)?;
            }
        }
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.random.random_range(0..all.len())]
    }

    fn act(&mut self, project: ProjectId) -> Result<()> {
        let size = self.pick(&SIZES);
        let team = self.pick(&["web", "data", FORMULA]);
        let own = self.guests_where(|guest| guest.project == project && guest.node == BUSY);
        let Some(&id) = own.first() else {
            return self.launch(project, BUSY, size, team).map(drop);
        };
        let is_running = self.guest(id)?.running_since.is_some();
        match self.random.random_range(0..13_u32) {
            0 => self.power(id, PowerAction::Delete),
            1 => self.change_type(id, size),
            2 => self.grow_disk(id),
            3 => self.short_job(project).map(drop),
            4 => self.crash(BUSY),
            5..=7 => self.add_or_remove(project, id),
            _ if !is_running => self.power(id, PowerAction::Start),
            8 | 9 => self.power(id, PowerAction::Stop),
            _ => {
                let bytes = self.random.random_range(1..20_u64 << 30);
                self.send(id, bytes)
            }
        }
    }

    /// Keeps at most one address, snapshot or additional image per project.
    fn add_or_remove(&mut self, project: ProjectId, instance: InstanceId) -> Result<()> {
        if let Some(removal) = self.removals(project).pop() {
            return self.apply(project, removal);
        }
        let id = self.fresh_id();
        let name = Name::new(&format!("extra-{id}"))?;
        let image = image(project, ImageId(id))?;
        let command = match self.random.random_range(0..3_u32) {
            0 => Command::RegisterImage(image),
            1 => Command::CreateSnapshot(CreateSnapshot {
                name,
                instance,
                image,
            }),
            _ => Command::AllocateAddress(AllocateAddress {
                project,
                id: AddressId(id),
                name,
            }),
        };
        self.apply(project, command)
    }
}
