//! What tenants and agents do with instances. Each action also updates the model.

use anyhow::{Context, Result};
use nube_billing::UtcMonth;
use nube_controller::auth::secret::public_text;
use nube_state::billing::budget::{self, Action};
use nube_state::command::{
    ChangeInstance, InstanceTraffic, LaunchInstances, NewInstance, Observed, PowerAction,
    ReportInstances, ReportTraffic,
};
use nube_state::compute::instance::resize::ResizeInstance;
use nube_state::{
    Accelerator, Command, HostFailurePolicy, HostNeeds, InstanceStage, InstanceState, Isolation,
    NodeFacts,
};
use nube_types::{InstanceId, Labels, Mib, Name, NodeId, PlacementEpoch, ProjectId, TimestampMs};

use super::Year;
use super::setup::base_image;

#[derive(Default)]
pub struct Host {
    agent_epoch: u64,
    /// It sends heartbeats.
    pub is_live: bool,
}

#[derive(Clone, Copy)]
pub struct Guest {
    pub project: ProjectId,
    pub node: NodeId,
    size: &'static str,
    pub running_since: Option<u64>,
    bytes_out: u64,
}

impl Year {
    pub(super) fn guest(&mut self, id: InstanceId) -> Result<&mut Guest> {
        self.guests.get_mut(&id).context("no such guest")
    }

    pub(super) fn guests_where(&self, is_wanted: impl Fn(&Guest) -> bool) -> Vec<InstanceId> {
        let wanted = self.guests.iter().filter(|(_, guest)| is_wanted(guest));
        wanted.map(|(id, _)| *id).collect()
    }

    /// Ends the guest's run in the model, if it has one.
    pub(super) fn end_run(&mut self, id: InstanceId, at: u64) -> Result<()> {
        let guest = self.guest(id)?;
        let project = guest.project;
        let size = guest.size;
        if let Some(since) = guest.running_since.take() {
            self.model.ran(project, size, since, at);
        }
        Ok(())
    }

    fn observed(&self, id: InstanceId, state: InstanceState) -> Result<Observed> {
        let instance = self.state.instances.get(&id).context("no such instance")?;
        Ok(Observed {
            instance: id,
            epoch: instance.epoch,
            applied_generation: instance.generation,
            state,
            stage: InstanceStage::None,
            reason: String::new(),
            found_dead: false,
            reboot_count: instance.reboot_count,
            failed_generation: None,
        })
    }

    /// A `full` report lists everything that the host has.
    pub(super) fn report(
        &mut self,
        node: NodeId,
        full: bool,
        observed: Vec<Observed>,
    ) -> Result<()> {
        let report = ReportInstances {
            node,
            agent_epoch: self.hosts.get(&node).context("no such host")?.agent_epoch,
            sequence: self.state.index,
            full,
            observed,
            unknown: Vec::new(),
        };
        self.apply(None, Command::ReportInstances(report))
    }

    fn confirm(&mut self, id: InstanceId, state: InstanceState) -> Result<()> {
        let now = self.now;
        let observed = self.observed(id, state)?;
        let guest = self.guest(id)?;
        if state == InstanceState::Running {
            guest.running_since = Some(now);
        }
        let node = guest.node;
        self.report(node, false, vec![observed])
    }

    /// Starts a host. Its guests died at `billed_until`, and it starts them again.
    pub(super) fn boot(&mut self, node: NodeId, billed_until: u64) -> Result<()> {
        let host = self.hosts.entry(node).or_default();
        host.agent_epoch += 1;
        host.is_live = true;
        let facts = facts(node, host.agent_epoch)?;
        self.apply(None, Command::RegisterNode(facts))?;
        let dead = self.guests_where(|guest| guest.node == node && guest.running_since.is_some());
        let mut observed = Vec::new();
        for &id in &dead {
            self.end_run(id, billed_until)?;
            observed.push(Observed {
                found_dead: true,
                ..self.observed(id, InstanceState::Stopped)?
            });
        }
        self.report(node, false, observed)?;
        let mut dead = dead.into_iter();
        dead.try_for_each(|id| self.confirm(id, InstanceState::Running))
    }

    pub(super) fn launch(
        &mut self,
        project: ProjectId,
        node: NodeId,
        size: &'static str,
        team: &str,
    ) -> Result<InstanceId> {
        let id = InstanceId(self.fresh_id());
        let new = NewInstance {
            id,
            name: Name::new(&format!("guest-{}", id.0))?,
            node,
            ssh_host_public_key: public_text(&self.secret.ssh_host_key(id)),
            explanation: None,
        };
        let launch = LaunchInstances {
            segments: None,
            project,
            instance_type: size.to_owned(),
            image: base_image(project),
            ssh_keys: Vec::new(),
            user_data_sealed: Vec::new(),
            labels: [("team".to_owned(), team.to_owned())].into(),
            instances: vec![new],
            if_revision: None,
            on_host_failure: HostFailurePolicy::Keep,
            needs: HostNeeds::default(),
            network: None,
            subnet: None,
            address: None,
            security_groups: Vec::new(),
            image_named: None,
            options: None,
            expose: None,
            new_volumes: None,
            sleep_policy: None,
        };
        self.apply(project, Command::LaunchInstances(launch))?;
        let guest = Guest {
            project,
            node,
            size,
            running_since: None,
            bytes_out: 0,
        };
        self.guests.insert(id, guest);
        self.confirm(id, InstanceState::Running)?;
        Ok(id)
    }

    /// The tenant's request, and the host's confirmation unless the host is silent.
    pub(super) fn power(&mut self, id: InstanceId, action: PowerAction) -> Result<()> {
        let Guest { project, node, .. } = *self.guest(id)?;
        let change = ChangeInstance {
            project,
            instance: id,
            action,
            force: false,
            by_name: false,
        };
        self.apply(project, Command::ChangeInstance(change))?;
        self.end_run(id, self.now)?;
        let state = match action {
            PowerAction::Start | PowerAction::Reboot => InstanceState::Running,
            PowerAction::Stop => InstanceState::Stopped,
            PowerAction::Delete => InstanceState::Deleted,
        };
        if self.hosts.get(&node).is_some_and(|host| host.is_live) {
            self.confirm(id, state)?;
        }
        if action == PowerAction::Delete {
            self.guests.remove(&id);
        }
        Ok(())
    }

    /// Stops the guests of projects that have reached a hard limit.
    pub(super) fn follow_limits(&mut self) -> Result<()> {
        let stopped = self.guests_where(|guest| {
            let action = budget::in_force(&self.state, guest.project);
            guest.running_since.is_some() && action == Some(Action::Stop)
        });
        for id in stopped {
            self.end_run(id, self.now)?;
            self.confirm(id, InstanceState::Stopped)?;
        }
        Ok(())
    }

    fn resize(&mut self, id: InstanceId, size: Option<&str>, disk: Option<Mib>) -> Result<()> {
        let project = self.guest(id)?.project;
        let resize = ResizeInstance {
            project,
            instance: id,
            instance_type: size.map(str::to_owned),
            disk,
            keeps_disk: false,
        };
        self.apply(project, Command::ResizeInstance(resize))
    }

    pub(super) fn change_type(&mut self, id: InstanceId, size: &'static str) -> Result<()> {
        self.resize(id, Some(size), None)?;
        if self.guest(id)?.running_since.is_some() {
            self.power(id, PowerAction::Reboot)?;
        }
        self.guest(id)?.size = size;
        Ok(())
    }

    pub(super) fn grow_disk(&mut self, id: InstanceId) -> Result<()> {
        let instance = self.state.instances.get(&id).context("no such instance")?;
        let disk = Mib(instance.disk.0 + 1500);
        self.resize(id, None, Some(disk))
    }

    pub(super) fn send(&mut self, id: InstanceId, bytes: u64) -> Result<()> {
        self.guest(id)?.bytes_out += bytes;
        let guest = *self.guest(id)?;
        let month = UtcMonth::containing(TimestampMs(self.now));
        self.model.sent(guest.project, month, bytes);
        let totals = InstanceTraffic {
            instance: id,
            epoch: PlacementEpoch(1),
            bytes_out: guest.bytes_out,
            bytes_in: guest.bytes_out / 3,
        };
        let node = guest.node;
        let instances = vec![totals];
        self.apply(
            None,
            Command::ReportTraffic(ReportTraffic { node, instances }),
        )
    }
}

fn facts(id: NodeId, agent_epoch: u64) -> Result<NodeFacts> {
    Ok(NodeFacts {
        id,
        name: Name::new(&format!("host-{}", id.0))?,
        zone: "zone-1".to_owned(),
        agent_epoch,
        boot_id: format!("boot-{agent_epoch}"),
        agent_version: String::new(),
        hypervisor_version: String::new(),
        kernel_version: String::new(),
        vcpus: 256,
        vcpu_overcommit_percent: 100,
        memory: Mib(1 << 20),
        disk: Mib(1 << 24),
        accelerator: Accelerator::Kvm,
        accelerator_reason: String::new(),
        isolation: Isolation::None,
        drivers: vec!["qemu".to_owned()],
        labels: Labels::new(),
        unknown: Vec::new(),
        overlay_address: None,
        overlay_key: None,
        overlay_key_next: None,
        abilities: None,
    })
}
