//! Makes each API mutation with an admin key, then repeats it with the same request id and each
//! weaker key of the same principal. Request ids are visible in the audit log, so a repeated
//! request must be authorized like a new one. A dry run precedes each mutation, and each asks for
//! labels wherever it can.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::Context;
use nube_cluster_tests::api::Api;
use nube_cluster_tests::raw;
use nube_harness::Cloud;
use nube_proto::rpc::{DRY_RUN_ID, DRY_RUN_REASON};
use nube_proto::v1;
use nube_proto::v1::site_service_client::SiteServiceClient;
use prost_reflect::prost::Message;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MapKey, MethodDescriptor, ReflectMessage, Value,
};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{send, short};
use crate::identity::people::Site;

/// A valid request for each mutation, in dependency order. `$x-` is the last id with that prefix in
/// a response, and [`placeholders`] and [`follow_up`] have the other `$` words. A mutation without
/// a row gets 1 for each number and `something` for each string, enough for a simple resource.
const CALLS: &[(&str, &str)] = &[
    ("ProjectService/CreateProject", r#"{"name": "again"}"#),
    (
        "ProjectService/SetProjectQuota",
        r#"{"project": "again", "quota": {"instances": 1}}"#,
    ),
    (
        "ProjectService/SetProjectIsolation",
        r#"{"project": "again", "isolation_min": "ISOLATION_CLASS_HARDWARE"}"#,
    ),
    ("ProjectService/DeleteProject", r#"{"project": "again"}"#),
    ("ChildService/AllowChildren", r#"{"children_max": 1}"#),
    ("ChildService/CreateChild", r#"{"name": "job"}"#),
    ("ChildService/UpdateChild", r#"{"child": "job"}"#),
    (
        "ProjectService/OnboardProject",
        r#"{"name": "shop", "user": "carol"}"#,
    ),
    ("PrincipalService/CreatePrincipal", r#"{"name": "bob"}"#),
    (
        "PrincipalService/SetRole",
        r#"{"principal": "bob", "project": "default", "role": "ACCESS_ROLE_VIEWER"}"#,
    ),
    (
        "PrincipalService/DeletePrincipal",
        r#"{"principal": "bob"}"#,
    ),
    (
        "AccessKeyService/CreateAccessKey",
        r#"{"principal": "ann", "project": "default", "role": "ACCESS_ROLE_ADMIN"}"#,
    ),
    (
        "AccessKeyService/ConfirmAccessKey",
        r#"{"access_key": "$ak-"}"#,
    ),
    (
        "AccessKeyService/RotateAccessKey",
        r#"{"access_key": "$ak-"}"#,
    ),
    (
        "AccessKeyService/DeleteAccessKey",
        r#"{"access_key": "$ak-"}"#,
    ),
    // Before there is a mail server, so that the response has the secret link.
    (
        "PersonService/Invite",
        r#"{"email": "dora@example.com", "role": "ACCESS_ROLE_ADMIN"}"#,
    ),
    (
        "PersonService/CancelInvitation",
        r#"{"invitation": "$inv-"}"#,
    ),
    (
        "PersonService/CreateResetLink",
        r#"{"principal": "$person"}"#,
    ),
    ("PersonService/ConfirmPerson", r#"{"principal": "$person"}"#),
    ("PersonService/ResetCodes", r#"{"principal": "$person"}"#),
    ("PersonService/RemoveUser", r#"{"user": "$person"}"#),
    (
        "ClusterService/CreateJoinToken",
        r#"{"role": "JOIN_ROLE_CONTROLLER", "name": "newcomer"}"#,
    ),
    ("ClusterService/PromoteMember", r#"{"member_id": 1}"#),
    ("ClusterService/RemoveMember", r#"{"member_id": 1}"#),
    (
        "SshKeyService/ImportSshKey",
        r#"{"name": "laptop", "public_key": "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJdD7y3aLq454yWBdwLWbieU1ebz9/cu7/QEXn9OIeZJ"}"#,
    ),
    ("SshKeyService/GenerateSshKey", r#"{"name": "made"}"#),
    ("SshKeyService/DeleteSshKey", r#"{"ssh_key": "made"}"#),
    ("ImageService/RegisterImage", r#"{"image": $image}"#),
    ("ImageService/DeleteImage", r#"{"image": "copy"}"#),
    (
        "ImageService/SetImagePublic",
        r#"{"image": "micro", "public": true}"#,
    ),
    (
        "ImageService/SetImageShare",
        r#"{"image": "micro", "project": "other", "shared": true}"#,
    ),
    ("NetworkService/CreateNetwork", r#"{"name": "lan"}"#),
    (
        "NetworkService/SetInternetGateway",
        r#"{"network": "lan", "attached": false}"#,
    ),
    (
        "SubnetService/CreateSubnet",
        r#"{"network": "lan", "name": "second", "cidr": "10.1.0.0/24"}"#,
    ),
    (
        "SubnetService/SetSubnetPublicAddresses",
        r#"{"network": "lan", "subnet": "second", "public_addresses": true}"#,
    ),
    (
        "SubnetService/SetSubnetPublicIpv6",
        r#"{"network": "lan", "subnet": "second"}"#,
    ),
    // First, because its response has the id of the main table.
    (
        "RouteService/SetSubnetRouteTable",
        r#"{"network": "lan", "subnet": "second"}"#,
    ),
    ("RouteService/CreateGateway", "{}"),
    (
        "RouteService/AttachGateway",
        r#"{"gateway": "$igw-", "network": "lan"}"#,
    ),
    ("RouteService/CreateRouteTable", r#"{"network": "lan"}"#),
    (
        "RouteService/SetDefaultRoute",
        r#"{"route_table": "$rtb-", "gateway": "$igw-"}"#,
    ),
    (
        "RouteService/DeleteRouteTable",
        r#"{"route_table": "$rtb-"}"#,
    ),
    (
        "SubnetService/DeleteSubnet",
        r#"{"network": "lan", "subnet": "second"}"#,
    ),
    ("NetworkService/DeleteNetwork", r#"{"network": "lan"}"#),
    ("RouteService/DeleteGateway", r#"{"gateway": "$igw-"}"#),
    (
        "InstanceService/LaunchInstances",
        r#"{"name": "once", "image": "micro", "node": "node-1", "labels": {"app": "web"}}"#,
    ),
    (
        "SecurityGroupService/CreateSecurityGroup",
        r#"{"name": "web"}"#,
    ),
    (
        "SecurityGroupService/AddSecurityRule",
        r#"{"security_group": "web", "rule": {"direction": "TRAFFIC_DIRECTION_INGRESS", "protocol": "tcp", "port_min": 80, "port_max": 80, "cidr": "0.0.0.0/0", "labels": {"made": "with-its-labels"}}}"#,
    ),
    (
        "SecurityGroupService/RemoveSecurityRule",
        r#"{"security_group": "web", "rule_id": "$sgr-"}"#,
    ),
    (
        "SecurityGroupService/ChangeSecurityRules",
        r#"{"security_group": "web", "add": [{"direction": "TRAFFIC_DIRECTION_INGRESS", "protocol": "icmp", "icmp_type": 8, "cidr": "0.0.0.0/0"}]}"#,
    ),
    (
        "SecurityGroupService/DeleteSecurityGroup",
        r#"{"security_group": "web"}"#,
    ),
    (
        "SecurityGroupService/SetInstanceSecurityGroups",
        r#"{"instance": "once", "security_groups": ["default"]}"#,
    ),
    (
        "AddressService/AddAddressPool",
        r#"{"cidr": "198.51.100.0/28"}"#,
    ),
    ("UplinkService/ChangeUplink", r#"{"export_table": 100}"#),
    (
        "ExposedPortService/ExposePort",
        r#"{"target": "once", "port": "80"}"#,
    ),
    (
        "ExposedPortService/UnexposePort",
        r#"{"target": "once", "port": "80"}"#,
    ),
    ("AddressService/AllocateAddress", r#"{"name": "front"}"#),
    (
        "AddressService/AssociateAddress",
        r#"{"address": "front", "instance": "once"}"#,
    ),
    (
        "AddressService/DisassociateAddress",
        r#"{"address": "front"}"#,
    ),
    (
        "NatGatewayService/CreateNatGateway",
        r#"{"name": "out", "subnet": "default", "address": "front"}"#,
    ),
    (
        "NatGatewayService/DeleteNatGateway",
        r#"{"nat_gateway": "out"}"#,
    ),
    ("AddressService/ReleaseAddress", r#"{"address": "front"}"#),
    (
        "AddressService/RemoveAddressPool",
        r#"{"cidr": "198.51.100.0/28"}"#,
    ),
    (
        "LoadBalancerService/CreateLoadBalancer",
        r#"{"name": "frontend", "listeners": [{"protocol": "tcp", "port": 80}], "target_labels": {"app": "web"}}"#,
    ),
    (
        "LoadBalancerService/SetTargetDraining",
        r#"{"load_balancer": "frontend", "instance": "once", "draining": true}"#,
    ),
    (
        "LoadBalancerService/UpdateLoadBalancer",
        r#"{"load_balancer": "frontend", "health_path": "/"}"#,
    ),
    (
        "PublishedNameService/PublishName",
        r#"{"target": "frontend"}"#,
    ),
    (
        "PublishedNameService/UnpublishName",
        r#"{"published_name": "frontend-default.localhost"}"#,
    ),
    (
        "LoadBalancerService/DeleteLoadBalancer",
        r#"{"load_balancer": "frontend"}"#,
    ),
    (
        "ScalingGroupService/CreateScalingGroup",
        r#"{"name": "pool", "template": {"image": "micro"}, "desired": 0}"#,
    ),
    (
        "ScalingGroupService/UpdateScalingGroup",
        r#"{"scaling_group": "pool", "policy": {"max": 5}}"#,
    ),
    (
        "ScalingGroupService/DeleteScalingGroup",
        r#"{"scaling_group": "pool"}"#,
    ),
    ("RouteService/SetAclEntry", r#"{"entry": {"number": 200}}"#),
    (
        "PrefixListService/CreatePrefixList",
        r#"{"name": "offices"}"#,
    ),
    (
        "PrefixListService/UpdatePrefixList",
        r#"{"prefix_list": "offices", "add": {"192.0.2.0/24": "main"}, "if_version": 1}"#,
    ),
    (
        "PrefixListService/DeletePrefixList",
        r#"{"prefix_list": "offices"}"#,
    ),
    (
        "LaunchTemplateService/CreateLaunchTemplate",
        r#"{"name": "web", "version": {"parameters": {"InstanceType": "n1.micro"}}}"#,
    ),
    (
        "LaunchTemplateService/UpdateLaunchTemplate",
        r#"{"launch_template": "web", "add": {}, "remove": [1], "default_version": 2}"#,
    ),
    (
        "LaunchTemplateService/DeleteLaunchTemplate",
        r#"{"launch_template": "web"}"#,
    ),
    (
        "AwsService/UpdateAwsSettings",
        r#"{"settings": {"owners": {"amazon": "default"}}}"#,
    ),
    ("SegmentService/CreateSegment", r#"{"name": "wire"}"#),
    ("SegmentService/DeleteSegment", r#"{"segment": "wire"}"#),
    ("LabService/AllowNetworkAdmin", r#"{"allowed": true}"#),
    (
        "LabService/MapLabImage",
        r#"{"name": "kathara/base", "image": "micro-container"}"#,
    ),
    // The file's content is `pc[0]=lan`.
    (
        "LabService/ApplyLab",
        r#"{"spec": {"name": "rip", "files": [{"path": "lab.conf", "content": "cGNbMF09bGFu"}]}}"#,
    ),
    (
        "SegmentService/SetCable",
        r#"{"instance": "rip-pc", "interface": "eth0", "unplugged": true}"#,
    ),
    (
        "LabService/ControlLab",
        r#"{"lab": "rip", "action": "LAB_ACTION_STOP"}"#,
    ),
    ("LabService/DeleteLab", r#"{"lab": "rip"}"#),
    ("NodeService/DrainNode", r#"{"node": "node-1"}"#),
    ("NodeService/UncordonNode", r#"{"node": "node-1"}"#),
    (
        "NodeService/SetNodeLabels",
        r#"{"node": "node-1", "labels": {"rack": "r1"}}"#,
    ),
    ("InstanceService/SleepInstance", r#"{"instance": "once"}"#),
    ("InstanceService/WakeInstance", r#"{"instance": "once"}"#),
    (
        "InstanceService/SetTimetable",
        r#"{"instance": "once", "timetable": {"lessons": "Mon-Sun 0-24", "time_zone": "UTC"}}"#,
    ),
    ("InstanceService/RebootInstance", r#"{"instance": "once"}"#),
    (
        "ImageService/CreateImage",
        r#"{"instance": "once", "name": "golden"}"#,
    ),
    (
        "SnapshotService/CreateSnapshot",
        r#"{"instance": "once", "name": "before"}"#,
    ),
    (
        "SnapshotService/RestoreSnapshot",
        r#"{"snapshot": "before"}"#,
    ),
    (
        "TaskService/StartCopy",
        r#"{"restore": {"snapshot": "before"}}"#,
    ),
    (
        "SnapshotService/DeleteSnapshot",
        r#"{"snapshot": "before"}"#,
    ),
    (
        "InstanceService/CloneInstance",
        r#"{"instance": "once", "name": "twin"}"#,
    ),
    (
        "BackupService/CreateBackup",
        r#"{"source": {"instance": "once"}, "name": "nightly", "full": true}"#,
    ),
    (
        "BackupService/AcknowledgeBackup",
        r#"{"backup": "nightly"}"#,
    ),
    (
        "RestoreService/RestoreInstance",
        r#"{"instance": "once", "backup": "nightly"}"#,
    ),
    (
        "BackupService/SetDefaultBackupSchedule",
        r#"{"every_seconds": 86400, "keep": 7}"#,
    ),
    ("BackupService/DeleteBackup", r#"{"backup": "nightly"}"#),
    (
        "OperationService/CancelOperation",
        r#"{"operation": "$op-"}"#,
    ),
    (
        "OperationService/MoveInstance",
        r#"{"instance": "once", "node": "node-1"}"#,
    ),
    (
        "InstanceService/ResizeInstance",
        r#"{"instance": "once", "disk_mib": 1025}"#,
    ),
    (
        "VmService/InsertCd",
        r#"{"instance": "once", "image": "disc"}"#,
    ),
    (
        "VmService/BootFromCd",
        r#"{"instance": "once", "force": true}"#,
    ),
    ("VmService/EjectCd", r#"{"instance": "once"}"#),
    (
        "VmService/RescueInstance",
        r#"{"instance": "once", "force": true}"#,
    ),
    (
        "VmService/UnrescueInstance",
        r#"{"instance": "once", "force": true}"#,
    ),
    ("InstanceService/StopInstance", r#"{"instance": "once"}"#),
    ("InstanceService/StartInstance", r#"{"instance": "once"}"#),
    (
        "LabelService/SetLabels",
        r#"{"kind": "instance", "resource": "once", "labels": {"team": "shop"}}"#,
    ),
    (
        "InstanceService/UpdateInstance",
        r#"{"instance": "once", "add_ssh_keys": ["laptop"]}"#,
    ),
    ("SshKeyService/RevokeSshKey", r#"{"ssh_key": "laptop"}"#),
    (
        "InstanceService/RebuildInstance",
        r#"{"instance": "once", "image": "micro"}"#,
    ),
    (
        "VolumeService/CreateVolume",
        r#"{"name": "data", "size_mib": 16}"#,
    ),
    (
        "VolumeService/UpdateVolume",
        r#"{"volume": "data", "size_mib": 32}"#,
    ),
    (
        "BackupService/SetBackupSchedule",
        r#"{"source": {"volume": "data"}, "every_seconds": 300, "keep": 1, "keep_daily": 7}"#,
    ),
    (
        "BackupService/DeleteBackupSchedule",
        r#"{"source": {"volume": "data"}}"#,
    ),
    // Before the attach, because a retry after a real detach no longer shows the device's path.
    ("VolumeService/DetachVolume", r#"{"volume": "data"}"#),
    (
        "VolumeService/AttachVolume",
        r#"{"volume": "data", "instance": "once"}"#,
    ),
    ("InstanceService/DeleteInstance", r#"{"instance": "once"}"#),
    ("RestoreService/RestoreVolume", r#"{"volume": "data"}"#),
    ("VolumeService/DeleteVolume", r#"{"volume": "data"}"#),
    (
        "NodeService/SetNodeOvercommit",
        r#"{"node": "node-1", "vcpu_percent": 500, "disk_percent": 150}"#,
    ),
    // This call withdraws an offer, because the host may have no device to offer.
    (
        "NodeService/OfferDevice",
        r#"{"node": "node-1", "address": "ff:1f.7"}"#,
    ),
    ("PriceService/ApplyPrices", r#"{"version": $prices}"#),
    ("PriceService/CancelPrices", "{}"),
    (
        "InstanceTypeService/CreateInstanceType",
        r#"{"name": "m1.wide", "vcpus": 8, "memory_mib": 1024, "disk_mib": 1024}"#,
    ),
    (
        "InstanceTypeService/SetInstanceTypeAlias",
        r#"{"alias": "m5.wide", "name": "m1.wide"}"#,
    ),
    (
        "InstanceTypeService/SetInstanceTypeRetired",
        r#"{"name": "m1.wide", "retired": true}"#,
    ),
    (
        "BudgetService/SetBudget",
        r#"{"monthly_nanos": "50000000000"}"#,
    ),
    (
        "BudgetService/AddCredit",
        r#"{"amount_nanos": "100000000000"}"#,
    ),
    (
        "BudgetService/SetCharge",
        r#"{"description": "Setup", "amount_nanos": "5000000000"}"#,
    ),
    ("BudgetService/SetPrepaid", r#"{"prepaid": true}"#),
    (
        "InvoiceService/SetSeller",
        r#"{"seller": {"party": {"name": "Example Hosting", "country": "PL", "vat_id": "PL8567346215"}}}"#,
    ),
    (
        "InvoiceService/SetBuyer",
        r#"{"buyer": {"name": "Example Shop", "country": "PL"}}"#,
    ),
    ("InvoiceService/SetVatRate", r#"{"basis_points": 1900}"#),
    (
        "InvoiceService/SetExchangeRate",
        r#"{"month": "$month", "rate_nanos": "4250000000"}"#,
    ),
    (
        "InvoiceService/SetNextInvoiceNumber",
        r#"{"number": "INV-000007"}"#,
    ),
    ("InvoiceService/CloseMonth", r#"{"month": "2020-01"}"#),
    (
        "InvoiceService/CreditInvoice",
        r#"{"number": "INV-000001", "reason": "outage"}"#,
    ),
    (
        "InvoiceService/SetInvoicePaid",
        r#"{"number": "INV-000001", "paid": true}"#,
    ),
    (
        "WebhookService/AllowWebhookNetworks",
        r#"{"networks": ["127.0.0.1/32"]}"#,
    ),
    (
        "WebhookService/CreateWebhook",
        r#"{"name": "alerts", "url": "http://$receiver/"}"#,
    ),
    ("WebhookService/TestWebhook", r#"{"webhook": "alerts"}"#),
    ("WebhookService/DeleteWebhook", r#"{"webhook": "alerts"}"#),
    // The receiver never answers, so the import keeps running and the mail stays queued.
    (
        "TaskService/ImportImage",
        r#"{"name": "fetched", "source": "http://$receiver/disk.qcow2"}"#,
    ),
    (
        "SiteService/UpdateSite",
        r#"{"mail": {"url": "smtp+plain://$receiver", "from": "cloud@example.com"}}"#,
    ),
    ("SiteService/TestMail", r#"{"email": "ann@example.com"}"#),
    ("SiteService/RetryMail", r#"{"mail": "$mail"}"#),
    ("SiteService/DiscardMail", r#"{"mail": "$mail"}"#),
    (
        "ClusterService/SetNodeCeiling",
        r#"{"node": "node-1", "ceiling": {"vcpus": 64}}"#,
    ),
    ("ClusterService/ConfirmClock", "{}"),
    (
        "ClusterService/AdoptDisk",
        r#"{"node": "node-1", "disk": "i-0000000000000001"}"#,
    ),
    (
        "ClusterService/DiscardDisk",
        r#"{"node": "node-1", "disk": "i-0000000000000001"}"#,
    ),
    (
        "ClusterService/SetMemberAddress",
        r#"{"member_id": 1, "address": "$member"}"#,
    ),
    (
        "ClusterBackupService/SetClusterBackupSchedule",
        r#"{"target": "/dev/null/backups"}"#,
    ),
    ("ClusterBackupService/DeleteClusterBackupSchedule", "{}"),
    ("MaintenanceService/ClaimRoll", r#"{"roll": "7"}"#),
    ("MaintenanceService/EndMaintenance", r#"{"node": "node-1"}"#),
    (
        "MaintenanceService/BeginMaintenance",
        r#"{"node": "node-1", "stay": true}"#,
    ),
    ("OperationService/EvacuateNode", r#"{"node": "node-1"}"#),
    // Late, because the project can create nothing afterwards.
    (
        "BudgetService/SetSuspended",
        r#"{"suspended": true, "reason": "unpaid"}"#,
    ),
    // Locks `cloudctl` out, so the caller has to issue a new certificate afterwards.
    ("ClusterService/RevokeOperatorCertificates", "{}"),
    // These come last, because no other call finds a host afterwards.
    (
        "NodeService/RemoveNode",
        r#"{"node": "node-1", "force": true}"#,
    ),
    (
        "RestoreService/RecoverNode",
        r#"{"node": "node-1", "from_image": true}"#,
    ),
];

/// These have a `request_id` field, but this test gets no outcome stored under it.
const NOT_STORED: [&str; 19] = [
    // These refuse every access key.
    "RotationService/FinishCaRotation",
    "RotationService/RotateCa",
    "RotationService/RotateSecret",
    "AccessKeyService/EndSession",
    "ChildService/ApplyClass",
    // It stores one only for a child with instances.
    "ChildService/ControlChild",
    // These need a class, so the suite `identity` repeats them.
    "ChildService/SetClassTemplate",
    "ClassService/AddAssistant",
    "ClassService/Collect",
    "ClassService/DeleteCollection",
    "ClassService/HandOut",
    "ClassService/OpenClass",
    "ClassService/RemoveAssistant",
    "ClassService/SetClassHours",
    "ClassService/SetExam",
    "ClassService/WithdrawHandout",
    "InstanceService/PreviewLaunch",
    "InstanceService/PreviewResize",
    "LoginService/ChangeLoginSettings",
];
/// No access key can call it, so `people` repeats it instead.
const NEEDS_LOGIN: &str = "LoginService/ApproveTerminal";
/// This cluster cannot remove its only member or close its default project, and has no invoice, no
/// unknown disk and no second host. These calls fail for the admin too, so they show only that
/// weaker keys are refused before any lookup.
const IMPOSSIBLE: [&str; 7] = [
    "ProjectService/CloseProject",
    "ClusterService/AdoptDisk",
    "ClusterService/DiscardDisk",
    "ClusterService/RemoveMember",
    "InvoiceService/CreditInvoice",
    "InvoiceService/SetInvoicePaid",
    "OperationService/MoveInstance",
];

/// Roles from strongest to weakest, and whether each is cluster-wide.
const KEYS: [(&str, bool); 5] = [
    ("admin", true),
    ("operator", true),
    ("admin", false),
    ("member", false),
    ("viewer", false),
];

/// Allows time for hosts to become ready and instances to start.
const ATTEMPTS: usize = 300;
const PAUSE: Duration = Duration::from_millis(200);
/// `CreateImage` copies the disk before it responds.
const PATIENCE: Duration = Duration::from_secs(60);
/// Shorter strings in responses are ids and names.
const SECRET_CHARS_MIN: usize = 24;

const LABEL: &str = "with-its-labels";

struct Key {
    what: String,
    api: Api,
    channel: Channel,
}

async fn keys(cloud: &Cloud) -> anyhow::Result<Vec<Key>> {
    cloud.ctl(&["principal", "create", "ann"])?;
    cloud.ctl(&["principal", "role", "ann", "admin", "--cell"])?;
    cloud.ctl(&["principal", "role", "ann", "admin", "--project", "default"])?;
    let mut keys = Vec::new();
    for (role, in_cluster) in KEYS {
        let mut make = vec!["access-key", "create", "--principal", "ann", "--role", role];
        match in_cluster {
            true => make.push("--cell"),
            false => make.extend(["--project", "default"]),
        }
        let made = cloud.json(&make)?;
        let token = made["token"].as_str().context("a token")?;
        let api = Api::outsider(cloud)?.with_token(token);
        keys.push(Key {
            what: format!(
                "{role} of the {}",
                if in_cluster { "cluster" } else { "project" }
            ),
            channel: api.connect(0).await?,
            api,
        });
    }
    Ok(keys)
}

/// Collects all strings in a message, at any depth.
fn texts(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::String(text) => found.push(text.clone()),
        Value::Bytes(bytes) => found.push(String::from_utf8_lossy(bytes).into_owned()),
        Value::Message(message) => message.fields().for_each(|(_, value)| texts(value, found)),
        Value::List(values) => values.iter().for_each(|value| texts(value, found)),
        Value::Map(map) => map.values().for_each(|value| texts(value, found)),
        _ => {}
    }
}

/// Retries a call up to `attempts` times. The request id makes this safe.
async fn insist(
    key: &Key,
    method: &MethodDescriptor,
    message: &DynamicMessage,
    attempts: usize,
) -> Result<Vec<String>, Status> {
    let mut last = Status::unknown("not asked");
    for _ in 0..attempts {
        let path = raw::path(method);
        let bytes = message.encode_to_vec().into();
        match raw::call_within(PATIENCE, &key.channel, &key.api, &path, bytes).await {
            Ok(Some(bytes)) => {
                let answer = DynamicMessage::decode(method.output(), bytes);
                let answer = answer.map_err(|error| Status::data_loss(error.to_string()))?;
                let mut found = Vec::new();
                texts(&Value::Message(answer), &mut found);
                return Ok(found);
            }
            Ok(None) => {}
            Err(status) if is_dry_run(&status) => return Err(status),
            Err(status) => last = status,
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(last)
}

fn is_dry_run(status: &Status) -> bool {
    String::from_utf8_lossy(status.details()).contains(DRY_RUN_REASON)
}

/// The audit log, which has every committed request, and the image files.
fn traces(cloud: &Cloud) -> anyhow::Result<(serde_json::Value, Vec<String>)> {
    let mut events = cloud.json(&[
        "events",
        "--all-projects",
        "--actor",
        "user/ann",
        "--last",
        "1",
    ])?;
    let files = nube_harness::shell(&format!(
        "find {}/images -type f | sort",
        cloud.dir().display()
    ))?;
    let files: Vec<String> = files.lines().map(str::to_owned).collect();
    anyhow::ensure!(!files.is_empty(), "no image file was found");
    Ok((events["events"].take(), files))
}

/// A dry run must pass where the call will, and leave no trace.
async fn rehearse(
    cloud: &Cloud,
    admin: &Key,
    (method, message): (&MethodDescriptor, &DynamicMessage),
    attempts: usize,
) -> anyhow::Result<()> {
    let mut message = message.clone();
    let before = traces(cloud)?;
    message.set_field_by_name("request_id", Value::String(DRY_RUN_ID.to_owned()));
    match insist(admin, method, &message, attempts).await {
        Err(status) if is_dry_run(&status) || attempts == 1 => {}
        other => anyhow::bail!("{other:?}"),
    }
    let after = traces(cloud)?;
    anyhow::ensure!(after.0 == before.0, "it was committed: {}", after.0);
    let is_clean = after.1 == before.1 || backup_ran_since(cloud, &before.0)?;
    anyhow::ensure!(is_clean, "it has stored files");
    Ok(())
}

/// An earlier call's backup stores its files in the background.
fn backup_ran_since(cloud: &Cloud, events: &serde_json::Value) -> anyhow::Result<bool> {
    let ms = |time: &serde_json::Value| time.as_str().and_then(|digits| digits.parse::<u64>().ok());
    let since = ms(&events[0]["time_ms"]).context("an event")?;
    let all = cloud.json(&["operation", "list"])?;
    let mut all = all["operations"].as_array().context("operations")?.iter();
    Ok(all.any(|interval| ms(&interval["ended_at_ms"]).is_some_and(|ms| ms == 0 || ms >= since)))
}

/// Adds [`LABEL`] to the fields that take labels for the result. Returns whether there is one.
fn label(message: &mut DynamicMessage) -> bool {
    let input = message.descriptor();
    let option = input
        .parent_pool()
        .get_extension_by_name("nube.v1.labels_of");
    let is_marked =
        |field: &FieldDescriptor| option.iter().any(|of| field.options().has_extension(of));
    let fields: Vec<_> = input.fields().filter(is_marked).collect();
    for field in &fields {
        let entry = (
            MapKey::String("made".to_owned()),
            Value::String(LABEL.to_owned()),
        );
        message.set_field(field, Value::Map([entry].into()));
    }
    !fields.is_empty()
}

/// The request for a mutation that has no row in [`CALLS`].
fn simplest(method: &MethodDescriptor) -> String {
    let input = method.input();
    let values = input.fields().filter_map(|field| {
        let value: serde_json::Value = match field.kind() {
            Kind::String => "something".into(),
            Kind::Uint32 | Kind::Uint64 => 1.into(),
            _ => return None,
        };
        (!field.is_list()).then(|| (field.name().to_owned(), value))
    });
    serde_json::Value::Object(values.collect()).to_string()
}

/// An image record, a changed price version, a person, and the address of a receiver.
async fn placeholders(
    cloud: &Cloud,
    receiver: &TcpListener,
) -> anyhow::Result<Vec<(&'static str, String)>> {
    let site = Site::of(cloud).await?;
    let person = site
        .join("erin@example.com", "default", v1::AccessRole::Viewer)
        .await?;
    let disc = format!("{}/disc.iso", cloud.dir().display());
    nube_harness::shell(&format!("xorriso -outdev {disc} -mkdir /empty --"))?;
    cloud.ctl(&["image", "import", &disc, "--name", "disc"])?;
    let mut image = cloud.json(&["image", "show", "micro"])?;
    image["name"] = "copy".into();
    let book = cloud.json(&["price", "show"])?;
    let prices =
        serde_json::json!({"minimum_seconds": 30, "prices": book["versions"][0]["prices"]});
    Ok(vec![
        ("$person", site.id_of(&person).await?),
        ("$image", image.to_string()),
        (
            "$member",
            nube_harness::storage::text(
                &cloud.json(&["cluster", "members"])?["members"][0],
                "address",
            )?,
        ),
        (
            "$month",
            nube_harness::shell("date -u +%Y-%m")?.trim().to_owned(),
        ),
        ("$prices", prices.to_string()),
        ("$receiver", receiver.local_addr()?.to_string()),
    ])
}

/// Prepares for the rows after this one, and returns a placeholder that they need.
async fn follow_up(
    cloud: &Cloud,
    admin: &Key,
    name: &str,
    seen: &[String],
) -> anyhow::Result<Option<(&'static str, String)>> {
    if name == "SiteService/TestMail" {
        let mut site = SiteServiceClient::new(admin.channel.clone());
        let request = admin.api.request(v1::ListMailRequest::default())?;
        let queued = site.list_mail(request).await?.into_inner().mail;
        return Ok(Some((
            "$mail",
            queued.first().context("a mail")?.id.clone(),
        )));
    }
    // The clone of the next row needs the disk that the restores have ordered.
    if name == "SnapshotService/DeleteSnapshot" {
        cloud.wait_state("once", "INSTANCE_STATE_RUNNING")?;
    }
    if name == "VolumeService/AttachVolume" {
        nube_harness::eventually("the volume has a backup", PATIENCE, || {
            cloud.ctl(&["backup", "create", "--volume", "data"])
        })?;
    }
    if name == "InstanceService/DeleteInstance" {
        nube_harness::eventually("the volume is detached", PATIENCE, || {
            let volume = cloud.json(&["volume", "show", "data"])?;
            anyhow::ensure!(volume["instance_id"] == "", "{volume}");
            Ok(())
        })?;
    }
    // A later row deletes the backup or the volume, which would end a restore that has not begun.
    if name.starts_with("RestoreService/Restore") {
        let id = seen.iter().rfind(|text| text.starts_with("op-"));
        cloud.ctl(&["operation", "wait", id.context("an operation")?])?;
    }
    // A task commits as its caller, which would look like the trace of a later dry run.
    if name.starts_with("TaskService/") {
        let id = seen.iter().rfind(|text| text.starts_with("op-"));
        let id = id.context("an operation")?.as_str();
        if name == "TaskService/ImportImage" {
            cloud.ctl(&["operation", "cancel", id])?;
        }
        nube_harness::eventually("the task has ended", PATIENCE, || {
            let all = cloud.json(&["operation", "list"])?;
            let mut all = all["operations"].as_array().context("operations")?.iter();
            let task = all.find(|task| task["id"] == id).context("the task")?;
            anyhow::ensure!(task["ended_at_ms"] != "0", "{task}");
            Ok(())
        })?;
    }
    Ok(None)
}

/// The message of a row, with its placeholders filled in.
fn message(
    method: &MethodDescriptor,
    json: &str,
    seen: &[String],
    placeholders: &[(&str, String)],
) -> anyhow::Result<DynamicMessage> {
    let mut json = json.to_owned();
    for (word, value) in placeholders {
        json = json.replace(word, value);
    }
    while let Some((before, after)) = json.split_once('$') {
        let (prefix, rest) = after.split_once('-').context("a prefix")?;
        let prefix = format!("{prefix}-");
        let id = seen.iter().rev().find(|text| text.starts_with(&prefix));
        json = format!("{before}{}{rest}", id.context("an id in an answer")?);
    }
    let mut value: serde_json::Value = serde_json::from_str(&json)?;
    value["request_id"] = uuid::Uuid::new_v4().to_string().into();
    let message = DynamicMessage::deserialize(method.input(), value);
    message.with_context(|| format!("{}: {json}", short(method)))
}

/// Describes what is wrong with the response to a weaker key, if anything.
fn checker(answer: &Result<Option<bytes::Bytes>, Status>, secrets: &[String]) -> Option<String> {
    let status = match answer {
        Ok(_) => return Some("accepted".to_owned()),
        Err(status) => status,
    };
    let reused = status.code() == Code::AlreadyExists && status.message().contains("request id");
    let told = format!("{status:?}{}", String::from_utf8_lossy(status.details()));
    if secrets.iter().any(|secret| told.contains(secret)) {
        return Some(format!("the refusal holds a secret: {told}"));
    }
    (!reused && status.code() != Code::PermissionDenied).then_some(told)
}

/// Makes every change as an admin and repeats it with each weaker key.
pub async fn repeat_table(cloud: &Cloud, methods: &[MethodDescriptor]) -> anyhow::Result<usize> {
    let keys = keys(cloud).await?;
    let (admin, weaker) = keys.split_first().context("keys")?;
    let receiver = TcpListener::bind("127.0.0.1:0")?;
    let mut placeholders = placeholders(cloud, &receiver).await?;
    let changes = methods.iter().filter(|method| {
        let asks = method.input().get_field_by_name("request_id").is_some();
        asks && short(method) != NEEDS_LOGIN && !NOT_STORED.contains(&short(method).as_str())
    });
    let place = |method: &&MethodDescriptor| {
        let name = short(method);
        let row = CALLS.iter().position(|(known, _)| *known == name);
        row.unwrap_or(usize::MAX)
    };
    let mut changes: Vec<_> = changes.collect();
    changes.sort_by_key(place);
    let mut rows = 0;
    let mut wrong = Vec::new();
    let mut seen = Vec::new();
    for method in changes {
        let name = short(method);
        let row = CALLS.iter().find(|(known, _)| *known == name);
        let json = row.map_or_else(|| simplest(method), |(_, json)| (*json).to_owned());
        let mut message = message(method, &json, &seen, &placeholders)?;
        // A backup is shown only once its operation has ended.
        let is_labeled =
            (label(&mut message) || json.contains(LABEL)) && name != "BackupService/CreateBackup";
        let attempts = if IMPOSSIBLE.contains(&name.as_str()) {
            1
        } else {
            ATTEMPTS
        };
        let rehearsed = rehearse(cloud, admin, (method, &message), attempts).await;
        rehearsed.with_context(|| format!("the dry run of {name}"))?;
        let first = insist(admin, method, &message, attempts).await;
        if name == "ClusterService/RevokeOperatorCertificates" {
            cloud.certify_operator()?;
        }
        let secrets = match first {
            Ok(answer) if is_labeled && !answer.iter().any(|text| text == LABEL) => {
                anyhow::bail!("{name} has set no labels: {answer:?}")
            }
            Ok(answer) => {
                seen.extend(answer.iter().cloned());
                let long = |text: &String| text.len() >= SECRET_CHARS_MIN;
                answer.into_iter().filter(long).collect()
            }
            Err(_) if attempts == 1 => Vec::new(),
            Err(status) => anyhow::bail!("{name} needs a row in CALLS that works: {status:?}"),
        };
        // A project's admin may close it, and so gets the same error as the cluster's.
        let is_forbidden = |key: &&Key| {
            name != "ProjectService/CloseProject" || key.what != "admin of the project"
        };
        for key in weaker.iter().filter(is_forbidden) {
            let answer = send(&key.channel, &key.api, method, &message).await;
            rows += 1;
            if let Some(problem) = checker(&answer, &secrets) {
                wrong.push(format!("{} repeats {name}: {problem}", key.what));
            }
        }
        if !secrets.is_empty() {
            let again = insist(admin, method, &message, ATTEMPTS).await;
            let again = again.with_context(|| format!("{name} by the same key again"))?;
            let lost = secrets.iter().any(|secret| !again.contains(secret));
            if lost {
                wrong.push(format!("{name} returns a different response on retry"));
            }
        }
        placeholders.extend(follow_up(cloud, admin, &name, &seen).await?);
    }
    anyhow::ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(rows)
}
