"""Fails if the project has a network resource outside its default VPC."""

import os

import boto3

ec2 = boto3.client("ec2", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
(vpc,) = ec2.describe_vpcs()["Vpcs"]
assert vpc["IsDefault"], vpc
(gateway,) = ec2.describe_internet_gateways()["InternetGateways"]
for found in [
    *gateway["Attachments"],
    *ec2.describe_subnets()["Subnets"],
    *ec2.describe_route_tables()["RouteTables"],
    *ec2.describe_security_groups()["SecurityGroups"],
]:
    assert found["VpcId"] == vpc["VpcId"], found
interfaces = ec2.describe_network_interfaces()["NetworkInterfaces"]
assert not interfaces, interfaces
