//! The parameter types of commands, which are defined beside their effects.

pub use crate::billing::account::AddCredit;
pub use crate::billing::invoice::credit::CreditInvoice;
pub use crate::billing::price::ApplyPrices;
pub use crate::billing::traffic::{InstanceTraffic, ReportTraffic};
pub use crate::cluster::adoption::{AdoptInstance, AdoptVolume, DiscardDisk};
pub use crate::cluster::node::command::{SetNodeLabels, SetNodeReachable};
pub use crate::cluster::operation::moves::begin::{EvacuateNode, MoveInstance};
pub use crate::compute::instance::command::{
    ChangeInstance, LaunchInstances, LaunchOptions, NewInstance, Observed, PowerAction,
    ReportInstances,
};
pub use crate::compute::instance::keys::{KeyResult, ReportKeys, RevokeSshKey};
pub use crate::compute::instance::media::ChangeMedia;
pub use crate::compute::instance::rebuild::RebuildInstance;
pub use crate::compute::instance::update::UpdateInstance;
pub use crate::compute::scaling_group::autoscale::AutoscaleGroup;
pub use crate::compute::scaling_group::change::{
    CreateScalingGroup, PolicyChange, UpdateScalingGroup,
};
pub use crate::compute::scaling_group::step::StepScalingGroup;
pub use crate::identity::access_key::CreateAccessKey;
pub use crate::identity::onboarding::OnboardProject;
pub use crate::identity::principal::{CreatePrincipal, SetRole};
pub use crate::identity::project::closure::CloseProject;
pub use crate::identity::project::command::{CreateProject, SetProjectIsolation};
pub use crate::identity::ssh_key::ImportSshKey;
pub use crate::label::SetLabels;
pub use crate::label::along::Labeled;
pub use crate::network::address::command::{AllocateAddress, AssociateAddress};
pub use crate::network::load_balancer::command::{
    CreateLoadBalancer, ReportTargetHealth, SetTargetDraining, TargetVerdict, UpdateLoadBalancer,
};
pub use crate::network::network::command::CreateNetwork;
pub use crate::network::security_group::command::{
    AddSecurityRule, ChangeSecurityRules, CreateSecurityGroup,
};
pub use crate::network::subnet::CreateSubnet;
pub use crate::state::InitCluster;
pub use crate::storage::backup::job::StartBackup;
pub use crate::storage::backup::schedule::SetBackupSchedule;
pub use crate::storage::damage::MarkFiles;
pub use crate::storage::displaced::InspectNode;
pub use crate::storage::image::command::RegisterImage;
pub use crate::storage::restore::StartRestore;
pub use crate::storage::restore::place::BeginRestore;
pub use crate::storage::restore::recovery::{ExpireLease, RecoverNode};
pub use crate::storage::volume::attach::{AttachVolume, LaunchWithVolumes};
pub use crate::storage::volume::change::{CreateVolume, UpdateVolume};
pub use crate::storage::volume::host::ReportStorage;
pub use crate::tick::{NodeSeen, Tick};
