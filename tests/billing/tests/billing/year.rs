//! The simulation: a state machine with a clock, and the leader's billing loops. `script` decides
//! what happens, `guests` plays tenants and agents, and `setup` has the parties and prices.

mod class;
mod guests;
mod script;
mod setup;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use nube_billing::UtcMonth;
use nube_controller::archive::blob_of;
use nube_controller::auth::secret::Secret;
use nube_controller::setup::backup;
use nube_state::billing::{archive, budget, closing};
use nube_state::command::{AllocateAddress, NodeSeen, Tick};
use nube_state::{Command, Envelope, Outcome, Request, State, codec, invariant};
use nube_types::{AddressId, InstanceId, Name, NodeId, ProjectId, RequestId, TimestampMs};
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::guests::{Guest, Host};
pub use self::setup::{DEPARTED, DOMESTIC, FORMULA, POLISH, TENANTS};
use crate::model::Model;

pub const MONTHS: u32 = 13;
/// The months that the simulation closes itself.
const CLOSED: u32 = 11;
pub const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const CLUSTER_ID: [u8; 16] = [31; 16];

pub struct Year {
    pub first: UtcMonth,
    pub state: State,
    /// The archive files, in the order of their numbers.
    pub files: Vec<Bytes>,
    pub model: Model,
    pub secret: Secret,
    /// An instance of [`DOMESTIC`] that existed only in the first month.
    pub early_job: InstanceId,
    now: u64,
    random: StdRng,
    hosts: BTreeMap<NodeId, Host>,
    guests: BTreeMap<InstanceId, Guest>,
}

impl Year {
    pub fn simulate(first: UtcMonth, seed: u64) -> Result<Self> {
        let mut year = Self::begin(first, seed)?;
        year.play()?;
        Ok(year)
    }

    /// Stops in the month's second hour, when [`DOMESTIC`] has an address and no host exists.
    pub fn with_an_address(month: UtcMonth) -> Result<Self> {
        let mut year = Self::begin(month, 0)?;
        let address = AllocateAddress {
            project: DOMESTIC.id,
            id: AddressId(year.fresh_id()),
            name: Name::new("www")?,
        };
        year.apply(DOMESTIC.id, Command::AllocateAddress(address))?;
        Ok(year)
    }

    fn begin(first: UtcMonth, seed: u64) -> Result<Self> {
        let mut year = Self {
            first,
            state: State::default(),
            files: Vec::new(),
            model: Model::default(),
            secret: Secret::new([31; 32]),
            early_job: InstanceId(0),
            now: first.start().0 + HOUR_MS,
            random: StdRng::seed_from_u64(seed),
            hosts: BTreeMap::new(),
            guests: BTreeMap::new(),
        };
        year.set_up()?;
        Ok(year)
    }

    /// The month with this number, from 1.
    pub fn month(&self, number: u32) -> UtcMonth {
        UtcMonth(self.first.0 + number - 1)
    }

    pub fn last(&self) -> UtcMonth {
        self.month(MONTHS)
    }

    pub fn save(&self, file: &str) -> Result<()> {
        let (mut header, mut data) = backup::take(&self.state, &hex::encode(CLUSTER_ID), 1);
        backup::add_archive(&mut header, &mut data, &self.files);
        backup::save(Path::new(file), false, &header, &data)
    }

    /// An id for the resource that the next entry creates.
    fn fresh_id(&self) -> u64 {
        0x1_0000 + self.state.index
    }

    /// Applies a command of the control plane, or a client's command about a project.
    fn apply(&mut self, project: impl Into<Option<ProjectId>>, command: Command) -> Result<()> {
        let index = self.state.index + 1;
        let request = project.into().map(|project| Request {
            project,
            id: RequestId(u128::from(index).to_be_bytes()),
            parameters: [0; 16],
        });
        let actor = request.map_or("controller/1", |_| "operator/admin");
        let envelope = Envelope {
            request,
            at: TimestampMs(self.now),
            actor: actor.to_owned(),
            command,
            source: None,
        };
        if let Outcome::Refused(refusal) = nube_state::apply(&mut self.state, index, &envelope) {
            bail!("{:?} was refused: {refusal}", envelope.command);
        }
        Ok(())
    }

    /// Moves the clock, records the heartbeats, and runs the leader's loops.
    fn advance(&mut self, to: u64) -> Result<()> {
        self.now = self.now.max(to);
        let at = TimestampMs(self.now);
        let live = self.hosts.iter().filter(|(_, host)| host.is_live);
        let seen = live.map(|(&node, _)| NodeSeen { node, at }).collect();
        self.apply(None, Command::Tick(Tick { seen }))?;
        if nube_state::cluster::clock::unconfirmed_since(&self.state).is_some() {
            self.apply(None, Command::ConfirmClock())?;
        }
        for command in budget::plan(&self.state) {
            self.apply(None, command)?;
        }
        self.follow_limits()?;
        self.close_months()
    }

    fn close_months(&mut self) -> Result<()> {
        let left_open = Command::SealMonth(self.month(CLOSED + 1));
        loop {
            let commands = closing::plan(&self.state, u64::MAX);
            if commands.is_empty() || commands.contains(&left_open) {
                break;
            }
            for command in commands {
                self.apply(None, command)?;
                self.restart()?;
            }
        }
        while let Some(batch) = archive::plan(&self.state) {
            let bytes = Bytes::from(codec::encode_archive(&batch.contents));
            let file = (!batch.is_empty()).then(|| blob_of(&bytes));
            if file.is_some() {
                self.files.push(bytes);
            }
            self.apply(None, batch.command(file))?;
        }
        Ok(())
    }

    /// Continues from a snapshot, as a restarted controller does.
    fn restart(&mut self) -> Result<()> {
        let broken = invariant::broken_in_place(&self.state);
        ensure!(broken.is_empty(), "at {}: {broken:#?}", self.state.index);
        let read = codec::decode_snapshot(&codec::encode_snapshot(&self.state))?;
        assert_eq!(codec::state_hash(&read), codec::state_hash(&self.state));
        self.state = read;
        Ok(())
    }
}
