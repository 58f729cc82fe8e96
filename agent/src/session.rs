//! Sessions with the controllers: one link to each, and one hub that decides which leader to follow
//! and what to report.
//!
//! ```text
//! link 0 ─┐ LinkEvent                  Event ┌─► reconciler
//! link 1 ─┼───────────► HubTask (one task) ──┤
//! link 2 ─┘ ◄─────────── AgentMessage        └── View (watch)
//! ```
//!
//! [`HubTask`] is the I/O shell of [`hub::Hub`]. While all controllers are down, the view keeps the
//! latest state of each instance until there is a leader again.

pub mod blobs;
pub mod data;
pub mod hub;
pub mod link;
pub mod renew;
pub mod roster;
pub mod rules;
mod streams;
pub mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nube_proto::agent::v1::ProxySettings;
use nube_proto::agent::v1::{AgentMessage, NetworkChanges, agent_message, controller_message};
use tokio::sync::{mpsc, watch};

use crate::host::clock::Clock;
use crate::log::chain;
use crate::metrics;
use crate::reconciler::Event;
use crate::reconciler::instance::Desire;
use crate::reconciler::journal::Journal;
use crate::reconciler::report::View;
use hub::{Hub, HubInput, HubOutput, TICK_MS};
use rules::LinkId;

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every event is a message")]
pub enum LinkEvent {
    /// The session is open; messages for the controller go here.
    Up(mpsc::Sender<AgentMessage>),
    /// A message from the controller.
    Received(controller_message::Message),
    Down,
    /// The controller refuses the session, because this host was removed from the cluster.
    Removed,
}

/// Channels between the hub and the tasks for networks, the proxy and SSH keys.
#[derive(Debug)]
pub struct Channels {
    pub desired: mpsc::UnboundedSender<NetworkChanges>,
    pub proxy: watch::Sender<Option<ProxySettings>>,
    pub keys: watch::Sender<crate::keys::Changed>,
    pub sleepers: Arc<crate::sleep::Sleepers>,
    /// Reports for the leader. They are periodic, so they are dropped while
    /// there is no leader.
    pub said: mpsc::Receiver<agent_message::Message>,
    /// The hub makes only one request of each kind at a time.
    pub data_requests: mpsc::UnboundedSender<data::Request>,
    pub data_answers: mpsc::UnboundedReceiver<data::Answer>,
}

/// Feeds events to the hub and executes its outputs.
pub struct HubTask {
    hub: Hub,
    links: BTreeMap<LinkId, mpsc::Sender<AgentMessage>>,
    journal: Journal,
    view: watch::Receiver<View>,
    reconciler: mpsc::Sender<Event>,
    channels: Channels,
    clock: Clock,
}

impl HubTask {
    pub fn new(
        hub: Hub,
        journal: Journal,
        view: watch::Receiver<View>,
        reconciler: mpsc::Sender<Event>,
        channels: Channels,
        clock: Clock,
    ) -> Self {
        Self {
            hub,
            links: BTreeMap::new(),
            journal,
            view,
            reconciler,
            channels,
            clock,
        }
    }

    /// Runs until all links or the reconciler are gone.
    pub async fn run(mut self, mut events: mpsc::Receiver<(LinkId, LinkEvent)>) {
        let mut tick = tokio::time::interval(Duration::from_millis(TICK_MS));
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let event = tokio::select! {
                event = events.recv() => match event {
                    Some(event) => Some(event),
                    None => return,
                },
                Some(said) = self.channels.said.recv() => {
                    for output in self.hub.handle(self.clock.now_ms(), HubInput::Tell(Box::new(said))) {
                        self.carry_out(output).await;
                    }
                    None
                }
                Some(answer) = self.channels.data_answers.recv() => {
                    for output in self.hub.handle(self.clock.now_ms(), HubInput::Data(answer)) {
                        self.carry_out(output).await;
                    }
                    data::task::track_deleted_files(&self.hub.on_deleted_files());
                    None
                }
                changed = self.view.changed() => match changed {
                        // `changed` has cleared the mark, which `feed_view_or_tick` needs.
                    Ok(()) => {
                        self.view.mark_changed();
                        None
                    }
                    Err(_) => return,
                },
                _ = tick.tick() => None,
            };
            // Update the view first, so that a report triggered by the event is current.
            let mut outputs = self.feed_view_or_tick();
            if let Some((link, event)) = event {
                outputs.extend(self.link_event(link, event).await);
            }
            for output in outputs {
                self.carry_out(output).await;
            }
            self.update_gauges();
        }
    }

    fn feed_view_or_tick(&mut self) -> Vec<HubOutput> {
        let now_ms = self.clock.now_ms();
        if !self.view.has_changed().unwrap_or(false) {
            return self.hub.handle(now_ms, HubInput::Tick);
        }
        let view = self.view.borrow_and_update();
        self.hub.handle(now_ms, HubInput::View(&view))
    }

    async fn link_event(&mut self, link: LinkId, event: LinkEvent) -> Vec<HubOutput> {
        let input = match event {
            LinkEvent::Up(up) => {
                self.links.insert(link, up);
                HubInput::LinkUp(link)
            }
            LinkEvent::Down => {
                self.links.remove(&link);
                HubInput::LinkDown(link)
            }
            LinkEvent::Removed => {
                self.notify_reconciler(Event::HostRemoved).await;
                return Vec::new();
            }
            LinkEvent::Received(message) => {
                self.count_acknowledgement(link, &message);
                HubInput::Received(link, message)
            }
        };
        self.hub.handle(self.clock.now_ms(), input)
    }

    async fn carry_out(&mut self, output: HubOutput) {
        match output {
            HubOutput::Send(link, message) => self.send(link, *message),
            HubOutput::Obey {
                desired_list,
                unlisted,
                fence_epoch,
            } => {
                // The tasks for keys and discs get the instances where those may have changed.
                let changed = desired_list
                    .iter()
                    .filter_map(|desired| match &desired.desire {
                        Desire::Running(spec) if spec.login.version > 0 || spec.media.is_some() => {
                            Some(Arc::clone(spec))
                        }
                        _ => None,
                    });
                let named = desired_list.iter().map(|desired| desired.instance);
                let named: BTreeSet<_> = named.chain(unlisted.iter().flatten().copied()).collect();
                self.channels.keys.send_modify(|specs| {
                    // A complete list replaces all of them, and a partial one those that it names.
                    specs.retain(|spec| unlisted.is_some() && !named.contains(&spec.instance));
                    specs.extend(changed);
                });
                let event = Event::Desired {
                    desired_list,
                    unlisted,
                    fence_epoch,
                };
                self.notify_reconciler(event).await;
            }
            HubOutput::Networks(networks) => {
                // There is no receiver when guests are simulated.
                let _ = self.channels.desired.send(networks);
            }
            // The receiver is gone only while the agent exits.
            HubOutput::Data(request) => drop(self.channels.data_requests.send(request)),
            HubOutput::Proxy(settings) => drop(self.channels.proxy.send_replace(Some(settings))),
            HubOutput::Mismatch(stream) => {
                tracing::error!(
                    stream,
                    "this host's view differs from the leader's; asking for a snapshot"
                );
                metrics::events().digest_mismatches.inc();
            }
            HubOutput::Storage(desired) => self.notify_reconciler(Event::Storage(desired)).await,
            HubOutput::Sleep(orders) => self.channels.sleepers.apply_settings(orders),
            HubOutput::Warm(specs) => self.notify_reconciler(Event::Warm(specs)).await,
            HubOutput::Lease(held) => self.notify_reconciler(Event::Lease(held)).await,
            HubOutput::Told(ids) => self.notify_reconciler(Event::Told(ids)).await,
            HubOutput::NoteTerm(term) => {
                if let Err(error) = self.journal.set_leader_term(term) {
                    tracing::error!(error = %chain(&error), "cannot note the leader's term");
                }
            }
            HubOutput::NoteControllers(list) => {
                if let Err(error) = self.journal.set_controllers(&list) {
                    // The list is used anyway; a restart would use an older one.
                    tracing::error!(error = %chain(&error), "cannot note where the controllers are");
                }
            }
        }
    }

    /// Drops the message if the queue is full. The controller is stuck then: reports are resent, it
    /// would not have read the heartbeat, and a dead session reconnects.
    fn send(&self, link: LinkId, mut message: AgentMessage) {
        if let Some(agent_message::Message::Report(report)) = &mut message.message {
            report.sleep = self.channels.sleepers.report();
        }
        let counter = match &message.message {
            Some(
                agent_message::Message::Report(_)
                | agent_message::Message::Keys(_)
                | agent_message::Message::Sleep(_)
                | agent_message::Message::Storage(_),
            ) => &metrics::events().reports_sent,
            Some(agent_message::Message::Traffic(_) | agent_message::Message::Health(_)) => {
                &metrics::events().network_reports_sent
            }
            Some(agent_message::Message::Resume(_)) => &metrics::events().resumes_sent,
            _ => &metrics::events().heartbeats_sent,
        };
        let up = self.links.get(&link);
        if up.is_some_and(|up| up.try_send(message).is_ok()) {
            counter.inc();
        }
    }

    async fn notify_reconciler(&self, event: Event) {
        if self.reconciler.send(event).await.is_err() {
            tracing::error!("the reconciler is gone");
        }
    }

    fn count_acknowledgement(&self, link: LinkId, message: &controller_message::Message) {
        use controller_message::Message;
        match message {
            Message::HeartbeatAck(_) => {
                metrics::events().heartbeats_acknowledged.inc();
            }
            Message::ReportAck(_) if self.hub.leader() == Some(link) => {
                metrics::events().reports_acknowledged.inc();
            }
            _ => {}
        }
    }

    fn update_gauges(&self) {
        let events = metrics::events();
        events.leader.set(self.hub.leader().is_some().into());
        events.obeyed_term.set(self.hub.obeyed_term().cast_signed());
        let waiting = self.hub.awaits_acknowledgement().into();
        events.reports_unacknowledged.set(waiting);
    }
}

#[cfg(test)]
mod test;
