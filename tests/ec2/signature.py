"""Signature Version 4, written independently of botocore and of the server.

signature.py BODY prints the headers of a POST as JSON, with the environment's key.
"""

import hashlib
import hmac
import json
import os
import sys
import time
from collections.abc import Mapping
from urllib.parse import urlsplit


def sign(
    settings: Mapping[str, str], body: bytes, age_s: int = 0, service: str = "ec2"
) -> dict[str, str]:
    date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time.time() - age_s))
    headers = {
        "content-type": "application/x-www-form-urlencoded; charset=utf-8",
        "host": urlsplit(settings["AWS_ENDPOINT_URL"]).netloc,
        "x-amz-date": date,
    }
    names = ";".join(headers)
    lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
    request = f"POST\n/\n\n{lines}\n{names}\n{hashlib.sha256(body).hexdigest()}"
    scope = f"{date[:8]}/{settings['AWS_REGION']}/{service}/aws4_request"
    digest = hashlib.sha256(request.encode()).hexdigest()
    key = f"AWS4{settings['AWS_SECRET_ACCESS_KEY']}".encode()
    for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{date}\n{scope}\n{digest}"]:
        key = hmac.digest(key, part.encode(), "sha256")
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={settings['AWS_ACCESS_KEY_ID']}/{scope}, "
        f"SignedHeaders={names}, Signature={key.hex()}"
    )
    return headers


if __name__ == "__main__":
    print(json.dumps(sign(os.environ, sys.argv[1].encode())))
