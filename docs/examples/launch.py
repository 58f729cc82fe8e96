#!/usr/bin/env python3
"""Launch an instance, watch it start, delete it and print the bill.

Usage: launch.py CREDENTIALS IMAGE NAME
Needs Python 3.11 and: pip install grpcio grpcio-reflection grpcio-status
"""

import itertools
import sys
import time
import tomllib
import uuid
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any, TypeVar

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from google.rpc.error_details_pb2 import ErrorInfo, RetryInfo
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)
from grpc_status import rpc_status

T = TypeVar("T")
DELAYS = (0.2, 0.5, 1, 2, 4, 8)


def detail(error: Any, kind: Any) -> Any:
    """Return the error's `google.rpc` detail of this type, or an empty one."""
    found = kind()
    status = rpc_status.from_call(error)
    for packed in status.details if status else []:
        packed.Unpack(found)
    return found


class Client:
    """Gets the message types from the server, so it needs no generated code."""

    def __init__(self, credentials: Path) -> None:
        file = tomllib.loads(credentials.read_text())
        self.endpoints = itertools.cycle(file["endpoints"])
        self.credentials = grpc.composite_channel_credentials(
            grpc.ssl_channel_credentials(file["ca"].encode()),
            grpc.access_token_call_credentials(file["token"]),
        )
        self.use_next_endpoint()

    def use_next_endpoint(self) -> None:
        self.channel = grpc.secure_channel(next(self.endpoints), self.credentials)
        self.types = DescriptorPool(ProtoReflectionDescriptorDatabase(self.channel))

    def send(self, path: str, timeout: float, **fields: Any) -> Any:
        """Call `Service/Method` once. Return its response, or its stream of them."""
        service, name = f"nube.v1.{path}".split("/")
        method = self.types.FindServiceByName(service).methods_by_name[name]
        request = GetMessageClass(method.input_type)
        response = GetMessageClass(method.output_type)
        channel = self.channel
        kind = channel.unary_stream if method.server_streaming else channel.unary_unary
        stub = kind(
            f"/{service}/{name}", request.SerializeToString, response.FromString
        )
        return stub(request(**fields), timeout=timeout)

    def retry(self, attempt: Callable[[], T]) -> T:
        temporary = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
        for delay in DELAYS:
            try:
                return attempt()
            except grpc.RpcError as error:
                if error.code() in temporary:
                    self.use_next_endpoint()
                    time.sleep(delay)
                elif detail(error, ErrorInfo).reason == "TOO_FAST":
                    wait = detail(error, RetryInfo).retry_delay
                    time.sleep(wait.ToTimedelta().total_seconds())
                else:
                    raise
        return attempt()

    def call(self, path: str, **fields: Any) -> Any:
        return self.retry(lambda: self.send(path, 30, **fields))

    def mutate(self, path: str, **fields: Any) -> Any:
        # All attempts have the same request id, so the change happens only once.
        return self.call(path, request_id=str(uuid.uuid4()), **fields)

    def pages(self, path: str) -> Iterator[Any]:
        token = ""
        while True:
            page = self.call(path, page_token=token)
            yield page
            if not (token := page.next_page_token):
                return


def wait_until_running(client: Client, instance_id: str) -> None:
    watch = "InstanceService/WatchInstance"
    for instance in client.send(watch, 600, instance=instance_id):
        states = instance.DESCRIPTOR.fields_by_name["state"].enum_type
        state = states.values_by_number[instance.state].name
        print(instance.name, state)
        if state == "INSTANCE_STATE_RUNNING":
            return
        if state == "INSTANCE_STATE_FAILED":
            sys.exit(instance.reason)
    sys.exit("the instance was deleted")


def run(client: Client, image: str, name: str) -> None:
    pages = client.pages("ImageService/ListImages")
    print("images:", *(each.name for page in pages for each in page.images))

    launched = client.mutate("InstanceService/LaunchInstances", image=image, name=name)
    instance_id = launched.instances[0].id
    try:
        client.retry(lambda: wait_until_running(client, instance_id))
    finally:
        client.mutate("InstanceService/DeleteInstance", instance=instance_id)

    bill = client.call("BillingService/GetBill")
    amounts = [(line.resource_name, line.amount_nanos) for line in bill.lines]
    for what, nanos in [*amounts, ("total", bill.total_nanos)]:
        print(f"{what}: {Decimal(nanos).scaleb(-9):f} {bill.currency}")


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    try:
        run(Client(Path(sys.argv[1])), sys.argv[2], sys.argv[3])
    except grpc.RpcError as error:
        reason = detail(error, ErrorInfo).reason or error.code().name
        sys.exit(f"{reason}: {error.details()}")


if __name__ == "__main__":
    main()
