//! Calls every API method with every identity and every kind of invalid value. Each invalid call
//! must return a typed error and change nothing. A method without a row here fails the test.

mod json;
mod repeat;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use nube_cluster_tests::api::Api;
use nube_cluster_tests::raw::{self, call};
use nube_harness::{Cloud, Process, Size};
use prost_reflect::prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MethodDescriptor, Value};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Who may call each method, maintained separately from the controller's own table.
///
/// `v` viewer, `m` member, `p` project admin, `o` operator, `a` cluster admin, `s` any
/// authenticated user, `*` anyone, `A` agents, `C` controllers. [`CLASSES`] shows which roles
/// include which.
const ALLOWED: &str = "
AccessKeyService: ConfirmAccessKey a, CreateAccessKey s, DeleteAccessKey s, ListAccessKeys s, WhoAmI s
AccessKeyService: CreateSession s, EndSession s, GetAwsCredentials s, RotateAccessKey s
AddressService: AddAddressPool o, AllocateAddress m, AssociateAddress m, DisassociateAddress m
AddressService: GetAddress v, ListAddresses v, ListAddressPools o, ReleaseAddress m
AddressService: RemoveAddressPool o
AgentService: Attach A, CheckVisits A, FetchBlob A, FetchCertificate A, Session A
AwsService: GetAwsSettings v, UpdateAwsSettings a
BackupService: CreateBackup m, DeleteBackup m, DeleteBackupSchedule m, GetBackup v, ListBackups v
BackupService: AcknowledgeBackup m, ListBackupSchedules v, SetBackupSchedule m, VerifyBackup m
BackupService: GetDefaultBackupSchedule v, ListUnprotectedDisks v, SetDefaultBackupSchedule a
BackupService: DownloadBackupFiles m, ListBackupFiles m
BillingService: ExplainBillLine v, GetBill v, GetReport v, ListUsage v, ReadUsageFeed v
BillingService: CheckStorage o, VerifyBill v
BudgetService: AddCredit a, GetBudget v, ListAccounts o, SetBudget p, SetPrepaid a
BudgetService: ListPayments v, RemovePayment a, SetCharge a, SetSleepAtLimit p, SetSuspended a
ChildService: AllowChildren a, ApplyClass p, ControlChild p, CreateChild p, ListChildren p
ChildService: PlanClass p, SetClassTemplate p, UpdateChild p
ClassService: AddAssistant p, Collect p, DeleteCollection p, DownloadCollection p, GetClass p
ClassService: GetOwnClass v, HandOut p, OpenClass p, RemoveAssistant p, SetClassHours p, SetExam p
ClassService: WithdrawHandout p
ClusterBackupService: DeleteClusterBackupSchedule a, GetClusterBackupSchedule o
ClusterBackupService: SetClusterBackupSchedule a
ClusterService: BackupCluster a, CreateJoinToken a, GetCluster o, PromoteMember a
ClusterService: RemoveMember a, RenewOperatorCertificate a, RevokeOperatorCertificates a
ClusterService: SetMemberAddress a, SetNodeCeiling a
ClusterService: AdoptDisk a, ConfirmClock a, DiscardDisk a, ListDifferences o, TransferLeadership o
EventService: ListEvents v
ExposedPortService: ExposePort m, ListExposedPorts v, UnexposePort m
PublishedNameService: GetPublishedName v, ListPublishedNames v, PublishName m, UnpublishName m
PublishedNameService: GetDomainRecords m, GetNameLink s
ImageService: CreateImage m, DeleteImage m, DownloadImage m, GetImage v, ListImages v
ImageService: PreviewImage m, RegisterImage m, SetImagePublic a, SetImageShare p, UploadBlob m
InstanceService: CloneInstance m, DeleteInstance m, ExplainInstance v, GetInstance v
InstanceService: Exec m, GetUserData m, LaunchInstances m, RebuildInstance m, UpdateInstance m
InstanceService: ListInstances v, OpenConsole m, OpenTunnel m, PreviewLaunch v, ReadSerialLog v
InstanceService: RebootInstance m, ResizeInstance m, StartInstance m, StopInstance m, WatchInstance v
InstanceService: GetSerialLog v, PreviewResize v, RunCommand m, SleepInstance m, WakeInstance m
InstanceService: SetTimetable m
InstanceTypeService: CreateInstanceType a, ListInstanceTypes v, SetInstanceTypeRetired a
InstanceTypeService: SetInstanceTypeAlias a
InvoiceService: CloseMonth a, CreditInvoice a, ExportInvoiceUsage v, GetBillingDetails v
InvoiceService: GetInvoice v, ListInvoices v, SetBuyer p, SetInvoicePaid a, SetSeller a
InvoiceService: SetExchangeRate a, SetNextInvoiceNumber a, SetVatRate a
JoinService: Join *, RenewCertificate AC
LabService: AllowNetworkAdmin a, ApplyLab m, ControlLab m, DeleteLab m, GetLab v, GetLabSettings v
LabService: ListLabs v, MapLabImage a, PlanLab m
LabelService: GetLabels v, SetLabels m
LaunchTemplateService: CreateLaunchTemplate m, DeleteLaunchTemplate m, ListLaunchTemplates v
LaunchTemplateService: ListLaunchTemplateVersions m, UpdateLaunchTemplate m
LoadBalancerService: CreateLoadBalancer m, DeleteLoadBalancer m, GetLoadBalancer v
LoadBalancerService: ListLoadBalancers v, SetTargetDraining m, UpdateLoadBalancer m
LoginService: AcceptLink *, BeginProviderLogin *, FinishProviderLogin *, GetLink *, LogIn *
LoginService: LogInTerminal *, RequestReset *
LoginService: ApproveTerminal s, ChangeLoginSettings s, GetLoginSettings s
MaintenanceService: BeginMaintenance o, CheckMaintenance o, ClaimRoll o, EndMaintenance o
MetricsService: GetInstanceMetrics v, ListInstanceMetrics v
NatGatewayService: CreateNatGateway m, DeleteNatGateway m, ListNatGateways v
NetworkService: CreateNetwork m, DeleteNetwork m, ExplainPath v, GetNetwork v, GetNetworkMap v
NetworkService: ListNetworks v, SetInternetGateway m
NodeService: DrainNode o, GetNode o, ListNodes o, RemoveNode a, SetNodeLabels o, UncordonNode o
NodeService: MeasureNode a, OfferDevice a, SetNodeOvercommit a
OperationService: CancelOperation m, EvacuateNode o, GetOperation v, ListOperations v
OperationService: MoveInstance m
PeerService: FetchFile C, GetVersion C, InstallSnapshot C, KeepFile C, Messages C, Propose C
PeerService: CheckCa C, CheckFile C, Forward C, ReadClock C, StageKeys C
PersonService: CancelInvitation p, ConfirmPerson a, CreateResetLink a, Invite p, ListInvitations p
PersonService: RemoveUser p, ResetCodes a
PrefixListService: CreatePrefixList m, DeletePrefixList m, ListPrefixLists v, UpdatePrefixList m
PriceService: ApplyPrices a, CancelPrices a, GetPrices v, PreviewPrices a
PrincipalService: CreatePrincipal a, DeletePrincipal a, GetPrincipal s, ListPrincipals s, SetRole p
ProblemService: ListProblems o
ProjectService: CloseProject p, GetProjectContents v
ProjectService: CreateProject a, DeleteProject a, GetProject v, ListProjects v
ProjectService: OnboardProject a, SetProjectIsolation p, SetProjectQuota a
RestoreService: PreviewRecovery o, PreviewRestore v, RecoverNode a, RestoreInstance m
RestoreService: RestoreVolume m
RotationService: DraftSecret a, FinishCaRotation a, GetCa s, RotateCa a, RotateSecret a
RouteService: AttachGateway m, CreateGateway m, CreateRouteTable m, DeleteGateway m
RouteService: DeleteRouteTable m, ListGateways v, ListRouteTables v, SetDefaultRoute m
RouteService: SetAclEntry m, SetSubnetRouteTable m
ScalingGroupService: CreateScalingGroup m, DeleteScalingGroup m, GetScalingGroup v
ScalingGroupService: ListScalingGroupMembers v, ListScalingGroups v, UpdateScalingGroup m
SecurityGroupService: AddSecurityRule m, CreateSecurityGroup m, DeleteSecurityGroup m
SecurityGroupService: GetSecurityGroup v, ListSecurityGroups v, RemoveSecurityRule m
SecurityGroupService: ChangeSecurityRules m, SetInstanceSecurityGroups m
SegmentService: CapturePackets m, CreateSegment m, DeleteSegment m, ListSegments v, SetCable m
SiteService: DiscardMail a, GetSite o, GetSiteProfile *, ListMail o, RetryMail a, TestMail a
SiteService: UpdateSite a
SnapshotService: CreateSnapshot m, DeleteSnapshot m, GetSnapshot v, ListSnapshots v
SnapshotService: RestoreSnapshot m
SshKeyService: DeleteSshKey m, GetSshKey v, GenerateSshKey m, ImportSshKey m, ListSshKeys v
SshKeyService: RevokeSshKey m
SubnetService: CreateSubnet m, DeleteSubnet m, GetSubnet v, ListSubnets v, SetSubnetPublicAddresses m
SubnetService: SetSubnetPublicIpv6 m
TaskService: GetCatalog v, ImportImage m, StartCopy m, UploadImage m
UplinkService: ChangeUplink o, CheckUplink o, GetUplink o
VmService: BootFromCd m, EjectCd m, GetPassword m, GetScreenshot m, InsertCd m, OpenScreen m
VmService: RescueInstance m, ResetPassword m, UnrescueInstance m
VolumeService: AttachVolume m, CreateVolume m, DeleteVolume m, DetachVolume m, GetVolume v
VolumeService: ListVolumes v, UpdateVolume m
WatchService: Watch v
WebhookService: AllowWebhookNetworks a, CreateWebhook p, DeleteWebhook p, ListWebhooks p
WebhookService: TestWebhook p
";

/// What each class of caller may do, as letters of [`ALLOWED`].
const CLASSES: [(&str, &str); 11] = [
    ("anonymous", "*"),
    ("wrong CA", "*"),
    ("expired certificate", "*"),
    ("unknown key", "*"),
    ("viewer", "*sv"),
    ("member", "*svm"),
    ("project admin", "*svmp"),
    ("operator", "*svo"),
    ("cluster admin", "*svmpoa"),
    ("agent", "*A"),
    ("controller", "*C"),
];

fn allowed() -> BTreeMap<String, String> {
    let mut rows = BTreeMap::new();
    for line in ALLOWED.lines().filter(|line| !line.is_empty()) {
        let (service, methods) = line.split_once(':').expect("a service");
        for method in methods.split(',') {
            let (name, who) = method.trim().split_once(' ').expect("a method and who");
            rows.insert(format!("{service}/{name}"), who.to_owned());
        }
    }
    rows
}

fn short(method: &MethodDescriptor) -> String {
    format!("{}/{}", method.parent_service().name(), method.name())
}

/// A cluster with two projects, and a client for each class of caller.
struct World {
    cloud: Cloud,
    agent: Process,
    apis: Vec<(&'static str, Api)>,
    /// Ids of resources in the project `other`, keyed by request field name.
    foreign: BTreeMap<&'static str, String>,
}

impl World {
    fn new() -> anyhow::Result<Self> {
        let cloud = Cloud::up(Size {
            controllers: 1,
            nodes: 1,
        })?;
        cloud.ctl(&["project", "create", "other"])?;
        let foreign = Self::populate_other(&cloud)?;
        // A restore looks at its backup only once it has found its instance.
        cloud.import("micro-container")?;
        cloud.ctl(&["launch", "micro-container", "--name", "mine"])?;
        let apis = Self::apis(&cloud)?;
        // With the agent paused, only the test's calls can change the state.
        let agent = cloud.process("node-1")?;
        agent.pause()?;
        nube_harness::eventually("node-1 is unreachable", Duration::from_secs(60), || {
            let node = cloud.json(&["node", "show", "node-1"])?;
            anyhow::ensure!(
                node["state"] == "NODE_STATE_UNREACHABLE",
                "{}",
                node["state"]
            );
            Ok(())
        })?;
        Ok(Self {
            agent,
            cloud,
            apis,
            foreign,
        })
    }

    fn populate_other(cloud: &Cloud) -> anyhow::Result<BTreeMap<&'static str, String>> {
        let image = cloud.json(&["image", "show", "micro"])?;
        let other = |args: &[&str]| {
            let mut all = vec!["--project", "other"];
            all.extend(args);
            cloud.json(&all)
        };
        let key = other(&["ssh-key", "generate", "theirs"])?;
        let dir = nube_harness::micro_image()?;
        let theirs = other(&["image", "import", dir.to_str().context("UTF-8")?])?;
        let instance = other(&["launch", "micro", "--name", "theirs", "--wait", "running"])?;
        let snapshot = other(&["snapshot", "create", "theirs", "--from", "theirs"])?;
        // The other kinds are in `changes`, whose simulated guests have no disk to snapshot.
        other(&["label", "snapshot", "theirs", "keep=yes"])?;
        let kept = other(&["snapshot", "list", "--label", "keep=yes"])?;
        assert_eq!(kept["snapshots"][0]["labels"]["keep"], "yes");
        let rest = other(&["snapshot", "list", "--label", "keep=no"])?;
        assert_eq!(find_id(&rest), None);
        let group = other(&["scaling-group", "create", "theirs", "micro", "--size", "0"])?;
        let volume = other(&["volume", "create", "theirs", "--size", "1GiB"])?;
        other(&["backup", "create", "theirs", "--name", "theirs"])?;
        let backup = other(&["backup", "show", "theirs"])?;
        let list = other(&["prefix-list", "create", "theirs", "192.0.2.0/24"])?;
        crate::changes::await_version(cloud, 4)?;
        let segment = other(&["segment", "create", "theirs"])?;
        let file = cloud.scratch().join("theirs.toml");
        std::fs::write(&file, "[servers.pc]\nimage = 'micro'")?;
        let lab = other(&["lab", "up", &file.to_string_lossy(), "--without-servers"])?;
        let operations = other(&["operation", "list"])?;
        let id = |value: &serde_json::Value| find_id(value).context("an id in the answer");
        anyhow::ensure!(find_id(&image).is_some(), "{image}");
        Ok(BTreeMap::from([
            ("ssh_key", id(&key)?),
            ("image", id(&theirs)?),
            ("instance", id(&instance)?),
            ("scaling_group", id(&group)?),
            ("snapshot", id(&snapshot)?),
            ("volume", id(&volume)?),
            ("backup", id(&backup)?),
            ("prefix_list", id(&list)?),
            ("segment", id(&segment)?),
            ("lab", id(&lab)?),
            ("operation", id(&operations)?),
        ]))
    }

    fn apis(cloud: &Cloud) -> anyhow::Result<Vec<(&'static str, Api)>> {
        let outsider = Api::outsider(cloud)?;
        let token = |name: &str, project: Option<&str>, role: &str| -> anyhow::Result<Api> {
            cloud.ctl(&["principal", "create", name])?;
            let mut give = vec!["principal", "role", name, role];
            let mut make = vec!["access-key", "create", "--principal", name, "--role", role];
            for args in [&mut give, &mut make] {
                match project {
                    Some(project) => args.extend(["--project", project]),
                    None => args.push("--cell"),
                }
            }
            cloud.ctl(&give)?;
            let made = cloud.json(&make)?;
            let token = made["token"].as_str().context("a token")?;
            Ok(Api::outsider(cloud)?.with_token(token))
        };
        let dir = cloud.dir();
        let (wrong_ca, expired) = forged(&dir)?;
        Ok(vec![
            ("anonymous", outsider.clone()),
            (
                "wrong CA",
                outsider.clone().with_certificate(wrong_ca.0, wrong_ca.1),
            ),
            (
                "expired certificate",
                outsider.clone().with_certificate(expired.0, expired.1),
            ),
            (
                "unknown key",
                outsider
                    .clone()
                    .with_token("nube1.ak-0000000000000001.c2VjcmV0"),
            ),
            ("viewer", token("vi", Some("default"), "viewer")?),
            ("member", token("me", Some("default"), "member")?),
            ("project admin", token("pa", Some("default"), "admin")?),
            ("operator", token("op", None, "operator")?),
            ("cluster admin", Api::operator(cloud)?),
            (
                "agent",
                outsider.clone().with_files(&dir.join("node-1/tls"))?,
            ),
            (
                "controller",
                outsider.with_files(&dir.join("controller-1/tls"))?,
            ),
        ])
    }

    fn api(&self, class: &str) -> &Api {
        let found = self.apis.iter().find(|(name, _)| *name == class);
        &found.expect("a class of this test").1
    }
}

/// The first `id` in a response, at any depth.
fn find_id(value: &serde_json::Value) -> Option<String> {
    match value {
        serde_json::Value::Object(map) => match map.get("id").and_then(|id| id.as_str()) {
            Some(id) => Some(id.to_owned()),
            None => map.values().find_map(find_id),
        },
        serde_json::Value::Array(items) => items.iter().find_map(find_id),
        _ => None,
    }
}

type Pem = (Vec<u8>, Vec<u8>);

/// Returns an operator certificate from another CA, and an expired one from the cluster's CA.
fn forged(dir: &std::path::Path) -> anyhow::Result<(Pem, Pem)> {
    use rcgen::{CertificateParams, Issuer, KeyPair, SanType, date_time_ymd};
    let text = std::fs::read_to_string(dir.join("nube.cell"))?;
    let id = text.lines().find_map(|line| line.strip_prefix("id = \""));
    let id = id
        .context("the cluster id")?
        .trim_end_matches('"')
        .to_owned();
    let leaf = |expired: bool, issuer: &Issuer<'_, KeyPair>| -> anyhow::Result<Pem> {
        let mut params = CertificateParams::default();
        let uri = format!("nube://{id}/operator/admin");
        params.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
        if expired {
            params.not_before = date_time_ymd(2020, 1, 1);
            params.not_after = date_time_ymd(2020, 2, 1);
        }
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, issuer)?.pem();
        Ok((certificate.into_bytes(), key.serialize_pem().into_bytes()))
    };
    let other_key = KeyPair::generate()?;
    let mut other = CertificateParams::default();
    other.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let other = Issuer::new(other, other_key);
    let ca_key = KeyPair::from_pem(&std::fs::read_to_string(dir.join("pki/ca.key"))?)?;
    let ca = Issuer::from_ca_cert_pem(&std::fs::read_to_string(dir.join("pki/ca.pem"))?, ca_key)?;
    Ok((leaf(false, &other)?, leaf(true, &ca)?))
}

fn runtime() -> tokio::runtime::Runtime {
    let built = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    built.expect("a runtime")
}

#[test]
#[ignore = "suite identity"]
fn every_method_refuses_every_wrong_identity_and_every_bad_value() -> anyhow::Result<()> {
    // rustls panics if several providers are compiled in and none is installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let world = World::new()?;
    let pool = raw::api();
    let methods = raw::methods(&pool);
    let identities = runtime().block_on(identity_table(&world, &methods))?;
    let values = runtime().block_on(value_table(&world, &methods))?;
    let probes = runtime().block_on(foreign_table(&world, &methods))?;
    runtime().block_on(json::permission_table(&world, &methods))?;
    runtime().block_on(json::bad_requests(&world))?;
    world.agent.resume()?;
    let repeated = runtime().block_on(repeat::repeat_table(&world.cloud, &methods))?;
    world.cloud.certify_operator()?;
    println!(
        "{} methods: {identities} identity rows, {values} value rows, {probes} cross-project \
         probes, {repeated} repetitions by weaker keys",
        methods.len()
    );
    assert!(identities >= methods.len() * CLASSES.len());
    world.cloud.verify_bill()
}

async fn identity_table(world: &World, methods: &[MethodDescriptor]) -> anyhow::Result<usize> {
    let allowed = allowed();
    let before = world.cloud.state_hash()?;
    let mut rows = 0;
    let mut wrong = Vec::new();
    for (class, letters) in CLASSES {
        let api = world.api(class);
        let channel = api.connect(0).await;
        for method in methods {
            let name = short(method);
            let who = allowed.get(&name);
            let who = who.with_context(|| format!("{name} has no row in ALLOWED"))?;
            let may = who.chars().any(|letter| letters.contains(letter));
            let answer = match &channel {
                Ok(channel) => call(channel, api, &raw::path(method), Bytes::new()).await,
                Err(error) => Err(Status::new(Code::Unknown, format!("{error:#}"))),
            };
            rows += 1;
            if let Some(problem) = check_identity(may, &answer, class) {
                wrong.push(format!("{class} calls {name}: {problem}"));
            }
        }
    }
    anyhow::ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    anyhow::ensure!(
        world.cloud.state_hash()? == before,
        "a refused call changed the state"
    );
    Ok(rows)
}

fn check_identity(
    may: bool,
    answer: &Result<Option<Bytes>, Status>,
    class: &str,
) -> Option<String> {
    let code = answer.as_ref().map_or_else(Status::code, |_| Code::Ok);
    // A certificate that fails verification closes the connection.
    let unproven = matches!(class, "wrong CA" | "expired certificate");
    let refused = matches!(code, Code::Unauthenticated | Code::PermissionDenied)
        || unproven && matches!(code, Code::Unknown | Code::Unavailable | Code::Cancelled);
    let fault = matches!(code, Code::Internal | Code::DataLoss) || !may && !refused;
    // Anyone may call `Join`, which then checks the token. The handlers for agents and controllers
    // also have their own checks.
    let by_token = answer
        .as_ref()
        .is_err_and(|status| status.message().contains("join token"));
    let own_rules = by_token || matches!(class, "agent" | "controller") || unproven;
    let let_in = may && (!refused || own_rules);
    (fault || may && !let_in).then(|| format!("{answer:?}"))
}

/// Values that every method must reject in this field.
fn bad_values(field: &FieldDescriptor) -> Vec<(&'static str, Value)> {
    let text = |text: &str| Value::String(text.to_owned());
    let known = field.name();
    match field.kind() {
        _ if field.is_map() => Vec::new(),
        Kind::String => {
            let mut bad = vec![
                ("64 KiB of text", text(&"x".repeat(64 * 1024))),
                ("control characters", text("a\n\u{1b}[2J\u{0}b")),
                (A_QUOTE, text("x\",file=/etc/shadow;$(id)'")),
            ];
            if known == "request_id" {
                bad.push(("nothing", text("")));
                bad.push(("no UUID", text("not-a-uuid")));
            }
            bad
        }
        Kind::Bytes => vec![(
            "1 MiB of bytes",
            Value::Bytes(Bytes::from(vec![0; 1 << 20])),
        )],
        Kind::Uint32 => vec![("the largest", Value::U32(u32::MAX))],
        Kind::Uint64 => vec![("the largest", Value::U64(u64::MAX))],
        Kind::Enum(_) => vec![("an unknown number", Value::EnumNumber(9_999))],
        _ => Vec::new(),
    }
}

const A_QUOTE: &str = "a quote";
/// Filter fields. They are only compared with stored values, so any printable text is valid.
const SEARCHED: [&str; 3] = ["resource", "actor", "search"];
/// A quote is valid here, so only that row gets an invalid logo. In the base request, the logo
/// would hide the validation of every other field.
const SITE_TEXTS: [&str; 2] = [
    "nube.v1.UpdateSiteRequest.name",
    "nube.v1.UpdateSiteRequest.support",
];

/// Fields that accept the largest number or arbitrary text.
const LEGAL: [(&str, &str); 11] = [
    // The client draws a roll's id at random, so any number is valid.
    ("ClaimRollRequest", "roll"),
    // No limit.
    ("SetProjectQuotaRequest", "quota"),
    ("CreateProjectRequest", "quota"),
    // Clamped to the stored length.
    ("ReadSerialLogRequest", "bytes_max"),
    ("GetSerialLogRequest", "bytes_max"),
    // Output fields of a record are ignored.
    ("RegisterImageRequest", "image"),
    ("PreviewImageRequest", "image"),
    // Labels are validated as a set.
    ("LaunchInstancesRequest", "labels"),
    ("SetNodeLabelsRequest", "labels"),
    // Removing an absent key succeeds.
    ("SetNodeLabelsRequest", "remove"),
    // A filter that matches nothing returns an empty list.
    ("ListInstancesRequest", "labels"),
];

/// A cluster admin's request, before one field is made invalid.
fn base(method: &MethodDescriptor) -> serde_json::Value {
    let request_id = uuid::Uuid::new_v4().to_string();
    let nowhere = "nowhere";
    match short(method).as_str() {
        "SshKeyService/ImportSshKey" => serde_json::json!({
            "request_id": request_id, "name": "spoilt", "public_key": "ssh-ed25519 AAAA"
        }),
        "SshKeyService/GenerateSshKey" => {
            serde_json::json!({"request_id": request_id, "name": "theirs/not/legal"})
        }
        "InstanceService/LaunchInstances" | "InstanceService/PreviewLaunch" => serde_json::json!({
            "request_id": request_id, "name": "spoilt", "image": nowhere
        }),
        "InstanceService/CloneInstance" => serde_json::json!({
            "request_id": request_id, "name": "spoilt", "instance": nowhere
        }),
        "ProjectService/CreateProject" => {
            serde_json::json!({"request_id": request_id, "name": "default"})
        }
        "ProjectService/OnboardProject" => serde_json::json!({"name": "default", "user": "spoilt"}),
        "LabelService/GetLabels" | "LabelService/SetLabels" => {
            serde_json::json!({"kind": "instance", "resource": nowhere})
        }
        "InstanceService/RebuildInstance" | "InstanceService/UpdateInstance" => {
            serde_json::json!({"instance": nowhere})
        }
        "PrincipalService/CreatePrincipal" => {
            serde_json::json!({"request_id": request_id, "name": "vi"})
        }
        "ImageService/CreateImage" | "SnapshotService/CreateSnapshot" => serde_json::json!({
            "request_id": request_id, "name": "spoilt", "instance": nowhere
        }),
        "ImageService/RegisterImage" => serde_json::json!({
            "request_id": request_id, "image": {"name": "spoilt", "architecture": "x86_64"}
        }),
        "NetworkService/CreateNetwork" => {
            serde_json::json!({"request_id": request_id, "name": "default"})
        }
        "SubnetService/CreateSubnet" => serde_json::json!({
            "request_id": request_id, "name": "default", "cidr": "10.9.0.0/24"
        }),
        "SecurityGroupService/CreateSecurityGroup" => {
            serde_json::json!({"request_id": request_id, "name": "default"})
        }
        "SecurityGroupService/AddSecurityRule" => serde_json::json!({
            "request_id": request_id, "security_group": nowhere,
            "rule": {"direction": "TRAFFIC_DIRECTION_INGRESS", "protocol": "any", "cidr": "::/0"}
        }),
        "LoadBalancerService/CreateLoadBalancer" => serde_json::json!({
            "request_id": request_id, "name": "spoilt", "elastic_address": nowhere,
            "listeners": [{"protocol": "tcp", "port": 80}], "target_labels": {"app": "web"}
        }),
        "ScalingGroupService/CreateScalingGroup" => {
            serde_json::json!({"name": "spoilt", "template": {"image": nowhere}})
        }
        "ScalingGroupService/UpdateScalingGroup" => serde_json::json!({"scaling_group": nowhere}),
        "NatGatewayService/CreateNatGateway" => {
            serde_json::json!({"name": "spoilt", "subnet": "default", "address": nowhere})
        }
        "RouteService/SetAclEntry" => serde_json::json!({"entry": {"number": 200}}),
        "NetworkService/ExplainPath" => {
            serde_json::json!({"from": nowhere, "to": nowhere, "port": 80})
        }
        other => lab_base(other),
    }
}

fn lab_base(method: &str) -> serde_json::Value {
    match method {
        "ChildService/SetClassTemplate" => serde_json::json!({"class_name": "spoilt"}),
        "LabService/MapLabImage" => serde_json::json!({"name": "spoilt", "image": "nowhere"}),
        "SegmentService/CreateSegment" => serde_json::json!({"name": "spoilt"}),
        "SegmentService/CapturePackets" | "SegmentService/SetCable" => {
            serde_json::json!({"instance": "mine", "interface": "eth1"})
        }
        other => storage_base(other),
    }
}

fn storage_base(method: &str) -> serde_json::Value {
    match method {
        "VolumeService/CreateVolume" => serde_json::json!({"name": "spoilt", "image": "nowhere"}),
        "BackupService/SetBackupSchedule" => serde_json::json!({
            "source": {"instance": "mine"}, "every_seconds": 300, "keep": 1
        }),
        "RestoreService/PreviewRestore" | "RestoreService/RestoreInstance" => {
            serde_json::json!({"instance": "mine"})
        }
        other => billing_base(other),
    }
}

/// [`build`] adds the request id.
fn billing_base(method: &str) -> serde_json::Value {
    match method {
        "InstanceTypeService/CreateInstanceType" => serde_json::json!({
            "name": "t1.spoilt", "vcpus": 1, "memory_mib": 128, "disk_mib": 1024
        }),
        "InvoiceService/CreditInvoice" => serde_json::json!({"number": "INV-000001"}),
        "InvoiceService/ExportInvoiceUsage" => serde_json::json!({"invoice": "INV-000001"}),
        "NodeService/OfferDevice" => {
            serde_json::json!({"node": "node-1", "address": "ff:1f.7", "name": "spoilt"})
        }
        "NodeService/SetNodeOvercommit" => serde_json::json!({"node": "node-1"}),
        "PriceService/ApplyPrices" | "PriceService/PreviewPrices" => {
            serde_json::json!({"version": {}})
        }
        "WebhookService/CreateWebhook" => serde_json::json!({"name": "spoilt"}),
        "PersonService/Invite" => {
            serde_json::json!({"email": "spoilt@example.com", "role": "ACCESS_ROLE_VIEWER"})
        }
        _ => serde_json::json!({}),
    }
}

fn build(method: &MethodDescriptor) -> anyhow::Result<DynamicMessage> {
    let known: serde_json::Map<String, serde_json::Value> = match base(method) {
        serde_json::Value::Object(map) => map,
        _ => serde_json::Map::new(),
    };
    let mut message =
        DynamicMessage::deserialize(method.input(), serde_json::Value::Object(known))?;
    for field in method.input().fields() {
        let named = field.name();
        if named == "request_id" && !message.has_field(&field) {
            let id = uuid::Uuid::new_v4().to_string();
            message.set_field(&field, Value::String(id));
        }
    }
    Ok(message)
}

async fn value_table(world: &World, methods: &[MethodDescriptor]) -> anyhow::Result<usize> {
    let api = world.api("cluster admin");
    let channel = api.connect(0).await?;
    let before = world.cloud.state_hash()?;
    let mut rows = 0;
    let mut wrong = Vec::new();
    for method in methods {
        let service = method.parent_service().full_name().to_owned();
        // The agent and peer protocols are tested separately.
        if !service.starts_with("nube.v1.") || short(method) == "JoinService/RenewCertificate" {
            continue;
        }
        for field in method.input().fields() {
            let legal = (method.input().name().to_owned(), field.name().to_owned());
            if LEGAL.iter().any(|(m, f)| (*m, *f) == (&legal.0, &legal.1)) {
                continue;
            }
            for (what, value) in bad_values(&field) {
                if what == A_QUOTE && SEARCHED.contains(&field.name()) {
                    continue;
                }
                let mut message = build(method)?;
                if what == A_QUOTE && SITE_TEXTS.contains(&field.full_name()) {
                    message.set_field_by_name("logo", Value::Bytes(Bytes::from_static(b"no PNG")));
                }
                let value = if field.is_list() {
                    Value::List(vec![value])
                } else {
                    value
                };
                message.set_field(&field, value);
                let answer = send(&channel, api, method, &message).await;
                rows += 1;
                if let Some(problem) = check_value(&answer) {
                    let name = short(method);
                    wrong.push(format!("{name} with {what} in {}: {problem}", field.name()));
                }
            }
        }
    }
    anyhow::ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    anyhow::ensure!(
        world.cloud.state_hash()? == before,
        "a bad value changed the state"
    );
    Ok(rows)
}

async fn send(
    channel: &Channel,
    api: &Api,
    method: &MethodDescriptor,
    message: &DynamicMessage,
) -> Result<Option<Bytes>, Status> {
    let bytes = Bytes::from(message.encode_to_vec());
    call(channel, api, &raw::path(method), bytes).await
}

/// An invalid value must get a validation error with a short, printable message.
fn check_value(answer: &Result<Option<Bytes>, Status>) -> Option<String> {
    let status = match answer {
        Ok(_) => return Some("accepted".to_owned()),
        Err(status) => status,
    };
    let typed = matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::PermissionDenied
            | Code::Unauthenticated
    );
    let clean = !status
        .message()
        .chars()
        .any(|c| c.is_control() && c != '\n');
    (!typed || !clean || status.message().len() > 2_000).then(|| format!("{status:?}"))
}

/// Another project's ids must get the same response as ids that do not exist.
async fn foreign_table(world: &World, methods: &[MethodDescriptor]) -> anyhow::Result<usize> {
    let api = world.api("project admin");
    let channel = api.connect(0).await?;
    let before = world.cloud.state_hash()?;
    let mut rows = 0;
    let mut wrong = Vec::new();
    for method in methods
        .iter()
        .filter(|m| m.parent_service().name() != "AgentService")
    {
        for field in method.input().fields() {
            let Some(foreign) = world.foreign.get(field.name()) else {
                continue;
            };
            if !matches!(field.kind(), Kind::String) {
                continue;
            }
            let prefix = foreign.rsplit_once('-').context("an id")?.0;
            let never = format!("{prefix}-00000000000000aa");
            let mut answers = Vec::new();
            for id in [foreign, &never] {
                let mut message = build(method)?;
                message.set_field(&field, Value::String(id.clone()));
                let answer = send(&channel, api, method, &message).await;
                let seen = match answer {
                    Ok(bytes) => format!("answered {:?}", bytes.map(|b| b.len())),
                    Err(status) => {
                        let text = status.message().replace(id.as_str(), "ID");
                        format!("{:?}: {text}", status.code())
                    }
                };
                answers.push(seen);
            }
            if world.cloud.state_hash()? != before {
                wrong.push(format!(
                    "{} {} changed the state: {answers:?}",
                    short(method),
                    field.name()
                ));
            }
            rows += 1;
            if answers[0] != answers[1] {
                let name = short(method);
                wrong.push(format!(
                    "{name} {}: {} | {}",
                    field.name(),
                    answers[0],
                    answers[1]
                ));
            }
        }
    }
    anyhow::ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    anyhow::ensure!(
        world.cloud.state_hash()? == before,
        "a probe changed the state"
    );
    anyhow::ensure!(rows >= 10, "only {rows} probes");
    Ok(rows)
}

#[test]
fn the_table_names_every_method_once() {
    let pool = raw::api();
    let names: Vec<String> = raw::methods(&pool).iter().map(short).collect();
    let rows = allowed();
    let missing: Vec<_> = names
        .iter()
        .filter(|name| !rows.contains_key(*name))
        .collect();
    let extra: Vec<_> = rows.keys().filter(|name| !names.contains(name)).collect();
    assert!(
        missing.is_empty() && extra.is_empty(),
        "missing {missing:?}, extra {extra:?}"
    );
}
