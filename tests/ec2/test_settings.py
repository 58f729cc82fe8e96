"""The operator's aliases, SSM, and services that Nube lacks."""

import ssl
from pathlib import Path

from botocore.exceptions import ClientError
from tenant import SIMULATED, Case, client, operator, tcp, where


class Settings(Case):
    def alias(self, kind: str, alias: str, target: str) -> None:
        operator("aws", "alias", kind, alias, target)
        self.addCleanup(operator, "aws", "alias", kind, alias, "--remove")

    def test_a_zone_keeps_the_name_that_it_was_given(self) -> None:
        self.alias("zone", "eu-west-1a", SIMULATED)
        self.alias("zone", "b", SIMULATED)
        vpc = self.vpc()
        for number, name in enumerate(["eu-west-1a", "us-east-1b"]):
            self.has(self.one("availability_zones", ZoneNames=[name]), ZoneId=SIMULATED)
            self.ec2.create_subnet(
                VpcId=vpc, CidrBlock=f"10.9.{number}.0/24", AvailabilityZone=name
            )
            subnet = self.one(
                "subnets", Filters=where({"availability-zone": name, "vpc-id": vpc})
            )
            (instance,) = self.launch(SubnetId=subnet["SubnetId"], Placement={})
            for shown in (subnet, self.instance(instance)["Placement"]):
                self.has(shown, AvailabilityZone=name, AvailabilityZoneId=SIMULATED)

    def test_an_owner_alias_selects_public_images(self) -> None:
        self.assertEqual(self.ec2.describe_images(Owners=["amazon"])["Images"], [])
        for owner in ("amazon", "099720109477"):
            self.alias("owner", owner, "default")
            self.has(
                self.one("images", Owners=[owner]),
                Name="micro",
                ImageOwnerAlias="amazon",
            )
        self.one("images", Filters=where({"owner-alias": "amazon"}))

    def test_ssm_names_images(self) -> None:
        ssm, name = client(self.tenant.settings, "ssm"), "/aws/service/micro/latest"
        image = self.launch_params()["ImageId"]
        self.refused("ParameterNotFound", ssm.get_parameter, Name=name)
        self.alias("image", name, "micro")
        self.has(ssm.get_parameter(Name=name)["Parameter"], Name=name, Value=image)
        several = ssm.get_parameters(Names=["/nube/image/micro", "/other"])
        self.has(several["Parameters"][0], Value=image)
        self.has(several, InvalidParameters=["/other"])
        (instance,) = self.launch(ImageId=f"resolve:ssm:{name}")
        self.has(self.instance(instance), ImageId=image)
        self.refused("UnsupportedOperation", ssm.put_parameter, Name="a", Value="b")

    def test_an_alias_of_an_ami_is_found_launched_and_says_what_it_is(self) -> None:
        book, image = "ami-0123456789abcdef0", self.launch_params()["ImageId"]
        with self.assertRaisesRegex(ClientError, f"cloudctl aws alias image {book}"):
            self.launch(ImageId=book)
        self.alias("owner", "amazon", "default")
        for alias in (book, "al2023-ami-2023.0-x86_64", "al2023-ami-*-x86_64"):
            self.alias("image", alias, "micro")
        # A name answers first, and a pattern answers what no name does.
        for wanted, name in [
            ("al2023-ami-*", "al2023-ami-2023.0-x86_64"),
            ("al2023-ami-2023.7.*-x86_64", "al2023-ami-2023.7.-x86_64"),
        ]:
            found = self.one(
                "images", Owners=["amazon"], Filters=where({"name": wanted})
            )
            self.has(found, Name=name)
            self.assertIn(f"({image})", found["Description"])
        for ami in (book, found["ImageId"]):
            self.assertIn("micro", self.one("images", ImageIds=[ami])["Description"])
            self.has(self.instance(self.launch(ImageId=ami)[0]), ImageId=ami)
        self.has(self.one("images"), ImageId=image)
        for request in (
            {"Filters": where({"name": "*myapp*"})},
            {"Filters": where({"name": "al2023-ami-*-arm64"})},
            {"Owners": ["self"]},
        ):
            self.assertEqual(self.ec2.describe_images(**request)["Images"], [])

    def test_a_cut_name_is_marked(self) -> None:
        with self.assertRaisesRegex(ClientError, "xx…'"):
            client(self.tenant.settings, "ssm").get_parameter(Name="/" + "x" * 200)

    def test_lists_are_in_the_order_of_creation(self) -> None:
        launched = self.launch(6) + self.launch(2)
        pages = self.ec2.get_paginator("describe_instances").paginate(MaxResults=5)
        self.assertEqual(
            list(pages.search("Reservations[].Instances[].InstanceId")), launched
        )
        group, ports = self.group("web"), [443, 22, 8080, 80, 25]
        for port in ports:
            self.ec2.authorize_security_group_ingress(
                GroupId=group, IpPermissions=[tcp(port)]
            )
        rules = self.ec2.describe_security_group_rules(
            Filters=where({"group-id": group})
        )
        ingress = [rule for rule in rules["SecurityGroupRules"] if not rule["IsEgress"]]
        for listed in (
            ingress,
            self.one("security_groups", GroupIds=[group])["IpPermissions"],
        ):
            self.assertEqual([rule["FromPort"] for rule in listed], ports)

    def test_the_advice_for_iam_sends_nothing_to_aws(self) -> None:
        with self.assertRaisesRegex(ClientError, "no IAM; remove the roles"):
            client(self.tenant.settings, "iam").list_roles()

    def test_other_services_are_refused_in_their_protocols(self) -> None:
        for service, call in [
            ("s3", "list_buckets"),
            ("iam", "list_roles"),
            ("kms", "list_keys"),
            ("elb", "describe_load_balancers"),
            ("route53", "list_hosted_zones"),
            ("lambda", "list_functions"),
        ]:
            other = client(self.tenant.settings, service)
            self.refused("UnsupportedOperation", getattr(other, call))

    def test_per_service_redirects_only_what_nube_has(self) -> None:
        usual, own = (
            self.tenant.settings,
            self.tenant.json("aws", "env", "--per-service"),
        )
        self.has(usual, NODE_EXTRA_CA_CERTS=usual["AWS_CA_BUNDLE"])
        expected = usual | {"AWS_CA_BUNDLE": own["AWS_CA_BUNDLE"]}
        url = expected.pop("AWS_ENDPOINT_URL")
        for service in (
            "EC2",
            "STS",
            "SSM",
            "AUTO_SCALING",
            "ELASTIC_LOAD_BALANCING_V2",
        ):
            expected[f"AWS_ENDPOINT_URL_{service}"] = url
        self.assertEqual(own, expected)
        client(own | {"AWS_ENDPOINT_URL": url}, "sts").get_caller_identity()
        bundle = Path(own["AWS_CA_BUNDLE"]).read_text()
        trusted = ssl.create_default_context(cadata=bundle).get_ca_certs(True)
        system = ssl.create_default_context().get_ca_certs(True)
        self.assertEqual(len(set(system) - set(trusted)), 0)
