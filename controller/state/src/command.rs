//! The list of all commands. Variants and fields are numbered and append-only: a number is
//! never reused, and a new field is optional.

mod envelope;
mod list;
mod parameters;

pub use envelope::{Envelope, Request};
pub(crate) use list::When;
use minicbor::{Decode, Decoder, Encode, decode};
use nube_billing::UtcMonth;
use nube_billing::invoice::InvoiceNumber;
use nube_billing::party::{Party, Seller};
use nube_types::lineage::Mark;
use nube_types::net::{IpPrefix, Ipv4Prefix};
use nube_types::{
    AccessKeyId, AddressId, BackupId, ExposedPortId, GatewayId, ImageId, InstanceId,
    LaunchTemplateId, LoadBalancerId, Nanos, NatGatewayId, NetworkId, NodeId, OperationId,
    PrefixListId, PrincipalId, ProjectId, PublishedNameId, RouteTableId, ScalingGroupId,
    SecurityGroupId, SecurityRuleId, SegmentId, SnapshotId, SshKeyId, SubnetId, VolumeId,
};

pub use self::parameters::*;
use crate::billing::budget::Budget;
use crate::billing::closing::IssueInvoices;
use crate::billing::{account, archive, budget, closing, invoice, price, traffic};
use crate::cluster::event::Note;
use crate::cluster::join_token::{CreateJoinToken, RedeemJoinToken};
use crate::cluster::member::{RegisterMembers, RemoveMember};
use crate::cluster::node::overcommit::{self, Overcommit};
use crate::cluster::operation::moves::begin;
use crate::cluster::operation::task::{self, StartTask};
use crate::cluster::operator::RevokeOperatorCertificates;
use crate::cluster::trust::{Ceiling, RemoveNode};
use crate::cluster::version::RaiseClusterVersion;
use crate::cluster::{
    adoption, backup_schedule, ca, clock, hash_check, join_token, maintenance, member, node,
    operation, operator, problem, roll, secret, trust, version,
};
use crate::compute::eviction::{FenceNode, ReplaceInstance};
use crate::compute::instance::resize::ResizeInstance;
use crate::compute::{
    eviction, exec, instance, instance_type, lab, launch_template, room, scaling_group, timetable,
};
use crate::identity::invitation::{self, InvitationKey, Invite};
use crate::identity::person::change::ChangePerson;
use crate::identity::person::login::LogIn;
use crate::identity::session::{self, Session};
use crate::identity::{access_key, child, class, onboarding, person, principal, project, ssh_key};
use crate::network::exposed_port::{self, ExposePort};
use crate::network::{
    address, gateway, load_balancer, nat_gateway, network, prefix_list, proxy, published_name,
    route_table, security_group, segment, subnet, uplink,
};
use crate::site::aws;
use crate::site::mail::{self, ChangeMail};
use crate::site::site::{self, RecordOrder};
use crate::site::webhook::{self, CreateWebhook, RecordDelivery, WebhookKey};
use crate::storage::backup::job::Files;
use crate::storage::backup::{self, Origin};
use crate::storage::image::{Blob, DeleteImageVersions, OfferImage};
use crate::storage::snapshot::CreateSnapshot;
use crate::storage::{damage, displaced, image, loss, restore, snapshot, stray, upload, volume};
use crate::{InstanceType, NodeFacts, Outcome, Quota, Refusal, State, label, state, tick};
use list::commands;

commands! {
    /// The first entry of a cluster; refused when repeated.
    0 since 0 InitCluster(c: InitCluster) => state::init;
    1 since 0 Tick(c: Tick) => tick::advance;
    2 since 0 ImportSshKey(c: ImportSshKey) => ssh_key::import, After ssh_key::note_import;
    /// Guests keep the key.
    3 since 0 DeleteSshKey { 0 project: ProjectId, 1 id: SshKeyId }
        => ssh_key::delete, Before ssh_key::note_delete;
    4 since 0 RegisterImage(c: RegisterImage)
        => image::register, After image::command::note_register;
    /// Refused while its own project uses it.
    5 since 0 DeleteImage { 0 project: ProjectId, 1 id: ImageId }
        => image::delete, Before image::command::note_delete;
    /// An agent connected, or its facts changed.
    6 since 0 RegisterNode(c: NodeFacts) => node::register;
    7 since 0 SetNodeReachable(c: SetNodeReachable) => node::set_reachable;
    8 since 0 SetNodeDrained { 0 id: NodeId, 1 drained: bool }
        => node::set_drained, After node::command::note_drained;
    /// Creates all of the instances, or none.
    9 since 0 LaunchInstances(c: LaunchInstances)
        => instance::launch::launch, After instance::command::note_launch;
    10 since 0 ChangeInstance(c: ChangeInstance)
        => instance::power::change, After instance::command::note_change;
    11 since 0 ReportInstances(c: ReportInstances) => instance::observe::report;
    /// Also creates its default network.
    12 since 0 CreateProject(c: CreateProject)
        => project::create, After project::command::note_create;
    /// Existing resources stay, even above the quota.
    13 since 0 SetProjectQuota { 0 id: ProjectId, 1 quota: Quota }
        => project::set_quota, After project::command::note_quota;
    /// Refused while anything is left in it.
    14 since 0 DeleteProject { 0 id: ProjectId }
        => project::delete, Before project::command::note_delete;
    15 since 0 CreatePrincipal(c: CreatePrincipal)
        => principal::create, After principal::note_create;
    16 since 0 SetRole(c: SetRole) => principal::set_role, After principal::note_role;
    /// Also deletes its access keys.
    17 since 0 DeletePrincipal { 0 id: PrincipalId }
        => principal::delete, Before principal::note_delete;
    18 since 0 CreateAccessKey(c: CreateAccessKey)
        => access_key::create, After access_key::note_create;
    19 since 0 DeleteAccessKey { 0 id: AccessKeyId }
        => access_key::delete, Before access_key::note_delete;
    20 since 0 SetNodeLabels(c: SetNodeLabels)
        => node::set_labels, After node::command::note_labels;
    21 since 0 CreateJoinToken(c: CreateJoinToken)
        => join_token::create, After join_token::note_create;
    22 since 0 RedeemJoinToken(c: RedeemJoinToken) => join_token::redeem;
    /// The initial members, from the first leader's configuration.
    23 since 0 RegisterMembers(c: RegisterMembers) => member::register;
    24 since 0 RemoveMember(c: RemoveMember) => member::remove, After member::note_remove;
    /// Replicas compare their state at an index; one that differs exits.
    25 since 0 CheckStateHash(c: hash_check::CheckStateHash) => hash_check::check;
    /// No replaceable instance runs on this host any more.
    26 since 0 FenceNode(c: FenceNode) => eviction::fence;
    /// An instance of a fenced host starts on another one, with a new disk.
    27 since 0 ReplaceInstance(c: ReplaceInstance) => eviction::replace;
    /// Also creates its first subnet.
    28 since 0 CreateNetwork(c: CreateNetwork)
        => network::create, After network::command::note_create;
    29 since 0 SetInternetGateway { 0 project: ProjectId, 1 id: NetworkId, 2 attached: bool }
        => network::set_gateway, After network::command::note_gateway;
    /// Refused while anything is in it.
    30 since 0 DeleteNetwork { 0 project: ProjectId, 1 id: NetworkId }
        => network::delete, Before network::command::note_delete;
    31 since 0 CreateSubnet(c: CreateSubnet) => subnet::create, After subnet::note_create;
    /// Refused while one of its addresses is in use.
    32 since 0 DeleteSubnet { 0 project: ProjectId, 1 id: SubnetId }
        => subnet::delete, Before subnet::note_delete;
    /// A new group allows all egress and no ingress.
    33 since 0 CreateSecurityGroup(c: CreateSecurityGroup)
        => security_group::create, After security_group::command::note_create;
    34 since 0 AddSecurityRule(c: AddSecurityRule)
        => security_group::add_rule, After security_group::command::note_add_rule;
    35 since 0 RemoveSecurityRule { 0 project: ProjectId, 1 id: SecurityGroupId, 2 rule: SecurityRuleId }
        => security_group::remove_rule, After security_group::command::note_remove_rule;
    /// An empty list means the default group.
    36 since 0 SetInstanceSecurityGroups { 0 project: ProjectId, 1 id: InstanceId, 2 groups: Vec<SecurityGroupId>, 3 if_revision: Option<u64> }
        => security_group::set_of_instance, After security_group::command::note_of_instance;
    /// Refused while instances or rules refer to it.
    37 since 0 DeleteSecurityGroup { 0 project: ProjectId, 1 id: SecurityGroupId }
        => security_group::delete, Before security_group::command::note_delete;
    38 since 0 AddAddressPool { 0 range: Ipv4Prefix }
        => address::add, After address::command::note_add_pool;
    /// Refused while one of its addresses is allocated.
    39 since 0 RemoveAddressPool { 0 range: Ipv4Prefix }
        => address::remove, After address::command::note_remove_pool;
    /// Billing starts here.
    40 since 0 AllocateAddress(c: AllocateAddress)
        => address::allocate, After address::command::note_allocate;
    41 since 0 AssociateAddress(c: AssociateAddress)
        => address::associate, After address::command::note_associate;
    42 since 0 DisassociateAddress { 0 project: ProjectId, 1 id: AddressId }
        => address::disassociate, After address::command::note_disassociate;
    /// Refused while it is associated. Billing ends here.
    43 since 0 ReleaseAddress { 0 project: ProjectId, 1 id: AddressId }
        => address::release, Before address::command::note_release;
    44 since 0 CreateLoadBalancer(c: CreateLoadBalancer)
        => load_balancer::create, After load_balancer::command::note_create;
    45 since 0 SetTargetDraining(c: SetTargetDraining)
        => load_balancer::drain, After load_balancer::command::note_drain;
    /// Also disassociates its elastic address.
    46 since 0 DeleteLoadBalancer { 0 project: ProjectId, 1 id: LoadBalancerId }
        => load_balancer::delete, Before load_balancer::command::note_delete;
    47 since 0 ReportTraffic(c: ReportTraffic) => traffic::report;
    /// Targets that are not listed lose their health status.
    48 since 0 ReportTargetHealth(c: ReportTargetHealth) => load_balancer::report;
    49 since 0 RemoveNode(c: RemoveNode) => trust::remove, After trust::note_remove;
    /// An upload of a project has started or finished.
    50 since 0 NoteUpload(c: upload::NoteUpload) => upload::record, Before upload::note_upload;
    51 since 0 CreateSnapshot(c: CreateSnapshot) => snapshot::create, After snapshot::note_create;
    52 since 0 RestoreSnapshot { 0 project: ProjectId, 1 id: SnapshotId } => snapshot::restore, After snapshot::note_restore;
    53 since 0 DeleteSnapshot { 0 project: ProjectId, 1 id: SnapshotId }
        => snapshot::delete, Before snapshot::note_delete;
    /// A key that a restore suspended is accepted again.
    54 since 0 ConfirmAccessKey { 0 id: AccessKeyId }
        => access_key::confirm, After access_key::note_confirm;
    /// The disk grows at once; the type changes at the next start.
    55 since 0 ResizeInstance(c: ResizeInstance)
        => instance::resize::resize, Before instance::resize::note;
    /// Audits a command that is about to run in a guest.
    56 since 0 NoteExec(c: exec::NoteExec) => exec::check, Before exec::note;
    /// Existing instances stay where they are.
    57 since 0 SetProjectIsolation(c: SetProjectIsolation)
        => project::set_isolation, After project::command::note_isolation;
    58 since 0 OfferImage(c: OfferImage) => image::offer::offer, Before image::offer::note;
    /// All or none: refused while one of them is in use.
    59 since 0 DeleteImageVersions(c: DeleteImageVersions)
        => image::delete_versions, Before image::command::note_delete_versions;
    /// Proposed by the leader once every controller supports the version.
    60 since 0 RaiseClusterVersion(c: RaiseClusterVersion) => version::raise, Before version::note;
    /// All that were issued so far, except the caller's.
    61 since 1 RevokeOperatorCertificates(c: RevokeOperatorCertificates)
        => operator::revoke, Before operator::note;
    62 since 1 ApplyPrices(c: ApplyPrices) => price::apply, After price::note_apply;
    /// Removes the price versions that have not started.
    63 since 1 CancelPrices => price::cancel, After price::note_cancel;
    64 since 1 CreateInstanceType { 0 size: InstanceType, 1 price: u64 }
        => instance_type::create, After instance_type::note_create;
    65 since 1 SetInstanceTypeRetired { 0 name: String, 1 retired: bool }
        => instance_type::set_retired, After instance_type::note_retired;
    66 since 1 SetNodeOvercommit { 0 id: NodeId, 1 percent: Overcommit }
        => overcommit::set, After overcommit::note;
    67 since 1 SetSeller(c: Box<Seller>) => account::set_seller, After account::note_seller;
    68 since 1 SetBuyer { 0 project: ProjectId, 1 buyer: Box<Party> }
        => account::set_buyer, After account::note_buyer;
    69 since 1 SetVatRate { 0 project: ProjectId, 1 rate: Option<u32> }
        => account::set_vat_rate, After account::note_vat_rate;
    70 since 1 AddCredit(c: AddCredit) => account::payment::add, After account::note_credit;
    71 since 1 SetPrepaid { 0 project: ProjectId, 1 is_prepaid: bool }
        => account::set_prepaid, After account::note_prepaid;
    /// `None` removes it.
    72 since 1 SetBudget { 0 project: ProjectId, 1 budget: Option<Budget>, 2 if_etag: Option<u64> }
        => budget::set, After budget::note_set;
    /// Does nothing unless a limit was newly reached.
    73 since 1 EnforceBudget { 0 project: ProjectId } => budget::enforce;
    /// Lets the months up to this one close without further checks.
    74 since 1 ConfirmMonth { 0 month: UtcMonth } => closing::confirm, After closing::note_confirm;
    75 since 1 SealMonth { 0 month: UtcMonth } => closing::seal;
    76 since 1 IssueInvoices(c: IssueInvoices) => closing::issue;
    77 since 1 CreditInvoice(c: CreditInvoice)
        => invoice::credit::credit, After invoice::credit::note;
    78 since 1 SetInvoicePaid { 0 number: InvoiceNumber, 1 is_paid: bool }
        => invoice::set_paid, After invoice::note_paid;
    79 since 1 ArchiveRows(c: archive::ArchiveRows) => archive::apply;
    80 since 1 CreateWebhook(c: CreateWebhook) => webhook::create, After webhook::note_create;
    81 since 1 DeleteWebhook { 0 key: WebhookKey } => webhook::delete, Before webhook::note_delete;
    82 since 1 TestWebhook { 0 key: WebhookKey, 1 project: ProjectId }
        => webhook::test, After webhook::note_test;
    83 since 1 RecordDelivery(c: RecordDelivery) => webhook::record;
    84 since 1 AllowWebhookNetworks { 0 networks: Vec<IpPrefix> }
        => webhook::allow, After webhook::note_allow;
    85 since 1 SetLabels(c: SetLabels) => label::set, After label::note;
    86 since 1 UpdateInstance(c: UpdateInstance)
        => instance::update::update, Before instance::update::note;
    /// A new placement on the same host, with a new disk.
    87 since 1 RebuildInstance(c: RebuildInstance)
        => instance::rebuild::rebuild, After instance::rebuild::note;
    /// The key is an OpenSSH line, because it need not be registered any more.
    88 since 1 RevokeSshKey(c: RevokeSshKey)
        => instance::keys::revoke, Before instance::keys::note_revoke;
    89 since 1 ReportKeys(c: ReportKeys) => instance::keys::report;
    /// A project, its first user and an access key, or none of them.
    90 since 1 OnboardProject(c: Box<OnboardProject>)
        => onboarding::onboard, After onboarding::note;
    91 since 1 CreateScalingGroup(c: Box<CreateScalingGroup>)
        => scaling_group::change::create, After scaling_group::change::note_create;
    92 since 1 UpdateScalingGroup(c: Box<UpdateScalingGroup>)
        => scaling_group::change::update, After scaling_group::change::note_update;
    /// Also deletes its members.
    93 since 1 DeleteScalingGroup { 0 project: ProjectId, 1 id: ScalingGroupId }
        => scaling_group::change::delete, Before scaling_group::change::note_delete;
    94 since 1 StepScalingGroup(c: StepScalingGroup) => scaling_group::step::step;
    95 since 1 AutoscaleGroup(c: AutoscaleGroup) => scaling_group::autoscale::apply;
    96 since 1 CreateVolume(c: CreateVolume)
        => volume::change::create, After volume::change::note_create;
    97 since 1 UpdateVolume(c: UpdateVolume)
        => volume::change::update, After volume::change::note_update;
    /// Refused while it is attached.
    98 since 1 DeleteVolume { 0 project: ProjectId, 1 id: VolumeId }
        => volume::change::delete, Before volume::change::note_delete;
    99 since 1 AttachVolume(c: AttachVolume)
        => volume::attach::attach, After volume::attach::note_attach;
    100 since 1 DetachVolume { 0 project: ProjectId, 1 id: VolumeId }
        => volume::attach::detach, After volume::attach::note_detach;
    101 since 1 LaunchWithVolumes(c: Box<LaunchWithVolumes>)
        => volume::attach::launch, After volume::attach::note_launch;
    102 since 1 ReportStorage(c: ReportStorage) => volume::host::report;
    103 since 1 MoveInstance(c: MoveInstance) => begin::queue, After begin::note_queue;
    /// Also drains the node.
    104 since 1 EvacuateNode(c: EvacuateNode) => begin::evacuate, After begin::note_evacuate;
    /// Reserves capacity on the target.
    105 since 1 BeginMove { 0 id: OperationId, 1 to: NodeId } => begin::begin;
    106 since 1 CancelOperation { 0 project: ProjectId, 1 id: OperationId }
        => operation::cancel, After operation::note_cancel;
    107 since 1 FailOperation { 0 id: OperationId, 1 problem: String } => operation::fail;
    108 since 1 StartBackup(c: StartBackup) => backup::job::start, After backup::job::note_start;
    109 since 1 AnnounceBackup { 0 id: OperationId, 1 files: Files } => backup::job::announce;
    110 since 1 ReportBackupProgress { 0 id: OperationId, 1 done_bytes: u64 }
        => backup::job::progress;
    111 since 1 FinishBackup { 0 id: OperationId, 1 index: Blob } => backup::job::finish;
    112 since 1 DeleteBackup { 0 project: ProjectId, 1 id: BackupId }
        => backup::delete, Before backup::note_delete;
    113 since 1 SetBackupSchedule(c: SetBackupSchedule)
        => backup::schedule::set, After backup::schedule::note_set;
    114 since 1 RunBackupSchedule { 0 origin: Origin, 1 operation: OperationId }
        => backup::schedule::run;
    /// Revokes a session token.
    115 since 1 EndSession { 0 key: AccessKeyId, 1 login: Session }
        => session::end, After session::note_end;
    /// Its audit record is that of the command in it.
    116 since 1 Labeled(c: Box<Labeled>) => label::along::run;
    117 since 1 SetSubnetPublicAddresses { 0 project: ProjectId, 1 id: SubnetId, 2 on: bool }
        => subnet::set_public_addresses, After subnet::note_public_addresses;
    118 since 1 ChangeSecurityRules(c: ChangeSecurityRules)
        => security_group::change_rules, After security_group::command::note_change_rules;
    119 since 1 CreateGateway { 0 project: ProjectId, 1 id: GatewayId }
        => gateway::create, After gateway::note_create;
    /// `None` detaches it.
    120 since 1 AttachGateway { 0 project: ProjectId, 1 id: GatewayId, 2 network: Option<NetworkId> }
        => gateway::attach, After gateway::note_attach;
    /// Refused while it is attached.
    121 since 1 DeleteGateway { 0 project: ProjectId, 1 id: GatewayId }
        => gateway::delete, Before gateway::note_delete;
    122 since 1 CreateRouteTable { 0 project: ProjectId, 1 id: RouteTableId, 2 network: NetworkId }
        => route_table::create, After route_table::note_create;
    /// `None` removes the route.
    123 since 1 SetDefaultRoute { 0 project: ProjectId, 1 id: RouteTableId, 2 gateway: Option<GatewayId> }
        => route_table::set_route, After route_table::note_route;
    /// `None` returns the subnet to the main table.
    124 since 1 SetSubnetRouteTable { 0 project: ProjectId, 1 subnet: SubnetId, 2 table: Option<RouteTableId> }
        => route_table::associate, After route_table::note_associate;
    /// Refused while subnets are associated with it.
    125 since 1 DeleteRouteTable { 0 project: ProjectId, 1 id: RouteTableId }
        => route_table::delete, Before route_table::note_delete;
    /// `None` removes the alias.
    126 since 1 SetInstanceTypeAlias { 0 alias: String, 1 name: Option<String> }
        => instance_type::set_alias, After instance_type::note_alias;
    /// Ends what a gap in cluster time holds back.
    127 since 2 ConfirmClock => clock::confirm, After clock::note_confirm;
    /// The state follows what a host has.
    128 since 2 AdoptInstance(c: Box<AdoptInstance>)
        => adoption::adopt_instance, After adoption::note_instance;
    129 since 2 AdoptVolume(c: Box<AdoptVolume>)
        => adoption::adopt_volume, After adoption::note_volume;
    /// A host deletes an instance or a volume that the state does not place on it.
    130 since 2 DiscardDisk(c: DiscardDisk) => adoption::discard, After adoption::note_discard;
    /// Replaces the bounds that are set in it.
    131 since 2 SetNodeCeiling { 0 id: NodeId, 1 ceiling: Ceiling }
        => trust::set_ceiling, After trust::note_ceiling;
    /// Like `SetBuyer`, but details that lower VAT wait for one. `None` drops those that wait.
    132 since 2 RequestBuyer { 0 project: ProjectId, 1 buyer: Option<Box<Party>> }
        => account::request_buyer, After account::note_request;
    133 since 2 SetExchangeRate { 0 month: UtcMonth, 1 rate: Nanos }
        => invoice::vat::set_exchange_rate, After invoice::vat::note_exchange_rate;
    134 since 2 SetNextInvoiceNumber { 0 number: InvoiceNumber }
        => invoice::numbering::set_next, After invoice::numbering::note_next;
    /// Audits that a caller gets the AWS secret of a key other than its own.
    135 since 2 RevealAwsSecret { 0 id: AccessKeyId }
        => access_key::reveal, After access_key::note_reveal;
    136 since 2 ChangeMedia(c: ChangeMedia) => instance::media::change, After instance::media::note;
    137 since 2 UpdateSite { 0 settings: Vec<site::Setting> }
        => site::update, After site::note_update;
    138 since 2 RecordOrder(c: RecordOrder) => site::record_order;
    139 since 2 Invite(c: Invite) => invitation::invite, After invitation::note_invite;
    140 since 2 CancelInvitation { 0 key: InvitationKey }
        => invitation::close, After invitation::note_cancel;
    141 since 2 LogIn(c: LogIn) => person::login::log_in;
    142 since 2 ChangePerson { 0 id: PrincipalId, 1 change: ChangePerson }
        => person::change::change, After person::change::note;
    143 since 2 RefuseLogin { 0 cause: String } => site::refuse_login;
    144 since 2 ChangeMail { 0 change: ChangeMail } => mail::change, After mail::note;
    145 since 2 SuspendProject { 0 project: ProjectId, 1 reason: Option<String> }
        => account::suspend, After account::note_suspend;
    146 since 2 SetCharge { 0 project: ProjectId, 1 description: String, 2 amount: Nanos }
        => account::charge::set, After account::charge::note;
    147 since 2 RotateAccessKey { 0 old: AccessKeyId, 1 new: CreateAccessKey, 2 by: Option<PrincipalId> }
        => access_key::rotate, Before access_key::note_rotate;
    148 since 2 StartTask(c: StartTask) => task::start, After task::note;
    149 since 2 ReportTask { 0 id: OperationId, 1 report: task::Report } => task::report;
    150 since 2 ChangeUplink(c: uplink::Change) => uplink::change, After uplink::note;
    151 since 2 SurveyLinks { 0 survey: uplink::Survey } => uplink::record_survey;
    152 since 2 ExposePort(c: ExposePort) => exposed_port::expose, After exposed_port::note_expose;
    153 since 2 UnexposePort { 0 project: ProjectId, 1 id: ExposedPortId }
        => exposed_port::unexpose, Before exposed_port::note_unexpose;
    154 since 2 SetSubnetPublicIpv6 { 0 project: ProjectId, 1 id: SubnetId, 2 on: bool }
        => subnet::set_public_ipv6, After subnet::note_public_ipv6;
    155 since 2 ChangeNatGateway { 0 project: ProjectId, 1 id: NatGatewayId, 2 c: nat_gateway::Change }
        => nat_gateway::change, Before nat_gateway::note;
    156 since 2 SetNatRoute { 0 project: ProjectId, 1 id: RouteTableId, 2 via: NatGatewayId }
        => route_table::set_nat, After route_table::note_nat;
    157 since 2 ChangePrefixList { 0 project: ProjectId, 1 id: PrefixListId, 2 c: prefix_list::Change }
        => prefix_list::change, Before prefix_list::note;
    158 since 2 ChangeTemplate { 0 project: ProjectId, 1 id: LaunchTemplateId, 2 c: launch_template::Change }
        => launch_template::change, Before launch_template::note;
    159 since 2 SetAclEntry(c: network::acl::SetAclEntry)
        => network::acl::set, After network::acl::note;
    160 since 2 UpdateAwsSettings(c: aws::AwsSettings) => aws::update, After aws::note;
    161 since 2 RequestSleep { 0 project: ProjectId, 1 id: InstanceId, 2 c: instance::sleep::Request }
        => lab::together::request, After instance::sleep::note;
    162 since 2 ReportSleep(c: instance::sleep::ReportSleep) => instance::sleep::report;
    163 since 3 StartRestore(c: StartRestore) => restore::start, After restore::note_start;
    164 since 3 ReportRestoreProgress { 0 id: OperationId, 1 done_bytes: u64, 2 total_bytes: u64 }
        => restore::progress;
    /// A new placement, whose disks the host fills from backups.
    165 since 3 BeginRestore(c: BeginRestore) => restore::place::begin;
    /// Also removes the node.
    166 since 3 RecoverNode(c: RecoverNode)
        => restore::recovery::recover_node, After restore::recovery::note_recover;
    167 since 3 ExpireLease(c: ExpireLease) => restore::recovery::expire_lease;
    168 since 3 InspectNode(c: InspectNode) => displaced::inspect;
    169 since 3 MarkFiles(c: MarkFiles) => damage::mark;
    170 since 3 AcknowledgeBackup { 0 project: ProjectId, 1 id: BackupId }
        => backup::acknowledge, After backup::note_acknowledge;
    171 since 3 ChangeProblems { 0 audience: problem::Audience, 1 change: problem::ChangeProblems }
        => problem::change;
    /// `None` lets the host take new work again.
    172 since 3 SetNodeImpairment { 0 id: NodeId, 1 impairment: Option<String> }
        => node::command::set_impairment;
    173 since 3 BeginMaintenance(c: EvacuateNode) => maintenance::begin, After maintenance::note_begin;
    174 since 3 EndMaintenance { 0 id: NodeId, 1 first_operation: OperationId }
        => maintenance::end, After maintenance::note_end;
    /// The turn of these held instances has come.
    175 since 3 ReleaseStarts { 0 ids: Vec<InstanceId> } => instance::start_order::release;
    176 since 3 SetMemberAddress(c: member::NewMember) => member::set_address, After member::note_address;
    /// `None` removes the schedule.
    177 since 3 SetClusterBackupSchedule { 0 plan: Option<Box<backup_schedule::Plan>> }
        => backup_schedule::set, After backup_schedule::note_set;
    178 since 3 RecordClusterBackup { 0 revision: u64, 1 attempt: backup_schedule::Attempt }
        => backup_schedule::record;
    /// Starts to delete the project with its contents.
    179 since 3 CloseProject(c: CloseProject)
        => project::closure::close, After project::closure::note;
    180 since 3 RemovePayment { 0 project: ProjectId, 1 number: u64 }
        => account::payment::remove, After account::payment::note_remove;
    181 since 3 AllowChildren { 0 project: ProjectId, 1 children_max: u32, 2 invitations_max: u32 }
        => child::parent::allow, After child::parent::note_allow;
    182 since 3 CreateChild(c: Box<child::CreateChild>) => child::create, After child::note_create;
    183 since 3 UpdateChild(c: Box<child::UpdateChild>) => child::update, After child::note_update;
    184 since 3 SetSeatPeople { 0 project: ProjectId, 1 people: Vec<child::seat::Attendee> }
        => child::seat::set_people, After child::seat::note;
    /// Warns of a child's end, stops it or deletes it, whichever is due.
    185 since 3 AdvanceChild { 0 project: ProjectId } => child::end::advance;
    186 since 3 SetSleepAtLimit { 0 project: ProjectId, 1 sleeps: bool }
        => account::set_sleep_at_limit, After account::note_sleep_at_limit;
    /// Releases or stops an instance that a hard limit holds asleep, if that is due.
    187 since 3 ReviewHold { 0 id: InstanceId } => instance::sleep::hold::review;
    /// `None` removes the domain.
    188 since 3 SetProxy { 0 settings: Option<Box<proxy::Settings>> } => proxy::set, After proxy::note_set;
    189 since 3 RecordProxyAccount { 0 directory: String, 1 result: proxy::Registration }
        => proxy::record_registration;
    190 since 3 PublishName(c: published_name::PublishName)
        => published_name::publish, After published_name::note_publish;
    191 since 3 UnpublishName { 0 project: ProjectId, 1 id: PublishedNameId }
        => published_name::unpublish, Before published_name::note_unpublish;
    192 since 3 RecordNameCheck(c: Box<published_name::check::RecordNameCheck>)
        => published_name::check::record;
    193 since 3 UpdateLoadBalancer(c: Box<UpdateLoadBalancer>)
        => load_balancer::update, After load_balancer::command::note_update;
    /// A new member's guest has answered on its group's ready port.
    194 since 3 ConfirmMember { 0 group: ScalingGroupId, 1 instance: InstanceId }
        => crate::compute::scaling_group::confirm_member;
    195 since 4 ConfirmMark { 0 id: NodeId, 1 agent_epoch: u64, 2 mark: Mark } => node::data::confirm;
    196 since 4 ReportDataFault { 0 id: NodeId, 1 fault: node::data::Fault } => node::data::report_fault;
    197 since 4 ReportDisks { 0 id: NodeId, 1 agent_epoch: u64, 2 disks: Vec<loss::Presence> }
        => loss::report;
    /// A stray copy, or an unknown instance's disk, becomes a volume.
    198 since 4 KeepCopy { 0 id: NodeId, 1 disk: Origin, 2 size: nube_types::Mib, 3 unknown: Option<stray::UnknownInstance> }
        => stray::keep, After stray::note_keep;
    199 since 4 StartVolumeRestore(c: restore::volume::StartVolumeRestore)
        => restore::volume::start, After restore::volume::note_start;
    /// `None` removes the default.
    200 since 4 SetDefaultSchedule { 0 default: Option<backup::protection::DefaultSchedule> }
        => backup::protection::set_default, After backup::protection::note_default;
    /// Takes or renews the claim of the only roll that may run.
    201 since 4 ClaimRoll { 0 roll: u64 } => roll::claim, Before roll::note_claim;
    202 since 4 ReleaseRoll { 0 roll: u64 } => roll::release;
    203 since 4 SetClassTemplate(c: child::template::SetClassTemplate)
        => child::template::set, After child::template::note;
    204 since 4 ChangeClass(c: Box<class::ChangeClass>) => class::change, Before class::note;
    /// Begins the class's collections whose deadline has come.
    205 since 4 BeginCollections { 0 parent: ProjectId, 1 class: nube_types::Name }
        => class::collection::begin;
    /// Takes the steps that are due for an exam, a collection or a replaced disk.
    206 since 4 AdvanceCoursework { 0 project: ProjectId } => class::advance;
    207 since 4 RecordHandout(c: class::handout::RecordHandout) => class::handout::record;
    208 since 4 ResetSeat { 0 project: ProjectId, 1 replacement: class::reset::Replacement, 2 server: Option<InstanceId> }
        => class::reset::start, After class::reset::note;
    /// Ends a child now, and takes its people's access away. It is deleted after its grace time.
    209 since 4 RemoveSeat { 0 project: ProjectId }
        => child::seat::remove, After child::seat::note_remove;
    /// Gives a seat another team and other people, and undoes its removal.
    210 since 4 Reseat { 0 project: ProjectId, 1 team: String, 2 people: Vec<child::seat::Attendee> }
        => child::seat::reseat, After child::seat::note_reseat;
    /// `None` removes the timetable.
    211 since 4 SetTimetable { 0 owner: timetable::Owner, 1 plan: Option<(timetable::Week, timetable::Period)> }
        => timetable::set, Before timetable::note;
    212 since 4 AdvanceTimetable { 0 owner: timetable::Owner, 1 after: nube_types::TimestampMs, 2 next: timetable::Period }
        => timetable::advance;
    213 since 4 ChangeSegment { 0 project: ProjectId, 1 id: SegmentId, 2 c: segment::Change }
        => segment::change, Before segment::note;
    214 since 4 SetCable(c: segment::wiring::SetCable) => segment::wiring::set_cable, After segment::wiring::note;
    215 since 4 ChangeLab(c: Box<lab::change::ChangeLab>) => lab::change::change, Before lab::change::note;
    216 since 4 ChangeLabSettings { 0 c: lab::settings::Change } => lab::settings::change, After lab::settings::note;
    217 since 4 ChangeRoom { 0 c: room::grant::Change } => room::grant::change;
    218 since 4 ChangeDevice { 0 id: NodeId, 1 c: node::device::Change } => node::device::change, After node::device::note;
    219 since 4 CreateLabSnapshot(c: Box<snapshot::lab::CreateLabSnapshot>) => snapshot::lab::create, After snapshot::lab::note_create;
    220 since 4 ResumeSnapshots(c: snapshot::resume::ResumeSnapshots) => snapshot::resume::resume, After snapshot::resume::note;
    221 since 4 DeleteLabSnapshot { 0 project: ProjectId, 1 id: nube_types::LabId } => snapshot::lab::delete, Before snapshot::lab::note_delete;
    222 since 4 ChangeCa { 0 c: ca::ChangeCa } => ca::change, After ca::note;
    223 since 4 ChangeSecret { 0 c: secret::ChangeSecret } => secret::change, After secret::note;
}
