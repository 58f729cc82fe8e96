"""What all resources share: tags, filters, pages, tokens, permissions and quotas."""

import json
import re
from typing import Any

from botocore.exceptions import ClientError
from tenant import (
    SIMULATED,
    Case,
    Tenant,
    client,
    operator,
    tagged,
    tags,
    tags_of,
    tcp,
    where,
)

# The suffix of `describe_`, the name of the id, and the code for a missing resource.
KINDS = {
    "instance": ("instances", "InstanceId", "InvalidInstanceID"),
    "vpc": ("vpcs", "VpcId", "InvalidVpcID"),
    "subnet": ("subnets", "SubnetId", "InvalidSubnetID"),
    "internet-gateway": (
        "internet_gateways",
        "InternetGatewayId",
        "InvalidInternetGatewayID",
    ),
    "route-table": ("route_tables", "RouteTableId", "InvalidRouteTableID"),
    "security-group": ("security_groups", "GroupId", "InvalidGroup"),
    "security-group-rule": (
        "security_group_rules",
        "SecurityGroupRuleId",
        "InvalidSecurityGroupRuleId",
    ),
    "network-interface": (
        "network_interfaces",
        "NetworkInterfaceId",
        "InvalidNetworkInterfaceID",
    ),
    "elastic-ip": ("addresses", "AllocationId", "InvalidAllocationID"),
    "volume": ("volumes", "VolumeId", "InvalidVolume"),
    "key-pair": ("key_pairs", "KeyPairId", "InvalidKeyPair"),
}


class Protocol(Case):
    def one_of_each(self, pairs: dict[str, str]) -> dict[str, str]:
        ec2, new = self.ec2, {kind: tagged(kind, pairs) for kind in KINDS}
        vpc = self.vpc(**new["vpc"])
        group = self.group("web", **new["security-group"])
        rule = ec2.authorize_security_group_ingress(
            GroupId=group, IpPermissions=[tcp(22)], **new["security-group-rule"]
        )
        both = [
            new[it]["TagSpecifications"][0] for it in ("instance", "network-interface")
        ]
        (instance,) = self.launch(TagSpecifications=both)
        key = ec2.create_key_pair(KeyName="key", KeyType="ed25519", **new["key-pair"])
        return {
            "instance": instance,
            "vpc": vpc,
            "subnet": self.subnet(vpc, **new["subnet"]),
            "internet-gateway": self.gateway(**new["internet-gateway"]),
            "route-table": self.table(vpc, **new["route-table"]),
            "security-group": group,
            "security-group-rule": rule["SecurityGroupRules"][0]["SecurityGroupRuleId"],
            "network-interface": self.instance(instance)["NetworkInterfaces"][0][
                "NetworkInterfaceId"
            ],
            "elastic-ip": ec2.allocate_address(**new["elastic-ip"])["AllocationId"],
            "volume": self.volume(**new["volume"]),
            "key-pair": key["KeyPairId"],
        }

    def changes_to(self, ids: dict[str, str]) -> list[tuple[str, str, dict[str, Any]]]:
        """Valid requests, each with the kind of resource that it names."""
        instances, vpc = {"InstanceIds": [ids["instance"]]}, {"VpcId": ids["vpc"]}
        group = {"GroupId": ids["security-group"]}
        return [
            ("instance", "stop_instances", instances),
            ("instance", "reboot_instances", instances),
            ("instance", "terminate_instances", instances),
            (
                "instance",
                "create_tags",
                {"Resources": [ids["instance"]], "Tags": tags({"a": "b"})},
            ),
            (
                "instance",
                "create_image",
                {"InstanceId": ids["instance"], "Name": "copy"},
            ),
            ("vpc", "create_subnet", {"CidrBlock": "10.9.2.0/24", **vpc}),
            ("vpc", "create_route_table", vpc),
            (
                "vpc",
                "create_security_group",
                {"GroupName": "g", "Description": "g", **vpc},
            ),
            ("subnet", "delete_subnet", {"SubnetId": ids["subnet"]}),
            ("subnet", "run_instances", self.launch_params(SubnetId=ids["subnet"])),
            (
                "internet-gateway",
                "delete_internet_gateway",
                {"InternetGatewayId": ids["internet-gateway"]},
            ),
            ("route-table", "delete_route_table", {"RouteTableId": ids["route-table"]}),
            (
                "security-group",
                "authorize_security_group_ingress",
                {"IpPermissions": [tcp(80)], **group},
            ),
            ("security-group", "delete_security_group", group),
            ("elastic-ip", "release_address", {"AllocationId": ids["elastic-ip"]}),
            ("volume", "delete_volume", {"VolumeId": ids["volume"]}),
        ]

    def test_tags_keep_markup_on_every_resource(self) -> None:
        markup = {
            '<b>a & "b"</b>': "</value></item>]]><!-- &amp; 'é' 100%+1",
            "old": "",
        }
        ids = self.one_of_each(markup)
        expected = {**markup, "team": "blue"}
        del expected["old"]
        resources = list(ids.values())
        self.ec2.create_tags(Resources=resources, Tags=tags({"team": "blue"}))
        # A tag is deleted only if its value matches, or if no value is given.
        self.ec2.delete_tags(
            Resources=resources, Tags=[{"Key": "old"}, *tags({"team": "red"})]
        )
        for kind, (plural, key, _) in KINDS.items():
            with self.subTest(kind):
                found = self.one(plural, Filters=where({"tag:team": "b*"}))
                found = found["Instances"][0] if kind == "instance" else found
                self.assertEqual((found[key], tags_of(found)), (ids[kind], expected))
        rows = self.ec2.describe_tags(Filters=where({"key": "team"}))["Tags"]
        self.assertEqual({it["ResourceType"]: it["ResourceId"] for it in rows}, ids)
        for code, pairs in [
            ("InvalidParameterValue", {"aws:name": "reserved"}),
            ("InvalidParameterValue", {"k" * 129: ""}),
            ("InvalidParameterValue", {"k": "v" * 257}),
            ("TagLimitExceeded", {f"k{number}": "" for number in range(49)}),
        ]:
            self.refused(
                code, self.ec2.create_tags, Resources=[ids["vpc"]], Tags=tags(pairs)
            )
        self.assertEqual(tags_of(self.one("vpcs", VpcIds=[ids["vpc"]])), expected)

    def test_other_projects_dry_runs_and_viewers_change_nothing(self) -> None:
        ids, other = self.one_of_each({"secret": "yes"}), Tenant()
        viewer = client(
            json.loads(
                operator(
                    "--project",
                    self.tenant.name,
                    "aws",
                    "env",
                    "--role=viewer",
                    "-ojson",
                )
            )
        )
        before = (self.tenant.changes(), other.changes())
        for kind, (plural, key, code) in KINDS.items():
            describe, own = f"describe_{plural}", {f"{key}s": [ids[kind]]}
            self.refused(f"{code}.NotFound", getattr(other.ec2, describe), **own)
            self.refused(
                "DryRunOperation", getattr(self.ec2, describe), 412, DryRun=True
            )
            with self.subTest(kind):
                self.assertNotIn(ids[kind], str(getattr(other.ec2, describe)()))
                self.assertIn(ids[kind], str(getattr(viewer, describe)(**own)))
        self.assertEqual(other.ec2.describe_tags()["Tags"], [])
        one = {"InstanceId": ids["instance"]}
        self.refused("InvalidInstanceID.NotFound", other.ec2.get_console_output, **one)
        user_data = {"Attribute": "userData", **one}
        self.refused(
            "InvalidInstanceID.NotFound",
            other.ec2.describe_instance_attribute,
            **user_data,
        )
        self.refused(
            "UnauthorizedOperation",
            viewer.describe_instance_attribute,
            403,
            **user_data,
        )
        for kind, call, params in self.changes_to(ids):
            self.refused(
                f"{KINDS[kind][2]}.NotFound", getattr(other.ec2, call), **params
            )
            self.refused(
                "DryRunOperation", getattr(self.ec2, call), 412, DryRun=True, **params
            )
            for is_dry in (False, True):
                self.refused(
                    "UnauthorizedOperation",
                    getattr(viewer, call),
                    403,
                    DryRun=is_dry,
                    **params,
                )
        self.assertEqual((self.tenant.changes(), other.changes()), before)

    def test_filters(self) -> None:
        def subnet(number: int, pairs: dict[str, str]) -> str:
            return self.subnet(vpc, number, **tagged("subnet", pairs))

        vpc = self.vpc()
        a = subnet(1, {"Name": "web-1", "tier": "front"})
        b = subnet(2, {"Name": "web-22", "tier": "back"})
        c = subnet(3, {"Name": "db*"})
        for filters, expected in [
            ({"tag:Name": "web-*"}, [a, b]),
            ({"tag:Name": "web-?"}, [a]),
            ({"tag:Name": "web-1,db\\*"}, [a, c]),
            ({"tag:Name": "web"}, []),
            ({"tag:Name": "WEB-1"}, []),
            ({"tag:Name": "web-*", "tag:tier": "back"}, [b]),
            ({"tag-key": "tier"}, [a, b]),
            ({"vpc-id": vpc, "cidr-block": "10.9.3.0/24"}, [c]),
        ]:
            with self.subTest(filters):
                found = self.ec2.describe_subnets(Filters=where(filters))["Subnets"]
                self.assertCountEqual([it["SubnetId"] for it in found], expected)
        for plural, _, _ in KINDS.values():
            describe = getattr(self.ec2, f"describe_{plural}")
            self.refused(
                "InvalidParameterValue", describe, Filters=where({"color": "red"})
            )

    def test_paginators(self) -> None:
        ec2, ids = self.ec2, self.launch(6, **tagged("instance", {"a": "b"}))
        for number in range(6):
            self.subnet(self.vpc(), number)
            self.gateway()
        queries = {
            plural: f"*[].{key}"
            for plural, key, _ in KINDS.values()
            if ec2.can_paginate(f"describe_{plural}")
        }
        queries |= {
            "instances": "Reservations[].Instances[].InstanceId",
            "instance_status": "InstanceStatuses[].InstanceId",
            "tags": "Tags[].ResourceId",
        }
        for plural, query in queries.items():
            with self.subTest(plural):
                paginator = ec2.get_paginator(f"describe_{plural}")
                whole = list(paginator.paginate().search(query))
                small = {"PaginationConfig": {"PageSize": 5}}
                self.assertGreater(len(whole), 5)
                self.assertGreater(len(list(paginator.paginate(**small))), 1)
                self.assertEqual(list(paginator.paginate(**small).search(query)), whole)
                self.assertEqual(len(set(whole)), len(whole))
        for size in (4, 1001):
            self.refused(
                "InvalidParameterValue", ec2.describe_instances, MaxResults=size
            )
        self.refused(
            "InvalidParameterCombination",
            ec2.describe_instances,
            MaxResults=5,
            InstanceIds=ids,
        )

    def test_client_tokens(self) -> None:
        ec2, token = self.ec2, {"ClientToken": "any text: 1"}
        ids = self.launch(2, **token)
        self.assertEqual(self.launch(2, **token), ids)
        self.has(self.instance(ids[0]), **token)
        self.refused(
            "IdempotentParameterMismatch",
            ec2.run_instances,
            **self.launch_params(1, **token),
        )
        self.assertEqual(len(self.tenant.json("list")["instances"]), 2)
        volume = self.volume(ClientToken="volume")
        self.assertEqual(self.volume(ClientToken="volume"), volume)
        self.refused(
            "IdempotentParameterMismatch",
            ec2.create_volume,
            AvailabilityZone=SIMULATED,
            Size=2,
            ClientToken="volume",
        )
        # A token belongs to its project.
        other = Tenant().ec2.run_instances(**self.launch_params(2, **token))
        self.assertNotIn(other["Instances"][0]["InstanceId"], ids)

    def test_the_audit_log_has_the_request_id(self) -> None:
        launched = self.ec2.run_instances(**self.launch_params())
        answers = [launched, self.ec2.allocate_address()]
        logged = {it["request_id"].replace("-", ""): it for it in self.tenant.changes()}
        for answer in answers:
            request = answer["ResponseMetadata"]["RequestId"].replace("-", "")
            self.assertIn(request, logged)
            self.assertIn("127.0.0.1", logged[request]["source"])

    def test_the_quota_applies(self) -> None:
        operator("project", "quota", self.tenant.name, "--instances", "2")
        run = self.ec2.run_instances
        self.refused("InstanceLimitExceeded", run, **self.launch_params(3))
        self.assertEqual(self.ec2.describe_instances()["Reservations"], [])
        self.assertEqual(len(self.launch(MaxCount=3)), 2)
        self.refused("InstanceLimitExceeded", run, **self.launch_params())

    def test_deleting_the_key_revokes_the_secret(self) -> None:
        self.one("vpcs")
        key = self.tenant.settings["AWS_ACCESS_KEY_ID"]
        operator("--project", self.tenant.name, "access-key", "delete", key)
        self.refused("AuthFailure", self.ec2.describe_vpcs, 401)
        self.refused("AuthFailure", self.ec2.describe_regions, 401)

    def test_unsupported_requests_change_nothing(self) -> None:
        ec2, before = self.ec2, self.tenant.changes()
        disk = {"DeviceName": "/dev/sdf", "Ebs": {"VolumeSize": 1, "Encrypted": True}}
        cases: list[tuple[Any, dict[str, Any]]] = [
            (ec2.attach_network_interface, {"DeviceIndex": 1}),
            (ec2.request_spot_instances, {}),
            (
                ec2.create_vpc,
                {"CidrBlock": "10.9.0.0/16", "AmazonProvidedIpv6CidrBlock": True},
            ),
            (
                ec2.create_volume,
                {"AvailabilityZone": SIMULATED, "Size": 1, "Encrypted": True},
            ),
            (
                ec2.run_instances,
                self.launch_params(IamInstanceProfile={"Name": "role"}),
            ),
            (
                ec2.run_instances,
                self.launch_params(InstanceMarketOptions={"MarketType": "spot"}),
            ),
            (ec2.run_instances, self.launch_params(BlockDeviceMappings=[disk])),
        ]
        for call, params in cases:
            self.refused("UnsupportedOperation", call, **params)
        self.assertEqual(self.tenant.changes(), before)

    def test_empty_tags_are_omitted(self) -> None:
        self.assertNotIn("Tags", self.instance(self.launch()[0]))
        for plural in ("vpcs", "subnets", "security_groups", "volumes", "images"):
            self.has(self.one(plural), Tags=None)

    def test_messages_name_resources_by_their_ids(self) -> None:
        ec2, vpc, volume = self.ec2, self.vpc(), self.volume()
        subnet, group = self.subnet(vpc), self.group("Web servers", VpcId=vpc)
        (instance,) = self.launch(
            SubnetId=subnet, SecurityGroupIds=[group], DisableApiTermination=True
        )
        ec2.attach_volume(VolumeId=volume, InstanceId=instance, Device="/dev/sdf")
        cases: list[tuple[Any, dict[str, Any], str]] = [
            (ec2.delete_vpc, {"VpcId": vpc}, vpc),
            (ec2.delete_subnet, {"SubnetId": subnet}, subnet),
            (ec2.delete_security_group, {"GroupId": group}, group),
            (ec2.delete_volume, {"VolumeId": volume}, volume),
            (ec2.terminate_instances, {"InstanceIds": [instance]}, instance),
        ]
        for call, params, subject in cases:
            with self.subTest(call.__name__):
                with self.assertRaises(ClientError) as caught:
                    call(**params)
                message = caught.exception.response["Error"]["Message"]
                named = set(re.findall(r"[\w-]+[-.][0-9a-f]{8,}", message))
                self.assertIn(subject, named, message)
                self.assertLessEqual(
                    named, {vpc, subnet, group, volume, instance}, message
                )
