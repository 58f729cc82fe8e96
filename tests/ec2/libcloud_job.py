"""Creates a node with a volume and an address through Libcloud, and deletes them."""

import os
import time
from collections.abc import Callable
from urllib.parse import urlsplit

import libcloud.security
from libcloud.compute.base import NodeSize
from libcloud.compute.drivers.ec2 import EC2NodeDriver

url = urlsplit(os.environ["AWS_ENDPOINT_URL"])
libcloud.security.CA_CERTS_PATH = os.environ["AWS_CA_BUNDLE"]
driver = EC2NodeDriver(
    os.environ["AWS_ACCESS_KEY_ID"],
    os.environ["AWS_SECRET_ACCESS_KEY"],
    region="us-east-1",
    host=url.hostname,
    port=url.port,
    signature_version="4",
)
assert driver.connection.host == url.hostname, driver.connection.host


def until(expected: str, state: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while (found := state()) != expected:
        assert time.monotonic() < deadline, f"{found} instead of {expected}"
        time.sleep(0.2)


def node_state() -> object:
    return driver.list_nodes(ex_node_ids=[node.id])[0].extra["status"]


def volume_state() -> object:
    return driver.list_volumes(ex_filters={"volume-id": volume.id})[0].extra["state"]


(location,) = driver.list_locations()
(image,) = driver.list_images(ex_filters={"name": "micro"})
key = driver.create_key_pair("deploy")
assert "PRIVATE KEY" in key.private_key
group = driver.ex_create_security_group("web", "Web servers")["group_id"]
assert driver.ex_authorize_security_group_ingress(group, 22, 22, ["0.0.0.0/0"])
node = driver.create_node(
    name="web 1",
    image=image,
    size=NodeSize("t3.micro", "t3.micro", 0, 0, 0, 0, driver),
    location=location,
    ex_keyname="deploy",
    ex_security_groups=["web"],
    ex_userdata="#!/bin/sh\n",
    ex_metadata={"role": "web"},
)
until("running", node_state)

address = driver.ex_allocate_address(domain="vpc")
association = driver.ex_associate_address_with_node(node, address, domain="vpc")
(shown,) = driver.list_nodes(ex_filters={"tag:role": "web"})
assert (shown.name, set(shown.public_ips)) == ("web 1", {address.ip}), shown
volume = driver.create_volume(1, "data", location)
until("available", volume_state)
assert driver.attach_volume(node, volume, "/dev/sdf")
until("in-use", volume_state)
assert driver.detach_volume(volume)
until("available", volume_state)
assert driver.destroy_volume(volume)

assert driver.stop_node(node)
until("stopped", node_state)
(address,) = driver.ex_describe_all_addresses()
assert address.extra["association_id"] == association, address.extra
assert driver.ex_disassociate_address(address, domain="vpc")
assert driver.ex_release_address(address, domain="vpc")
assert driver.destroy_node(node)
until("terminated", node_state)
assert driver.ex_delete_security_group_by_id(group)
assert driver.delete_key_pair(key)
