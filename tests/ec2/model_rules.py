"""What model.py knows beyond the API model: valid values, and what cannot read back."""

from collections.abc import Sequence
from dataclasses import dataclass, field


@dataclass
class Baseline:
    # A request that succeeds, in the notation of model_world.py.
    request: str = ""
    # The entry of VIEWS in which parameters read back. Default: the answer.
    view: str = ""
    # Additions to the request, for parameters that need others or exclude them (`-Path`).
    # A parameter is sent in the forms that come closest to its path.
    forms: Sequence[str] = ()
    # `Path=Other`: where the description has what is below a path, if elsewhere.
    moved: str = ""
    # Queries that must hold, for paths whose `@value` shows in another form. Beside
    # the description, they see `Request` and `Answer`.
    shows: dict[str, str] = field(default_factory=dict)
    # The answer names the resource of the view.
    creates: bool = False
    # The type of resource in TagSpecifications.
    tags: str = ""
    # A query that must come to hold for the description.
    then: str = ""
    # The parameters name what is removed, so they are compared with the earlier description.
    removes: bool = False
    # The request can be repeated with the same resources.
    repeats: bool = False


def creation(
    request: str, view: str, tags: str = "", *forms: str, moved: str = ""
) -> Baseline:
    return Baseline(request, view, forms, moved, creates=True, tags=tags)


def deletion(request: str, view: str, *forms: str) -> Baseline:
    return Baseline(request, view, forms, then="!@", removes=True)


def listing(items: str, *selectors: str, needs: str = "") -> Baseline:
    """Each selector is `Things=value`, and selects the items by their `Thing`."""
    names = [it.partition("=")[0] for it in selectors]
    moved = " ".join(f"{it}={items}.{it.removesuffix('s')}" for it in names)
    resources = " ".join(it.partition("=")[2] for it in selectors if "=@" in it)
    return Baseline(f"{needs} {resources}", forms=selectors, moved=moved)


def attribute(request: str, **plurals: str) -> Baseline:
    """The answer must have the member that `Attribute` names."""
    others = [f"('@value' == '{k}' && {v} != null)" for k, v in plurals.items()]
    query = " || ".join(["contains(keys(@), '@capitalized')", *others])
    return Baseline(request, shows={"Attribute": query})


# In both tables, a key is the end of `Action.Path`.

# Parameters that describe no state. They must still succeed or be unsupported.
STATELESS = {
    "paging": "MaxResults MaxRecords NextToken",
    "how the request is carried out": """DryRun Force ForceDelete SkipOsShutdown Hibernate
        NoReboot HonorCooldown AllowReassociation DeleteAssociatedSnapshots WakeUp""",
    "only instances show their token": """CreateLaunchTemplate.ClientToken
        CreateLaunchTemplateVersion.ClientToken ModifyLaunchTemplate.ClientToken
        ModifyInstanceCreditSpecification.ClientToken CreateManagedPrefixList.ClientToken
        CreateVolume.ClientToken CreateNetworkInterface.ClientToken""",
    "the form of the answer": """Latest WithDecryption ResolveAlias
        DescribeAddressesAttribute.Attribute""",
    "adds kinds of items that Nube never has": """AllRegions AllAvailabilityZones
        IncludeDeprecated IncludeDisabled IncludeManagedResources""",
    "EC2 ignores them for all protocols": """PortRange.From PortRange.To IcmpTypeCode.Type
        IcmpTypeCode.Code""",
    "a tag is deleted by its key": "DeleteTags.Tags.PropagateAtLaunch",
    "a refresh keeps every member until its successor is healthy": """Preferences.MinHealthyPercentage
        Preferences.MaxHealthyPercentage""",
    "EC2 ignores it for target tracking": "PutScalingPolicy.Cooldown",
}

# Valid values where the model's type allows invalid ones. They join those of the baseline.
SAMPLES = {
    # Which of these are valid depends on the action or on the other parameters.
    "ResourceType": "",
    "AvailabilityMode": "",
    # Simulated hosts do not sleep. test_launch.py hibernates on the real one.
    "Hibernate": "false",
    "ModifyInstanceAttribute.Attribute": "",
    # Types are resources of the operator, like zones.
    "InstanceType": "t3.small",
    "InstanceTypes": "t3.small",
    "InstanceType.Value": "t3.small",
    "MaxResults": "5",
    "AvailabilityZone": "@zone",
    "AvailabilityZoneId": "@zone",
    "AvailabilityZoneIds": "@zone",
    "NetworkBorderGroup": "us-east-1",
    "PublicIpv4Pool": "amazon",
    "ClientToken": "@token_name",
    "UserData": "IyEvYmluL3No",
    "UserData.Value": "IyEvYmluL3No",
    "CpuCredits": "standard unlimited",
    "InstanceInitiatedShutdownBehavior.Value": "terminate stop",
    "HttpPutResponseHopLimit": "2 64 1",
    "SecurityGroupIds": "@group",
    "Groups": "@group",
    "SubnetId": "@subnet",
    "SnapshotId": "@snapshot",
    "UserId": "@account",
    "SourceSecurityGroupOwnerId": "@account",
    "UserIdGroupPairs.VpcId": "@default_vpc",
    "AttachmentId": "@port_attachment",
    "DeviceIndex": "0 1",
    "NetworkCardIndex": "0 1",
    "EbsCardIndex": "0 1",
    "Ipv6AddressCount": "0 1",
    "Ipv6Address": "2001:db8::10",
    "Ipv6CidrBlock": "2001:db8::/56",
    "Ipv4NetmaskLength": "24",
    "Ipv6NetmaskLength": "56",
    "NetworkInterfaces.InterfaceType": "interface efa",
    # More needs a role in the cluster.
    "Iops": "3000 2000",
    "Throughput": "125 100",
    "Size": "2",
    "MaxEntries": "5 1000",
    "PortRange.From": "0 80",
    "PortRange.To": "65535 80",
    "IcmpTypeCode.Type": "-1 8",
    "IcmpTypeCode.Code": "-1 1",
    "Protocol": "50",
    "HealthCheckType": "EC2 ELB",
    "TargetGroupARNs": "@targets",
    "RunInstances.NetworkInterfaces.NetworkInterfaceId": "@prepared",
    "HealthCheckGracePeriod": "120 0 10000",
    "DefaultCooldown": "120 0",
    "Cooldown": "120 0",
    "EstimatedInstanceWarmup": "120 0",
    "MaxInstanceLifetime": "86400 0",
    "TerminationPolicies": "Default OldestInstance",
    "DesiredCapacityType": "units vcpu",
    "PolicyType": "SimpleScaling StepScaling PredictiveScaling",
    "TargetValue": "50.5 95",
}

# Optional in the model, but in every answer of AWS, so omitted-fields.txt may not list them.
ALWAYS_SENT = {
    "autoscaling Activity": "Description",
    "ec2 Instance": "EnclaveOptions CurrentInstanceBootMode",
    "ec2 InstanceTypeInfo": "EbsInfo PlacementGroupInfo Hypervisor",
    "ec2 NetworkInfo": "NetworkPerformance NetworkCards DefaultNetworkCardIndex",
    "ec2 Region": "Endpoint",
    "ec2 RevokeSecurityGroupEgressResult": "RevokedSecurityGroupRules",
    "ec2 RevokeSecurityGroupIngressResult": "RevokedSecurityGroupRules",
    "ec2 Snapshot": "VolumeSize",
}
