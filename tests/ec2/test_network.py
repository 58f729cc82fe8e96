"""VPCs, subnets, gateways, route tables, security groups, interfaces and addresses."""

from tenant import SIMULATED, Case, tcp, where


class Network(Case):
    def test_vpcs_and_subnets(self) -> None:
        ec2, vpc = self.ec2, self.vpc()
        self.wait("vpc_exists", VpcIds=[vpc])
        self.wait("vpc_available", VpcIds=[vpc])
        inside = where({"vpc-id": vpc})
        self.has(
            self.one("vpcs", Filters=inside), CidrBlock="10.9.0.0/16", IsDefault=False
        )
        self.assertEqual(ec2.describe_subnets(Filters=inside)["Subnets"], [])
        self.has(self.one("security_groups", Filters=inside), GroupName="default")
        self.has(self.one("route_tables", Filters=inside)["Associations"][0], Main=True)
        ec2.modify_vpc_attribute(VpcId=vpc, EnableDnsHostnames={"Value": True})
        attribute = ec2.describe_vpc_attribute(
            VpcId=vpc, Attribute="enableDnsHostnames"
        )
        self.has(attribute, EnableDnsHostnames={"Value": True})

        subnet = self.subnet(vpc)
        self.wait("subnet_available", SubnetIds=[subnet])
        for code, cidr in [("Conflict", "10.9.1.128/25"), ("Range", "10.8.0.0/24")]:
            self.refused(
                f"InvalidSubnet.{code}", ec2.create_subnet, VpcId=vpc, CidrBlock=cidr
            )
        self.refused("InvalidVpc.Range", ec2.create_vpc, CidrBlock="10.0.0.0/8")
        ec2.modify_subnet_attribute(
            SubnetId=subnet, MapPublicIpOnLaunch={"Value": True}
        )
        shown = self.one("subnets", Filters=inside)
        self.has(shown, AvailabilityZone=SIMULATED, MapPublicIpOnLaunch=True)
        gateway = {"InternetGatewayId": self.gateway(), "VpcId": vpc}
        ec2.attach_internet_gateway(**gateway)
        ids = self.launch(SubnetId=subnet, PrivateIpAddress="10.9.1.10", Placement={})
        shown = self.instance(ids[0])
        self.has(shown, VpcId=vpc, SubnetId=subnet, PrivateIpAddress="10.9.1.10")
        self.has(shown["Placement"], AvailabilityZone=SIMULATED)
        self.assertIn("PublicIpAddress", shown)
        # The address of a launch is not an elastic one.
        self.assertEqual(ec2.describe_addresses()["Addresses"], [])

        self.refused("DependencyViolation", ec2.delete_subnet, SubnetId=subnet)
        self.refused("DependencyViolation", ec2.delete_vpc, VpcId=vpc)
        ec2.terminate_instances(InstanceIds=ids)
        self.wait("instance_terminated", InstanceIds=ids)
        ec2.detach_internet_gateway(**gateway)
        ec2.delete_subnet(SubnetId=subnet)
        ec2.delete_vpc(VpcId=vpc)
        self.has(self.one("vpcs"), IsDefault=True)

    def test_gateways_and_routes(self) -> None:
        ec2, vpc, gateway = self.ec2, self.vpc(), self.gateway()
        subnet, table = self.subnet(vpc), self.table(vpc)
        self.wait("internet_gateway_exists", InternetGatewayIds=[gateway])
        pair = {"InternetGatewayId": gateway, "VpcId": vpc}
        self.refused("Gateway.NotAttached", ec2.detach_internet_gateway, **pair)
        ec2.attach_internet_gateway(**pair)
        self.refused(
            "Resource.AlreadyAssociated",
            ec2.attach_internet_gateway,
            InternetGatewayId=self.gateway(),
            VpcId=vpc,
        )
        shown = self.one("internet_gateways", Filters=where({"attachment.vpc-id": vpc}))
        self.has(
            shown,
            InternetGatewayId=gateway,
            Attachments=[{"State": "available", "VpcId": vpc}],
        )

        route = {"RouteTableId": table, "DestinationCidrBlock": "0.0.0.0/0"}
        ec2.create_route(GatewayId=gateway, **route)
        answer = ec2.associate_route_table(RouteTableId=table, SubnetId=subnet)
        shown = self.one(
            "route_tables", Filters=where({"association.subnet-id": subnet})
        )
        routes = {it["DestinationCidrBlock"]: it["GatewayId"] for it in shown["Routes"]}
        self.assertEqual(routes, {"10.9.0.0/16": "local", "0.0.0.0/0": gateway})
        self.refused("DependencyViolation", ec2.delete_route_table, RouteTableId=table)
        self.refused(
            "DependencyViolation",
            ec2.delete_internet_gateway,
            InternetGatewayId=gateway,
        )
        ec2.delete_route(**route)
        self.refused("InvalidRoute.NotFound", ec2.delete_route, **route)
        self.refused(
            "UnsupportedOperation",
            ec2.create_route,
            RouteTableId=table,
            DestinationCidrBlock="192.0.2.0/24",
            GatewayId=gateway,
        )
        ec2.disassociate_route_table(AssociationId=answer["AssociationId"])
        self.refused(
            "InvalidAssociationID.NotFound",
            ec2.disassociate_route_table,
            AssociationId=answer["AssociationId"],
        )
        ec2.delete_route_table(RouteTableId=table)
        ec2.detach_internet_gateway(**pair)
        ec2.delete_internet_gateway(InternetGatewayId=gateway)
        self.refused(
            "InvalidInternetGatewayID.NotFound",
            ec2.describe_internet_gateways,
            InternetGatewayIds=[gateway],
        )

    def test_security_group_rules(self) -> None:
        ec2, vpc = self.ec2, self.vpc()
        web, db = self.group("Web servers", VpcId=vpc), self.group("db", VpcId=vpc)
        self.wait("security_group_exists", GroupIds=[web])
        self.refused(
            "InvalidGroup.Duplicate",
            ec2.create_security_group,
            GroupName="db",
            Description="Again",
            VpcId=vpc,
        )
        # Names are unique only within a VPC.
        self.group("db")
        allow = ec2.authorize_security_group_ingress
        https = tcp(443, Description="From everywhere")
        ping = {**tcp(8, "10.0.0.0/8"), "IpProtocol": "icmp", "ToPort": -1}
        added = allow(GroupId=web, IpPermissions=[https, ping])["SecurityGroupRules"]
        self.refused(
            "InvalidPermission.Duplicate",
            allow,
            GroupId=web,
            IpPermissions=[tcp(80), tcp(443)],
        )
        shown = self.one("security_groups", GroupIds=[web])
        self.has(shown, GroupName="Web servers", Description="A group", VpcId=vpc)
        found = [{key: it[key] for key in https} for it in shown["IpPermissions"]]
        self.assertCountEqual(found, [https, ping])

        (rule,) = (it["SecurityGroupRuleId"] for it in added if it["FromPort"] == 443)
        changed = {
            "IpProtocol": "udp",
            "FromPort": 53,
            "ToPort": 54,
            "CidrIpv4": "10.1.0.0/16",
        }
        ec2.modify_security_group_rules(
            GroupId=web,
            SecurityGroupRules=[
                {"SecurityGroupRuleId": rule, "SecurityGroupRule": changed}
            ],
        )
        self.has(
            self.one("security_group_rules", SecurityGroupRuleIds=[rule]),
            IsEgress=False,
            **changed,
        )
        ec2.revoke_security_group_ingress(GroupId=web, SecurityGroupRuleIds=[rule])
        ec2.revoke_security_group_ingress(GroupId=web, IpPermissions=[ping])
        everything = {"IpProtocol": "-1", "IpRanges": [{"CidrIp": "0.0.0.0/0"}]}
        ec2.revoke_security_group_egress(GroupId=web, IpPermissions=[everything])
        self.has(
            self.one("security_groups", GroupIds=[web]),
            IpPermissions=[],
            IpPermissionsEgress=[],
        )
        self.refused(
            "InvalidPermission.NotFound",
            ec2.revoke_security_group_ingress,
            GroupId=web,
            IpPermissions=[ping],
        )

        allow(
            GroupId=db,
            IpPermissions=[
                {"IpProtocol": "-1", "UserIdGroupPairs": [{"GroupId": web}]}
            ],
        )
        self.refused("DependencyViolation", ec2.delete_security_group, GroupId=web)
        ec2.delete_security_group(GroupId=db)
        ec2.delete_security_group(GroupId=web)
        default = self.one("security_groups", Filters=where({"vpc-id": vpc}))
        self.refused(
            "CannotDelete", ec2.delete_security_group, GroupId=default["GroupId"]
        )

    def test_a_refused_address_of_a_prepared_interface_stays(self) -> None:
        ec2, vpc, (server,) = self.ec2, self.vpc(), self.launch()
        made = ec2.create_network_interface(SubnetId=self.subnet(vpc))
        port = {"NetworkInterfaceId": made["NetworkInterface"]["NetworkInterfaceId"]}
        busy = ec2.allocate_address(Domain="vpc")
        ec2.associate_address(InstanceId=server, AllocationId=busy["AllocationId"])
        move = {"AllocationId": busy["AllocationId"], **port}
        self.refused("Gateway.NotAttached", ec2.associate_address, **move)

        ec2.attach_internet_gateway(InternetGatewayId=self.gateway(), VpcId=vpc)
        free = ec2.allocate_address(Domain="vpc")
        ec2.associate_address(AllocationId=free["AllocationId"], **port)
        self.refused("Resource.AlreadyAssociated", ec2.associate_address, **move)
        self.has(self.instance(server), PublicIpAddress=busy["PublicIp"])

    def test_interfaces_and_addresses(self) -> None:
        ec2, (first, second), group = self.ec2, self.launch(2), self.group("web")
        attached = where({"attachment.instance-id": first})
        port = self.one("network_interfaces", Filters=attached)["NetworkInterfaceId"]
        self.has(self.instance(first)["NetworkInterfaces"][0], NetworkInterfaceId=port)
        ec2.modify_network_interface_attribute(NetworkInterfaceId=port, Groups=[group])
        self.has(
            self.instance(first),
            SecurityGroups=[{"GroupId": group, "GroupName": "web"}],
        )
        self.refused("DependencyViolation", ec2.delete_security_group, GroupId=group)

        address = ec2.allocate_address(Domain="vpc")
        own = {"AllocationId": address["AllocationId"]}
        ec2.associate_address(InstanceId=first, **own)
        self.has(self.instance(first), PublicIpAddress=address["PublicIp"])
        self.refused(
            "Resource.AlreadyAssociated",
            ec2.associate_address,
            InstanceId=second,
            AllowReassociation=False,
            **own,
        )
        moved = ec2.associate_address(InstanceId=second, AllowReassociation=True, **own)
        shown = self.one("addresses", PublicIps=[address["PublicIp"]])
        self.has(shown, InstanceId=second, AssociationId=moved["AssociationId"], **own)
        self.refused("InvalidIPAddress.InUse", ec2.release_address, **own)
        ec2.disassociate_address(AssociationId=moved["AssociationId"])
        ec2.release_address(**own)
        self.assertEqual(ec2.describe_addresses()["Addresses"], [])

    def test_host_bits_are_cleared_and_icmp_takes_an_ipv6_range(self) -> None:
        self.refused(
            "UnsupportedOperation", self.ec2.create_vpc, CidrBlock="100.64.0.0/16"
        )
        made = self.ec2.create_vpc(CidrBlock="10.65.0.7/16")
        self.has(made["Vpc"], CidrBlock="10.65.0.0/16")
        group = self.group("web")
        ping = {
            "IpProtocol": "icmp",
            "FromPort": -1,
            "ToPort": -1,
            "Ipv6Ranges": [{"CidrIpv6": "::/0"}],
        }
        rules = {"GroupId": group, "IpPermissions": [ping, tcp(22, "192.0.2.7/24")]}
        self.ec2.authorize_security_group_ingress(**rules)
        icmp, ssh = self.one("security_groups", GroupIds=[group])["IpPermissions"]
        self.has(icmp, **ping)
        self.has(ssh, **tcp(22, "192.0.2.0/24"))
        self.ec2.revoke_security_group_ingress(**rules)
        self.has(self.one("security_groups", GroupIds=[group]), IpPermissions=[])

    def test_the_default_acl_allows_everything_and_refuses_restrictions(self) -> None:
        ec2, vpc = self.ec2, self.vpc()
        own = where({"association.subnet-id": self.subnet(vpc), "default": "true"})
        acl = self.one("network_acls", Filters=own)
        self.has(acl, VpcId=vpc, IsDefault=True)
        key = {"RuleNumber": 100, "Egress": False}
        entry = {
            "Protocol": "-1",
            "RuleAction": "allow",
            "CidrBlock": "0.0.0.0/0",
            **key,
        }
        self.assertIn(entry, acl["Entries"])
        self.assertIn(entry | {"Egress": True}, acl["Entries"])
        create, one = (
            ec2.create_network_acl_entry,
            {"NetworkAclId": acl["NetworkAclId"]},
        )
        self.refused("NetworkAclEntryAlreadyExists", create, **one, **entry)
        ec2.delete_network_acl_entry(**one, **key)
        self.assertNotIn(entry, self.one("network_acls", Filters=own)["Entries"])
        for narrow in [
            {"RuleAction": "deny"},
            {"Protocol": "50"},
            {"CidrBlock": "10.0.0.0/8"},
        ]:
            self.refused("UnsupportedOperation", create, **one, **(entry | narrow))
        create(**one, **entry)
        self.assertCountEqual(
            self.one("network_acls", Filters=own)["Entries"], acl["Entries"]
        )

    def test_nat_gateways(self) -> None:
        ec2, vpc, gateway = self.ec2, self.vpc(), self.gateway()
        subnet, public, private = self.subnet(vpc), self.table(vpc), self.table(vpc)
        everywhere = {"DestinationCidrBlock": "0.0.0.0/0"}
        ec2.attach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
        ec2.create_route(RouteTableId=public, GatewayId=gateway, **everywhere)
        ec2.associate_route_table(RouteTableId=public, SubnetId=subnet)
        address = ec2.allocate_address()
        own = {"AllocationId": address["AllocationId"]}
        nat = ec2.create_nat_gateway(SubnetId=subnet, **own)["NatGateway"][
            "NatGatewayId"
        ]
        self.wait("nat_gateway_available", NatGatewayIds=[nat])
        shown = self.one("nat_gateways", Filters=where({"vpc-id": vpc}))
        self.has(shown["NatGatewayAddresses"][0], PublicIp=address["PublicIp"], **own)
        ec2.create_route(RouteTableId=private, NatGatewayId=nat, **everywhere)
        table = self.one("route_tables", Filters=where({"route.nat-gateway-id": nat}))
        self.has(table["Routes"][-1], NatGatewayId=nat, GatewayId=None, State="active")
        self.refused(
            "Resource.AlreadyAssociated", ec2.create_nat_gateway, SubnetId=subnet, **own
        )
        self.refused("InvalidIPAddress.InUse", ec2.release_address, **own)
        self.refused("DependencyViolation", ec2.delete_subnet, SubnetId=subnet)
        ec2.delete_nat_gateway(NatGatewayId=nat)
        self.wait("nat_gateway_deleted", NatGatewayIds=[nat])
        table = self.one("route_tables", RouteTableIds=[private])
        self.has(table["Routes"][-1], NatGatewayId=nat, State="blackhole")
        ec2.release_address(**own)

    def test_prefix_lists(self) -> None:
        ec2, group = self.ec2, self.group("web")
        old, new = (
            [{"Cidr": "10.1.0.0/16"}],
            [{"Cidr": "10.2.0.0/16", "Description": "B"}],
        )
        made = ec2.create_managed_prefix_list(
            PrefixListName="Our offices",
            AddressFamily="IPv4",
            MaxEntries=1,
            Entries=old,
        )
        own = {"PrefixListId": made["PrefixList"]["PrefixListId"]}
        rule = {"IpProtocol": "-1", "PrefixListIds": [own]}
        ec2.authorize_security_group_ingress(GroupId=group, IpPermissions=[rule])
        modify, first = ec2.modify_managed_prefix_list, {"CurrentVersion": 1, **own}
        self.refused("PrefixListMaxEntriesExceeded", modify, AddEntries=new, **first)
        modify(AddEntries=new, RemoveEntries=old, **first)
        self.refused("PrefixListVersionMismatch", modify, AddEntries=new, **first)
        self.has(ec2.get_managed_prefix_list_entries(**own), Entries=new)
        self.has(
            self.one("managed_prefix_lists"), PrefixListName="Our offices", Version=2
        )
        (shown,) = self.one("security_groups", GroupIds=[group])["IpPermissions"]
        self.has(shown, IpRanges=[], **rule)
        self.refused("DependencyViolation", ec2.delete_managed_prefix_list, **own)
        ec2.revoke_security_group_ingress(GroupId=group, IpPermissions=[rule])
        ec2.delete_managed_prefix_list(**own)
        self.refused(
            "InvalidPrefixListID.NotFound", ec2.get_managed_prefix_list_entries, **own
        )
