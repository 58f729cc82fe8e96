"""Launches, watches, lists and deletes an instance with the Connect client from PyPI.

Usage: connect_client.py DESCRIPTORS json|binary, with URL, KEY and CURL_CA_BUNDLE set.
"""

import os
import sys
import uuid
from pathlib import Path

from connectrpc.client import ConnectClientSync
from connectrpc.code import Code
from connectrpc.compat import google_protobuf_binary_codec, google_protobuf_json_codec
from connectrpc.errors import ConnectError
from connectrpc.method import IdempotencyLevel, MethodInfo, StreamType
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.message_factory import GetMessages
from pyqwest import SyncClient, SyncHTTPTransport

descriptors, encoding = sys.argv[1:]
messages = GetMessages(
    FileDescriptorSet.FromString(Path(descriptors).read_bytes()).file
)
instance_type = messages["nube.v1.Instance"].DESCRIPTOR
service = instance_type.file.services_by_name["InstanceService"]
states = instance_type.fields_by_name["state"].enum_type.values_by_number
transport = SyncHTTPTransport(
    tls_ca_cert=Path(os.environ["CURL_CA_BUNDLE"]).read_bytes()
)
client = ConnectClientSync(
    os.environ["URL"],
    codec=google_protobuf_json_codec()
    if encoding == "json"
    else google_protobuf_binary_codec(),
    http_client=SyncClient(transport),
    timeout_ms=120_000,
)


def call(name, /, **fields):
    method = service.methods_by_name[name]
    is_stream = method.server_streaming
    info = MethodInfo(
        name=name,
        service_name=service.full_name,
        input=messages[method.input_type.full_name],
        output=messages[method.output_type.full_name],
        idempotency_level=IdempotencyLevel.UNKNOWN,
        stream_type=StreamType.SERVER_STREAM if is_stream else StreamType.UNARY,
    )
    execute = client.execute_server_stream if is_stream else client.execute_unary
    headers = {"authorization": f"Bearer {os.environ['KEY']}"}
    return execute(request=info.input(**fields), method=info, headers=headers)


call(
    "LaunchInstances",
    request_id=str(uuid.uuid4()),
    name=encoding,
    image="micro-container",
)
seen = []
for instance in call("WatchInstance", instance=encoding):
    state = states[instance.state].name
    if state == "INSTANCE_STATE_RUNNING" and state not in seen:
        assert encoding in [listed.name for listed in call("ListInstances").instances]
        call("DeleteInstance", request_id=str(uuid.uuid4()), instance=encoding)
    seen.append(state)
assert "INSTANCE_STATE_RUNNING" in seen and seen[-1] == "INSTANCE_STATE_DELETED", seen

for name in ("GetInstance", "WatchInstance"):
    try:
        list(call(name, instance="absent"))
    except ConnectError as error:
        assert error.code == Code.NOT_FOUND and error.details, error
    else:
        raise AssertionError(f"{name} found an absent instance")
