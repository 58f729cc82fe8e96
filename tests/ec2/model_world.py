"""The resources that the requests of model.py name, and their descriptions.

A request is written `Action Path=value ...`. `@name` is a resource of RESOURCES, which is
made at its first use. As a word of its own, it only has to exist.
"""

import re
import time
from collections.abc import Callable
from typing import Any

import jmespath
from botocore import xform_name
from botocore.exceptions import ClientError
from model_shapes import nested, structures
from tenant import NUMBERS, REAL, SIMULATED, Tenant, client, until

TAG = "Tags.Key=team Tags.Value=blue"
RUN = "ImageId=@image InstanceType=t3.micro MinCount=1 MaxCount=1 Placement.AvailabilityZone=@zone"
PORTS = "IpPermissions.IpProtocol=tcp IpPermissions.FromPort=80 IpPermissions.ToPort=81"
PEERS = {
    "IpPermissions.IpRanges": "CidrIp=192.0.2.0/24",
    "IpPermissions.Ipv6Ranges": "CidrIpv6=2001:db8::/32",
    "IpPermissions.PrefixListIds": "PrefixListId=@list",
    "IpPermissions.UserIdGroupPairs": "GroupId=@peer",
}
RULES = " ".join(f"{at}.{it} {at}.Description=Old" for at, it in PEERS.items())
ROUTE = "RouteTableId=@table DestinationCidrBlock=0.0.0.0/0"
ENTRY = (
    "NetworkAclId=@acl RuleNumber=7 Protocol=-1 RuleAction=allow CidrBlock=0.0.0.0/0"
)
FLEET = """AutoScalingGroupName=@fleet_name MinSize=0 MaxSize=3 AvailabilityZones=@zone
    LaunchTemplate.LaunchTemplateId=@template"""
POLICY = """AutoScalingGroupName=@fleet PolicyName=load PolicyType=TargetTrackingScaling
    TargetTrackingConfiguration.TargetValue=40
    TargetTrackingConfiguration.PredefinedMetricSpecification.PredefinedMetricType=ASGAverageCPUUtilization"""
FLEET_TAG = f"{TAG} Tags.ResourceId=@fleet Tags.ResourceType=auto-scaling-group Tags.PropagateAtLaunch=true"
CONFIGURATION = (
    "LaunchConfigurationName=@configuration_name ImageId=@image InstanceType=t3.micro"
)
BALANCED = "AutoScalingGroupName=@fleet TargetGroupARNs=@targets"
INSTANCE = "Reservations[0].Instances[0]"


def reaches(state: str, instance: str) -> tuple[str, str]:
    query = f"{INSTANCE} | State.Name == '{state}' && InstanceId"
    return f"DescribeInstances InstanceIds={instance}", query


def template(name: str) -> tuple[str, str]:
    data = "LaunchTemplateData.ImageId=@image LaunchTemplateData.InstanceType=t3.micro"
    request = f"CreateLaunchTemplate LaunchTemplateName={name} {data}"
    return request, "LaunchTemplate.LaunchTemplateId"


# A request, and a JMESPath query of its answer. A description is repeated until that has a result.
RESOURCES = {
    "account": ("sts:GetCallerIdentity", "Account"),
    "image": ("DescribeImages", "Images[?Name == 'micro'] | [0].ImageId"),
    "copy": ("CreateImage InstanceId=@real_stopped Name=@copy_name", "ImageId"),
    "launched": (f"RunInstances {RUN}", "Instances[0].InstanceId"),
    "instance": reaches("running", "@launched"),
    "stop": ("StopInstances InstanceIds=@instance", ""),
    "stopped": reaches("stopped", "@instance @stop"),
    "monitored": ("MonitorInstances InstanceIds=@instance", ""),
    "windows": (f"RunInstances {RUN} ImageId=@own_image InstanceType=t3.small", ""),
    "real_launched": (
        f"RunInstances {RUN} Placement.AvailabilityZone={REAL}",
        "Instances[0].InstanceId",
    ),
    "real": reaches("running", "@real_launched"),
    "real_stop": ("StopInstances InstanceIds=@real Force=true", ""),
    "real_stopped": reaches("stopped", "@real @real_stop"),
    **{
        name: ("DescribeInstances InstanceIds=@launched", f"{INSTANCE}.{query}")
        for name, query in {
            "port": "NetworkInterfaces[0].NetworkInterfaceId",
            "port_attachment": "NetworkInterfaces[0].Attachment.AttachmentId",
            "private_ip": "PrivateIpAddress",
            "root": "BlockDeviceMappings[0].Ebs.VolumeId",
        }.items()
    },
    "template": template("@template_name"),
    "other_template": template("@other_template_name"),
    "version": (
        """CreateLaunchTemplateVersion LaunchTemplateId=@template SourceVersion=1
        LaunchTemplateData.InstanceType=t3.small""",
        "LaunchTemplateVersion.VersionNumber",
    ),
    "key": ("CreateKeyPair KeyName=@key_name KeyType=ed25519", "KeyPairId"),
    "public_key": (
        "DescribeKeyPairs KeyPairIds=@key IncludePublicKey=true",
        "KeyPairs[0].PublicKey",
    ),
    "vpc": ("CreateVpc CidrBlock=10.9.0.0/16", "Vpc.VpcId"),
    "default_vpc": ("DescribeVpcs", "Vpcs[?IsDefault] | [0].VpcId"),
    "tag": (f"CreateTags Resources=@vpc {TAG}", ""),
    "subnet": (
        "CreateSubnet VpcId=@vpc CidrBlock=10.9.1.0/24 AvailabilityZone=@zone",
        "Subnet.SubnetId",
    ),
    "gateway": ("CreateInternetGateway", "InternetGateway.InternetGatewayId"),
    "online": ("AttachInternetGateway InternetGatewayId=@gateway VpcId=@vpc", ""),
    "table": ("CreateRouteTable VpcId=@vpc", "RouteTable.RouteTableId"),
    "other_table": ("CreateRouteTable VpcId=@vpc", "RouteTable.RouteTableId"),
    "route": (f"CreateRoute {ROUTE} GatewayId=@gateway @online", ""),
    "dual_stack_route": (
        "CreateRoute RouteTableId=@table DestinationIpv6CidrBlock=::/0 GatewayId=@gateway @online",
        "",
    ),
    "nat_route": (f"CreateRoute {ROUTE} NatGatewayId=@nat", ""),
    "routed": (
        "AssociateRouteTable RouteTableId=@other_table SubnetId=@subnet",
        "AssociationId",
    ),
    "nat": (
        "CreateNatGateway SubnetId=@subnet AllocationId=@address @online",
        "NatGateway.NatGatewayId",
    ),
    "acl": (
        "DescribeNetworkAcls @vpc",
        "NetworkAcls[?VpcId == '@vpc'] | [0].NetworkAclId",
    ),
    "acl_association": (
        "DescribeNetworkAcls NetworkAclIds=@acl @subnet",
        "NetworkAcls[0].Associations[0].NetworkAclAssociationId",
    ),
    "entry_in": (f"CreateNetworkAclEntry {ENTRY} Egress=false", ""),
    "entries": (f"CreateNetworkAclEntry {ENTRY} Egress=true @entry_in", ""),
    "list": (
        """CreateManagedPrefixList PrefixListName=@list_name MaxEntries=3
        AddressFamily=IPv4 Entries.Cidr=10.1.0.0/16""",
        "PrefixList.PrefixListId",
    ),
    "group": ("CreateSecurityGroup GroupName=@group_name Description=Own", "GroupId"),
    "peer": ("CreateSecurityGroup GroupName=@peer_name Description=Peer", "GroupId"),
    **{
        way.lower(): (
            f"AuthorizeSecurityGroup{way} GroupId=@group {PORTS} {RULES}",
            "SecurityGroupRules[0].SecurityGroupRuleId",
        )
        for way in ("Ingress", "Egress")
    },
    "address": ("AllocateAddress", "AllocationId"),
    "public_ip": ("DescribeAddresses AllocationIds=@address", "Addresses[0].PublicIp"),
    "association": (
        "AssociateAddress AllocationId=@address InstanceId=@instance",
        "AssociationId",
    ),
    "volume": ("CreateVolume AvailabilityZone=@zone Size=1", "VolumeId"),
    "attach": (
        "AttachVolume VolumeId=@volume InstanceId=@instance Device=/dev/sdf",
        "",
    ),
    "attached": (
        "DescribeVolumes VolumeIds=@volume @attach",
        "Volumes[0].Attachments[?State == 'attached'] | [0].VolumeId",
    ),
    "new_snapshot": ("CreateSnapshot VolumeId=@volume", "SnapshotId"),
    "snapshot": (
        "DescribeSnapshots SnapshotIds=@new_snapshot",
        "Snapshots[?State == 'completed'] | [0].SnapshotId",
    ),
    "fleet": (f"autoscaling:CreateAutoScalingGroup {FLEET}", "'@fleet_name'"),
    "grown": (
        "autoscaling:SetDesiredCapacity AutoScalingGroupName=@fleet DesiredCapacity=1",
        "",
    ),
    "member": (
        "autoscaling:DescribeAutoScalingGroups AutoScalingGroupNames=@fleet @grown",
        "AutoScalingGroups[0].Instances[0].InstanceId",
    ),
    "bad_version": (
        """CreateLaunchTemplateVersion LaunchTemplateId=@template SourceVersion=1
        LaunchTemplateData.ImageId=ami-0123456789abcdef @following""",
        "",
    ),
    "following": (
        """autoscaling:UpdateAutoScalingGroup AutoScalingGroupName=@fleet
        LaunchTemplate.LaunchTemplateId=@template LaunchTemplate.Version=$Latest""",
        "",
    ),
    "activity": (
        "autoscaling:DescribeScalingActivities AutoScalingGroupName=@fleet @bad_version",
        "Activities[0].ActivityId",
    ),
    "configuration": (
        f"autoscaling:CreateLaunchConfiguration {CONFIGURATION}",
        "'@configuration_name'",
    ),
    "targets": (
        "elbv2:CreateTargetGroup Name=@targets_name Protocol=TCP Port=80 VpcId=@default_vpc",
        "TargetGroups[0].TargetGroupArn",
    ),
    "balanced": (f"autoscaling:AttachLoadBalancerTargetGroups {BALANCED}", ""),
    "refresh": (
        "autoscaling:StartInstanceRefresh AutoScalingGroupName=@fleet",
        "InstanceRefreshId",
    ),
    "prepared": (
        "CreateNetworkInterface SubnetId=@subnet",
        "NetworkInterface.NetworkInterfaceId",
    ),
    "fleet_tag": (f"autoscaling:CreateOrUpdateTags {FLEET_TAG}", ""),
    "policy": (f"autoscaling:PutScalingPolicy {POLICY}", "PolicyARN"),
}

# The requests and queries whose results together describe a resource.
VIEWS = {
    "launched": {
        "DescribeInstances InstanceIds=@launched": f"merge({INSTANCE}, {{Count: length(Reservations[0].Instances)}})",
        "DescribeInstanceCreditSpecifications InstanceIds=@launched": "{CreditSpecification: InstanceCreditSpecifications}",
        "DescribeVolumes Filters.Name=attachment.instance-id Filters.Values=@launched": "{Mapped: Volumes[?Attachments[0].Device != '/dev/xvda']}",
        "DescribeTags": "{AllTags: Tags[?contains(['@launched', '@root', '@port'], ResourceId)]}",
        **{
            f"DescribeInstanceAttribute InstanceId=@launched Attribute={it[0].lower()}{it[1:]}": f"{{{it}: {it}.Value}}"
            for it in (
                "UserData",
                "DisableApiStop",
                "DisableApiTermination",
                "InstanceInitiatedShutdownBehavior",
            )
        },
    },
    "template": {
        "DescribeLaunchTemplates LaunchTemplateIds=@template": "LaunchTemplates[0]",
        "DescribeLaunchTemplateVersions LaunchTemplateId=@template Versions=$Latest": "LaunchTemplateVersions[0]",
    },
    "copy": {"DescribeImages ImageIds=@copy": "Images[0]"},
    "own_image": {"DescribeImages ImageIds=@own_image": "Images[0]"},
    "key": {"DescribeKeyPairs KeyPairIds=@key IncludePublicKey=true": "KeyPairs[0]"},
    "vpc": {
        "DescribeVpcs VpcIds=@vpc": "Vpcs[0]",
        **{
            f"DescribeVpcAttribute VpcId=@vpc Attribute=enable{it}": "@"
            for it in ("DnsSupport", "DnsHostnames", "NetworkAddressUsageMetrics")
        },
    },
    "subnet": {"DescribeSubnets SubnetIds=@subnet": "Subnets[0]"},
    "gateway": {
        "DescribeInternetGateways InternetGatewayIds=@gateway": "InternetGateways[0]"
    },
    "table": {"DescribeRouteTables RouteTableIds=@table": "RouteTables[0]"},
    "other_table": {"DescribeRouteTables RouteTableIds=@other_table": "RouteTables[0]"},
    "nat": {"DescribeNatGateways NatGatewayIds=@nat": "NatGateways[0]"},
    "acl": {
        "DescribeNetworkAcls NetworkAclIds=@acl": "NetworkAcls[0] | merge(@, {Entries: Entries[?RuleNumber == `7`]})"
    },
    "list": {
        "DescribeManagedPrefixLists PrefixListIds=@list": "PrefixLists[0]",
        "GetManagedPrefixListEntries PrefixListId=@list": "@",
    },
    "group": {
        "DescribeSecurityGroups GroupIds=@group": "SecurityGroups[0]",
        "DescribeSecurityGroupRules Filters.Name=group-id Filters.Values=@group": "{Rules: SecurityGroupRules[?CidrIpv4 != '0.0.0.0/0']}",
    },
    "ingress": {
        "DescribeSecurityGroupRules SecurityGroupRuleIds=@ingress": "SecurityGroupRules[0]"
    },
    "port": {
        "DescribeNetworkInterfaces NetworkInterfaceIds=@port": "NetworkInterfaces[0]"
    },
    "address": {"DescribeAddresses AllocationIds=@address": "Addresses[0]"},
    "volume": {"DescribeVolumes VolumeIds=@volume": "Volumes[0]"},
    "new_snapshot": {"DescribeSnapshots SnapshotIds=@snapshot": "Snapshots[0]"},
    "fleet": {
        "autoscaling:DescribeAutoScalingGroups AutoScalingGroupNames=@fleet": "AutoScalingGroups[0]"
    },
    "configuration": {
        "autoscaling:DescribeLaunchConfigurations LaunchConfigurationNames=@configuration": "LaunchConfigurations[0]"
    },
    "refresh": {
        "autoscaling:DescribeInstanceRefreshes AutoScalingGroupName=@fleet": "InstanceRefreshes[0]"
    },
    "prepared": {
        "DescribeNetworkInterfaces NetworkInterfaceIds=@prepared": "NetworkInterfaces[0]"
    },
    "policy": {
        "autoscaling:DescribePolicies AutoScalingGroupName=@fleet": "ScalingPolicies[0]"
    },
}

# For each structure that an answer had, the members that none had.
NEVER_SENT: dict[str, set[str]] = {}


def parse(words: str) -> dict[str, str]:
    return {it.partition("=")[0]: it.partition("=")[2] for it in words.split()}


class World:
    """A new project."""

    def __init__(self) -> None:
        sizes = "--vcpus=1000", "--memory-mib=500000", "--disk-mib=5000000"
        self.tenant = Tenant("--addresses=100", "--instances=500", *sizes)
        self.clients = {"ec2": self.tenant.ec2}
        self.known = {"zone": SIMULATED}
        self.lacks_required: set[str] = set()

    def forget(self) -> None:
        """Later requests get new resources, except those that are slow and never change."""
        lasting = ("zone", "account", "image", "real")
        self.known = {k: v for k, v in self.known.items() if k.startswith(lasting)}

    def close(self) -> None:
        if "real_launched" in self.known:
            self.ask("TerminateInstances InstanceIds=@real_launched Force=true")

    def operation(self, action: str) -> tuple[Any, Callable[..., Any]]:
        service, _, name = action.rpartition(":")
        service = service or "ec2"
        if service not in self.clients:
            self.clients[service] = client(self.tenant.settings, service)
        own = self.clients[service]
        return own.meta.service_model.operation_model(name), getattr(
            own, xform_name(name)
        )

    def make(self, name: str) -> str:
        if name.endswith("_name"):
            return f"name-{next(NUMBERS)}"
        if name == "own_image":
            return self.tenant.windows_image()
        request, query = RESOURCES[name]
        try:
            if "Describe" in request:
                return str(until(lambda: self.ask(request, query), name))
            return str(self.ask(request, query))
        except ClientError as error:
            # It must not pass for the refusal of the request that needs the resource.
            raise AssertionError(f"cannot make @{name}: {error}") from None

    def fill(self, text: str) -> str:
        def resource(found: re.Match[str]) -> str:
            if found[1] not in self.known:
                self.known[found[1]] = self.make(found[1])
            return self.known[found[1]]

        return re.sub(r"@([a-z_]+)", resource, text)

    def prepare(self, request: dict[str, str]) -> dict[str, str]:
        self.fill(" ".join(request))
        return {path: self.fill(it) for path, it in request.items() if path[0] != "@"}

    def search(self, query: str, data: Any) -> Any:
        return jmespath.search(self.fill(query or "@"), data)

    def send(self, action: str, request: dict[str, str]) -> Any:
        model, call = self.operation(action)
        try:
            answer = call(**nested(model.input_shape, self.prepare(request)))
        except ClientError as error:
            if error.response["Error"]["Code"] != "RequestLimitExceeded":
                raise
            time.sleep(0.5)
            return self.send(action, request)
        del answer["ResponseMetadata"]
        if model.output_shape:
            for shape, data in structures(model.output_shape, answer):
                name = f"{model.service_model.service_name} {shape.name}"
                NEVER_SENT.setdefault(name, set(shape.members)).difference_update(data)
                absent = set(shape.required_members) - set(data)
                self.lacks_required |= {f"{name}.{it}" for it in absent}
        return answer

    def ask(self, request: str, query: str = "") -> Any:
        action, _, words = request.partition(" ")
        return self.search(query, self.send(action, parse(words)))

    def describe(self, view: str) -> dict[str, Any]:
        """Empty if the resource does not exist."""
        found: dict[str, Any] = {}
        for request, query in VIEWS[view].items():
            try:
                found |= self.ask(request, query) or {}
            except ClientError as error:
                if "NotFound" not in error.response["Error"]["Code"]:
                    raise AssertionError(f"cannot describe @{view}: {error}") from None
                break
        return found
