//! The list of all tables. One line defines a table's field in [`State`] and includes it in
//! snapshots, the store, hashes and metrics. `watched` also makes its records available to watches.

use std::collections::BTreeMap;
use std::sync::Arc;

use nube_billing::{PriceBook, PriceVersion, Transition, UsageInterval};
use nube_types::{ProjectId, TimestampMs};

use crate::billing::account::Account;
use crate::billing::account::payment::Payment;
use crate::billing::archive::Archive;
use crate::billing::books::Books;
use crate::billing::invoice::Invoice;
use crate::billing::ledger::Description;
use crate::billing::overrun::Overrun;
use crate::billing::traffic::{TrafficCounter, TrafficUsage};
use crate::cluster::backup_schedule::ClusterBackupSchedule;
use crate::cluster::event::{Event, Note};
use crate::cluster::hash_check::Marks;
use crate::cluster::join_token::JoinToken;
use crate::cluster::member::Member;
use crate::cluster::node::Node;
use crate::cluster::operation::Operation;
use crate::cluster::problem::Problem;
use crate::cluster::secret::Generation;
use crate::codec::StoredTable;
use crate::compute::eviction::Eviction;
use crate::compute::instance::Instance;
use crate::compute::instance::keys::RevokedKeys;
use crate::compute::instance_type::InstanceType;
use crate::compute::lab::Lab;
use crate::compute::lab::settings::LabSettings;
use crate::compute::launch_template::{LaunchTemplate, TemplateVersion};
use crate::compute::placement::Placement;
use crate::compute::scaling_group::{GroupMember, ScalingGroup};
use crate::compute::timetable::InstanceTimetable;
use crate::identity::access_key::AccessKey;
use crate::identity::child::Child;
use crate::identity::child::parent::Parent;
use crate::identity::class::{Class, Coursework};
use crate::identity::invitation::Invitation;
use crate::identity::person::{Approval, Person};
use crate::identity::principal::Principal;
use crate::identity::project::Project;
use crate::identity::session::EndedSessions;
use crate::identity::ssh_key::SshKey;
use crate::label::LabelSet;
use crate::label::history::PastLabels;
use crate::network::address::{Address, AddressPool};
use crate::network::exposed_port::ExposedPort;
use crate::network::gateway::Gateway;
use crate::network::load_balancer::{LoadBalancer, TargetHealth};
use crate::network::nat_gateway::NatGateway;
use crate::network::network::{Network, ReleasedAddress};
use crate::network::prefix_list::PrefixList;
use crate::network::proxy::Proxy;
use crate::network::published_name::PublishedName;
use crate::network::published_name::claim::NameClaim;
use crate::network::route_table::RouteTable;
use crate::network::security_group::SecurityGroup;
use crate::network::segment::Segment;
use crate::network::subnet::Subnet;
use crate::network::uplink::Uplink;
use crate::request::RememberedRequest;
use crate::site::aws::AwsSettings;
use crate::site::mail::Mail;
use crate::site::site::{Certificate, Site};
use crate::site::webhook::{Delivery, Webhook};
use crate::state::{Cluster, Derived};
use crate::storage::backup::Backup;
use crate::storage::backup::schedule::BackupSchedule;
use crate::storage::damage::DamagedFile;
use crate::storage::displaced::Displaced;
use crate::storage::image::Image;
use crate::storage::released::Released;
use crate::storage::snapshot::Snapshot;
use crate::storage::volume::{Remnant, Volume};
use crate::table::{Listed, Table};
use crate::watched::watched;

/// Tables of a resource's users, in the order in which a refusal mentions them. Any others follow.
pub(crate) const USERS_FIRST: [&str; 4] = ["scaling_groups", "instances", "volumes", "backups"];

/// Watched records report their owner.
macro_rules! owner {
    (watched) => {
        fn owner(&self) -> Option<ProjectId> {
            crate::watched::Watchable::stamp(self).project
        }
    };
}

macro_rules! tables {
    (
        $(#[$about:meta])* pub struct State { $($singletons:tt)* }
        $($number:literal: $field:ident: $record:ident $(, $watched:ident)?;)*
    ) => {
        $(#[$about])*
        pub struct State {
            $($singletons)*
            $(
                #[doc = concat!("Table ", stringify!($number), ": see [`", stringify!($record), "`].")]
                pub $field: Table<$record>,
            )*
        }

        impl State {
            /// Returns all tables by name, in the order of their numbers.
            pub(crate) fn tables(&self) -> impl Iterator<Item = (&'static str, &dyn StoredTable)> {
                [$((stringify!($field), &self.$field as &dyn StoredTable)),*].into_iter()
            }

            pub(crate) fn tables_mut(&mut self) -> impl Iterator<Item = &mut dyn StoredTable> {
                [$(&mut self.$field as &mut dyn StoredTable),*].into_iter()
            }

            /// Returns the table with this number, or `None` for a table of a newer version.
            pub(crate) fn table_mut(&mut self, number: u8) -> Option<&mut dyn StoredTable> {
                match number {
                    $($number => Some(&mut self.$field),)*
                    _ => None,
                }
            }
        }

        $(impl Listed for $record {
            const TABLE: u8 = $number;
            fn table(state: &State) -> &Table<Self> {
                &state.$field
            }
            fn table_mut(state: &mut State) -> &mut Table<Self> {
                &mut state.$field
            }
            $(owner! { $watched })?
        })*

        watched! { [] $($field: $record $(, $watched)?;)* }
    };
}

// Numbers are never reused. A new table takes the next one and comes last.
tables! {
    /// The replicated state of the cluster.
    #[derive(Debug, Clone, Default)]
    pub struct State {
        /// Log index of the last applied entry.
        pub index: u64,
        /// Replicated time: never goes back.
        pub time: TimestampMs,
        /// `None` until the first entry.
        pub cluster: Option<Cluster>,
        /// The number of MACs assigned so far.
        pub mac_count: u64,
        /// Log index of the last change that affects placement: hosts, reservations or quotas. A
        /// preview made since then is still valid.
        pub placement_revision: u64,
        /// The highest network number assigned.
        pub network_number_max: u32,
        /// An owner's events below this index were dropped. No entry if none was.
        pub events_forgotten: BTreeMap<Option<ProjectId>, u64>,
        /// All price versions; see `price.rs` for how they are stored.
        pub prices: Arc<PriceBook>,
        /// Events of the current entry; empty between entries.
        pub(crate) notes: Vec<Note>,
        /// The indexes are neither stored nor hashed, but rebuilt from the tables.
        pub derived: Derived,
        /// The marks are neither stored nor hashed: each replica has its own. See `hash_check.rs`.
        pub marks: Marks,
    }
    1: ssh_keys: SshKey, watched;
    2: images: Image, watched;
    3: instance_types: InstanceType;
    4: networks: Network, watched;
    5: released_addresses: ReleasedAddress;
    6: requests: RememberedRequest;
    7: nodes: Node, watched;
    8: instances: Instance, watched;
    9: usage: UsageInterval;
    10: transitions: Transition;
    11: projects: Project, watched;
    12: principals: Principal, watched;
    13: access_keys: AccessKey, watched;
    14: events: Event, watched;
    15: join_tokens: JoinToken;
    16: members: Member;
    17: placements: Placement;
    18: evictions: Eviction;
    19: subnets: Subnet, watched;
    20: security_groups: SecurityGroup, watched;
    21: address_pools: AddressPool;
    22: addresses: Address, watched;
    23: load_balancers: LoadBalancer, watched;
    24: target_health: TargetHealth;
    25: traffic_counters: TrafficCounter;
    26: traffic_usage: TrafficUsage;
    27: snapshots: Snapshot, watched;
    28: price_versions: PriceVersion;
    29: books: Books;
    30: accounts: Account;
    31: invoices: Invoice;
    32: descriptions: Description;
    33: archives: Archive;
    34: webhooks: Webhook;
    35: deliveries: Delivery;
    36: labels: LabelSet;
    37: past_labels: PastLabels;
    38: revoked_keys: RevokedKeys;
    39: scaling_groups: ScalingGroup, watched;
    40: group_members: GroupMember;
    41: volumes: Volume, watched;
    42: remnants: Remnant;
    43: backups: Backup, watched;
    44: backup_schedules: BackupSchedule;
    45: operations: Operation, watched;
    46: ended_sessions: EndedSessions;
    47: gateways: Gateway, watched;
    48: route_tables: RouteTable, watched;
    49: overruns: Overrun;
    50: released: Released;
    51: site: Site;
    52: certificate: Certificate;
    53: people: Person;
    54: invitations: Invitation;
    55: approvals: Approval;
    56: mail: Mail;
    57: uplink: Uplink;
    58: exposed_ports: ExposedPort, watched;
    59: nat_gateways: NatGateway, watched;
    60: prefix_lists: PrefixList, watched;
    61: launch_templates: LaunchTemplate, watched;
    62: template_versions: TemplateVersion;
    63: aws: AwsSettings;
    64: displaced: Displaced;
    65: damaged_files: DamagedFile;
    66: problems: Problem;
    67: cluster_backups: ClusterBackupSchedule;
    68: payments: Payment;
    69: parents: Parent;
    70: children: Child;
    71: proxy: Proxy;
    72: published_names: PublishedName, watched;
    73: name_claims: NameClaim;
    74: classes: Class;
    75: coursework: Coursework;
    76: timetables: InstanceTimetable;
    77: segments: Segment, watched;
    78: labs: Lab, watched;
    79: lab_settings: LabSettings;
    80: secret_generations: Generation;
}

impl State {
    /// Returns how many records there are of each kind.
    pub fn record_counts(&self) -> impl Iterator<Item = (&'static str, usize)> {
        self.tables().map(|(name, table)| (name, table.count()))
    }
}
