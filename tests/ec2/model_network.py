"""The baselines of tags, networks, security groups and addresses."""

from model_rules import Baseline, attribute, creation, deletion, listing
from model_world import ENTRY, PEERS, PORTS, ROUTE, TAG

PAIR = "InternetGatewayId=@gateway VpcId=@vpc"
IPAM = "-CidrBlock Ipv4IpamPoolId=ipam-pool-0123456789abcdef Ipv4NetmaskLength=24"
DESTINATIONS = [
    "DestinationCidrBlock=192.0.2.0/24",
    "-DestinationCidrBlock DestinationPrefixListId=@list",
]
IPV6_DESTINATION = "-DestinationCidrBlock DestinationIpv6CidrBlock=::/0"
TARGETS = [
    "-GatewayId NatGatewayId=@nat",
    "-GatewayId InstanceId=@launched",
    "-GatewayId NetworkInterfaceId=@port",
]
IN_ROUTES = "=Routes RouteTableId=RouteTableId"
IN_ENTRIES = "=Entries NetworkAclId=NetworkAclId"
RANGES = ["CidrBlock=192.0.2.0/24", "-CidrBlock Ipv6CidrBlock=::/0"]
BY_NAME = "-GroupId GroupName=@group_name @group"
BY_IP = "-AllocationId PublicIp=@public_ip"
RULE = "SecurityGroupRules.SecurityGroupRule"


def rules(verb: str, way: str) -> Baseline:
    own = "IpPermissions" if way == "Ingress" else "IpPermissionsEgress"
    text, rule = "Old" if verb == "Revoke" else "New", f"@{way.lower()}"
    each = [f"{PORTS} {at}.{it} {at}.Description={text}" for at, it in PEERS.items()]
    flat = "IpProtocol=tcp FromPort=80 ToPort=81"
    others = [
        *each[1:],
        f"{PORTS} IpPermissions.UserIdGroupPairs.GroupName=@peer_name @peer",
    ]
    if verb == "Update":
        at = "SecurityGroupRuleDescriptions"
        others.append(f"{at}.SecurityGroupRuleId={rule} {at}.Description=New")
    else:
        others.append(f"{flat} CidrIp=192.0.2.0/24")
        others.append(f"{flat} SourceSecurityGroupName=@peer_name @peer")
    if verb == "Revoke":
        others.append(f"SecurityGroupRuleIds={rule}")
    has_peer = f"{own}[].UserIdGroupPairs[] | [?GroupId == '@peer']"
    return Baseline(
        f"GroupId=@group {each[0]} {'' if verb == 'Authorize' else rule}",
        "group",
        [BY_NAME, *(f"-IpPermissions {it}" for it in others)],
        f"""=Rules GroupName=GroupName IpPermissions={own} CidrIp=Rules.CidrIpv4
        SecurityGroupRuleIds=Rules.SecurityGroupRuleId SecurityGroupRuleDescriptions=Rules
        TagSpecifications.Tags=Rules.Tags""",
        {
            "SourceSecurityGroupName": has_peer,
            "IpPermissions.UserIdGroupPairs.GroupName": has_peer,
        },
        tags="security-group-rule" if verb == "Authorize" else "",
        then="length(Rules) == `3`" if verb == "Revoke" else "",
        removes=verb == "Revoke",
    )


BASELINES = {
    "CreateTags": Baseline(f"Resources=@vpc {TAG}", "vpc", moved="Resources=VpcId"),
    "DeleteTags": Baseline(
        f"Resources=@vpc {TAG} @tag",
        "vpc",
        moved="Resources=VpcId",
        then="!Tags",
        removes=True,
    ),
    "DescribeTags": Baseline("@tag"),
    "CreateVpc": Baseline(
        "CidrBlock=10.9.0.0/16",
        "vpc",
        [IPAM, "CidrBlock=100.64.0.0/16", "CidrBlock=198.51.100.0/24"],
        shows={
            "AmazonProvidedIpv6CidrBlock": "!Ipv6CidrBlockAssociationSet != `@value`"
        },
        creates=True,
        tags="vpc",
    ),
    "DescribeVpcs": listing("Vpcs", "VpcIds=@vpc"),
    "DescribeVpcAttribute": attribute("VpcId=@vpc Attribute=enableDnsSupport"),
    "ModifyVpcAttribute": Baseline("VpcId=@vpc", "vpc", repeats=True),
    "DeleteVpc": deletion("VpcId=@vpc", "vpc"),
    "CreateSubnet": creation(
        "VpcId=@vpc CidrBlock=10.9.1.0/24",
        "subnet",
        "subnet",
        IPAM,
        "AvailabilityZone=zone-1",
        "AvailabilityZoneId=zone-1",
    ),
    "DescribeSubnets": listing("Subnets", "SubnetIds=@subnet"),
    "ModifySubnetAttribute": Baseline(
        "SubnetId=@subnet",
        "subnet",
        moved="""PrivateDnsHostnameTypeOnLaunch=PrivateDnsNameOptionsOnLaunch.HostnameType
        EnableResourceNameDnsARecordOnLaunch=PrivateDnsNameOptionsOnLaunch.EnableResourceNameDnsARecord
        EnableResourceNameDnsAAAARecordOnLaunch=PrivateDnsNameOptionsOnLaunch.EnableResourceNameDnsAAAARecord""",
        repeats=True,
    ),
    "DeleteSubnet": deletion("SubnetId=@subnet", "subnet"),
    "CreateInternetGateway": creation("", "gateway", "internet-gateway"),
    "DescribeInternetGateways": listing(
        "InternetGateways", "InternetGatewayIds=@gateway"
    ),
    "AttachInternetGateway": Baseline(PAIR, "gateway", moved="VpcId=Attachments.VpcId"),
    "DetachInternetGateway": Baseline(
        f"{PAIR} @online",
        "gateway",
        moved="VpcId=Attachments.VpcId",
        then="!Attachments",
        removes=True,
    ),
    "DeleteInternetGateway": deletion("InternetGatewayId=@gateway", "gateway"),
    "CreateRouteTable": creation(
        "VpcId=@vpc", "table", "route-table", moved="ClientToken=Answer.ClientToken"
    ),
    "DescribeRouteTables": listing(
        "RouteTables", "RouteTableIds=@table", needs="@nat_route @routed"
    ),
    "DeleteRouteTable": deletion("RouteTableId=@table", "table"),
    "CreateRoute": Baseline(
        f"{ROUTE} GatewayId=@gateway @online",
        "table",
        [*DESTINATIONS, IPV6_DESTINATION, *TARGETS],
        IN_ROUTES,
    ),
    "ReplaceRoute": Baseline(
        f"{ROUTE} GatewayId=@gateway @nat_route",
        "table",
        [*DESTINATIONS, f"{IPV6_DESTINATION} @dual_stack_route", *TARGETS],
        IN_ROUTES,
        repeats=True,
    ),
    "DeleteRoute": Baseline(
        f"{ROUTE} @route",
        "table",
        [*DESTINATIONS, f"{IPV6_DESTINATION} -@route @dual_stack_route"],
        IN_ROUTES,
        # An earlier probe may have left the table's IPv4 route.
        then="length(Routes) == `1` || (Request.DestinationIpv6CidrBlock"
        " && length(Routes[?DestinationIpv6CidrBlock]) == `0`)",
        removes=True,
    ),
    "AssociateRouteTable": Baseline(
        "RouteTableId=@table SubnetId=@subnet",
        "table",
        ["-SubnetId GatewayId=@gateway @online"],
        "=Associations",
    ),
    "ReplaceRouteTableAssociation": Baseline(
        "AssociationId=@routed RouteTableId=@table",
        "table",
        moved="=Associations",
        shows={
            "AssociationId": "Associations[0].RouteTableAssociationId == Answer.NewAssociationId"
        },
    ),
    "DisassociateRouteTable": Baseline(
        "AssociationId=@routed",
        "other_table",
        moved="AssociationId=Associations.RouteTableAssociationId",
        then="!Associations",
        removes=True,
    ),
    "CreateNatGateway": creation(
        "SubnetId=@subnet AllocationId=@address @online",
        "nat",
        "natgateway",
        "AvailabilityMode=zonal",
        "-SubnetId -AllocationId VpcId=@vpc AvailabilityMode=regional",
        "PrivateIpAddress=10.9.1.10",
        moved="AllocationId=NatGatewayAddresses.AllocationId ClientToken=Answer.ClientToken",
    ),
    "DescribeNatGateways": listing("NatGateways", "NatGatewayIds=@nat"),
    "DeleteNatGateway": deletion("NatGatewayId=@nat", "nat"),
    "DescribeNetworkAcls": listing("NetworkAcls", "NetworkAclIds=@acl"),
    "CreateNetworkAclEntry": Baseline(
        f"{ENTRY} Egress=false", "acl", RANGES, IN_ENTRIES
    ),
    "ReplaceNetworkAclEntry": Baseline(
        f"{ENTRY} Egress=false @entries", "acl", RANGES, IN_ENTRIES
    ),
    "DeleteNetworkAclEntry": Baseline(
        "NetworkAclId=@acl RuleNumber=7 Egress=false @entries",
        "acl",
        moved=IN_ENTRIES,
        then="Entries[].Egress == [!(Request.Egress)]",
        removes=True,
    ),
    "ReplaceNetworkAclAssociation": Baseline(
        "AssociationId=@acl_association NetworkAclId=@acl",
        "acl",
        shows={
            "AssociationId": "Associations[0].NetworkAclAssociationId == Answer.NewAssociationId"
        },
    ),
    "CreateManagedPrefixList": creation(
        "PrefixListName=@new_name MaxEntries=3 AddressFamily=IPv4",
        "list",
        "prefix-list",
        "Entries.Cidr=10.1.0.0/16",
        "AddressFamily=IPv6 Entries.Cidr=2001:db8::/32",
    ),
    "DescribeManagedPrefixLists": listing("PrefixLists", "PrefixListIds=@list"),
    "GetManagedPrefixListEntries": Baseline(
        "PrefixListId=@list",
        shows=dict.fromkeys(
            ["PrefixListId", "TargetVersion"], "Entries[0].Cidr == '10.1.0.0/16'"
        ),
    ),
    "ModifyManagedPrefixList": Baseline(
        "PrefixListId=@list",
        "list",
        [
            "CurrentVersion=1 AddEntries.Cidr=10.2.0.0/16",
            "CurrentVersion=1 RemoveEntries.Cidr=10.1.0.0/16",
        ],
        "AddEntries=Entries",
        {"CurrentVersion": "Version == `2`", "RemoveEntries.Cidr": "Entries == `[]`"},
    ),
    "DeleteManagedPrefixList": deletion("PrefixListId=@list", "list"),
    "CreateSecurityGroup": creation(
        "GroupName=@new_name Description=New", "group", "security-group", "VpcId=@vpc"
    ),
    "DescribeSecurityGroups": listing(
        "SecurityGroups",
        "GroupIds=@group",
        "GroupNames=@group_name",
        needs="@ingress @egress",
    ),
    "DeleteSecurityGroup": deletion("GroupId=@group", "group", BY_NAME),
    "AuthorizeSecurityGroupIngress": rules("Authorize", "Ingress"),
    "AuthorizeSecurityGroupEgress": rules("Authorize", "Egress"),
    "RevokeSecurityGroupIngress": rules("Revoke", "Ingress"),
    "RevokeSecurityGroupEgress": rules("Revoke", "Egress"),
    "UpdateSecurityGroupRuleDescriptionsIngress": rules("Update", "Ingress"),
    "UpdateSecurityGroupRuleDescriptionsEgress": rules("Update", "Egress"),
    "DescribeSecurityGroupRules": listing(
        "SecurityGroupRules", "SecurityGroupRuleIds=@ingress"
    ),
    "ModifySecurityGroupRules": Baseline(
        f"""GroupId=@group {RULE}Id=@ingress {RULE}.IpProtocol=udp {RULE}.FromPort=53
        {RULE}.ToPort=54 {RULE}.CidrIpv4=10.3.0.0/16""",
        "ingress",
        [
            f"-{RULE}.CidrIpv4 {RULE}.{it}"
            for it in ("CidrIpv6=::/0", "PrefixListId=@list", "ReferencedGroupId=@peer")
        ],
        f"SecurityGroupRules= {RULE}= {RULE}.ReferencedGroupId=ReferencedGroupInfo.GroupId",
    ),
    "DescribeVpcEndpoints": Baseline(),
    "DescribeNetworkInterfaces": listing(
        "NetworkInterfaces", "NetworkInterfaceIds=@port", needs="@association"
    ),
    "CreateNetworkInterface": Baseline(
        "SubnetId=@subnet",
        "prepared",
        ["PrivateIpAddress=10.9.1.10", "PrivateIpAddresses.PrivateIpAddress=10.9.1.10"],
        "Groups=Groups.GroupId TagSpecifications.Tags=TagSet",
        {
            "Ipv6AddressCount": "length(Ipv6Addresses) == `@value`",
            "EnablePrimaryIpv6": "(length(Ipv6Addresses) > `0`) == `@value`",
        },
        creates=True,
        tags="network-interface",
    ),
    "DeleteNetworkInterface": deletion("NetworkInterfaceId=@prepared", "prepared"),
    "ModifyNetworkInterfaceAttribute": Baseline(
        "NetworkInterfaceId=@port", "port", moved="Groups=Groups.GroupId", repeats=True
    ),
    # EC2 too answers `standard` with an address for VPCs.
    "AllocateAddress": Baseline(
        "",
        "address",
        shows={"Domain": "Domain == 'vpc'"},
        creates=True,
        tags="elastic-ip",
    ),
    "DescribeAddresses": listing(
        "Addresses",
        "AllocationIds=@address",
        "PublicIps=@public_ip",
        needs="@association",
    ),
    "DescribeAddressesAttribute": listing("Addresses", "AllocationIds=@address"),
    "AssociateAddress": Baseline(
        "AllocationId=@address InstanceId=@instance",
        "address",
        [BY_IP, "-InstanceId NetworkInterfaceId=@port", "PrivateIpAddress=@private_ip"],
        then="AssociationId",
    ),
    "DisassociateAddress": Baseline(
        "AssociationId=@association",
        "address",
        ["-AssociationId PublicIp=@public_ip @association"],
        then="!AssociationId",
        removes=True,
    ),
    "ReleaseAddress": deletion("AllocationId=@address", "address", BY_IP),
}
