"""Requests that no client library would send: each gets AWS's code, and has no effect."""

import contextlib
import ssl
from http.client import HTTPSConnection
from urllib.parse import urlsplit
from xml.etree import ElementTree

from signature import sign
from tenant import Case

CREATE = b"Action=CreateVpc&Version=2016-11-15&CidrBlock=10.9.0.0%2F16"
DESCRIBE = b"Action=DescribeVpcs&Version=2016-11-15"
BODY_BYTES_MAX = 256 * 1024


class BadInput(Case):
    def setUp(self) -> None:
        super().setUp()
        self.settings = self.tenant.settings
        before = self.tenant.changes()
        self.addCleanup(lambda: self.assertEqual(self.tenant.changes(), before))

    def answers(
        self,
        status: int,
        code: str | None,
        body: bytes,
        headers: dict[str, str] | None = None,
        path: str = "/",
    ) -> None:
        """The request is signed correctly unless `headers` are given."""
        headers = sign(self.settings, body) if headers is None else headers
        address = urlsplit(self.settings["AWS_ENDPOINT_URL"]).netloc
        tls = ssl.create_default_context(cafile=self.settings["AWS_CA_BUNDLE"])
        connection = HTTPSConnection(address, context=tls, timeout=60)
        with (
            self.subTest(body=body[:150], headers=headers),
            contextlib.closing(connection),
        ):
            connection.connect()
            # The server may answer and close before it has read the whole body.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                connection.request("POST", path, body, headers)
            response = connection.getresponse()
            text = response.read()
            self.assertEqual(response.status, status, text)
            found = ElementTree.fromstring(text).findtext("Errors/Error/Code")
            self.assertEqual(found, code, text)

    def test_wrong_keys(self) -> None:
        self.answers(200, None, DESCRIBE)
        for key in ("ak-0123456789abcdef", "not-a-key"):
            headers = sign({**self.settings, "AWS_ACCESS_KEY_ID": key}, CREATE)
            self.answers(401, "AuthFailure", CREATE, headers)
        headers = sign({**self.settings, "AWS_SECRET_ACCESS_KEY": "wrong"}, CREATE)
        self.answers(403, "SignatureDoesNotMatch", CREATE, headers)

    def test_expired_signatures(self) -> None:
        for minutes in (-14, 14):
            self.answers(
                200, None, DESCRIBE, sign(self.settings, DESCRIBE, minutes * 60)
            )
        for minutes in (-17, 17):
            self.answers(
                400, "RequestExpired", CREATE, sign(self.settings, CREATE, minutes * 60)
            )

    def test_tampered_requests(self) -> None:
        mismatch, headers = (403, "SignatureDoesNotMatch"), sign(self.settings, CREATE)
        self.answers(*mismatch, CREATE.replace(b"10.9", b"10.8"), headers)
        self.answers(*mismatch, CREATE, sign(self.settings, DESCRIBE))
        self.answers(*mismatch, CREATE, headers, "/?DryRun=false")
        earlier = sign(self.settings, CREATE, 2)["x-amz-date"]
        authorization = headers["authorization"]
        for changed in [
            {"x-amz-date": earlier},
            {"content-type": "application/x-www-form-urlencoded"},
            {"authorization": authorization[:-8] + "00000000"},
        ]:
            self.answers(*mismatch, CREATE, headers | changed)

    def test_indices(self) -> None:
        for index in ("1001", "999999999", "9" * 40):
            for more in (
                f"&Filter.{index}.Name=vpc-id",
                f"&Filter.1.Name=vpc-id&Filter.1.Value.{index}=x",
            ):
                self.answers(400, "InvalidParameterValue", DESCRIBE + more.encode())
        self.answers(
            200, None, DESCRIBE + b"&Filter.1000.Name=vpc-id&Filter.1000.Value.0=x"
        )

    def test_oversized_bodies(self) -> None:
        # Empty pairs are no parameters.
        self.answers(200, None, DESCRIBE.ljust(BODY_BYTES_MAX, b"&"))
        too_large, body = (
            (413, "RequestEntityTooLarge"),
            CREATE.ljust(BODY_BYTES_MAX + 1, b"&"),
        )
        self.answers(*too_large, body)
        # Neither of these bodies ends, so a server that waited for its end would not answer.
        headers = sign(self.settings, body)
        self.answers(*too_large, body, headers | {"content-length": str(1 << 40)})
        chunk = b"%x\r\n%s\r\n" % (len(body), body)
        self.answers(*too_large, chunk, headers | {"transfer-encoding": "chunked"})

    def test_wrong_parameters(self) -> None:
        for code, body in [
            ("MissingAction", ""),
            ("UnsupportedOperation", "&Action=%3C%2FMessage%3E%00"),
            ("MissingParameter", "&Action=DeleteVpc"),
            ("InvalidParameterValue", "&Action=CreateVpc&CidrBlock=%3Cb%3E%26%01"),
            ("InvalidParameterValue", "&Action=DescribeVpcs&MaxResults=many"),
            ("InvalidInstanceID.Malformed", "&Action=StopInstances&InstanceId.1=web"),
            (
                "InvalidAMIID.NotFound",
                "&Action=RunInstances&InstanceType=t3.micro&MinCount=1&MaxCount=1&ImageId=ami-0123456789abcdef",
            ),
        ]:
            self.answers(400, code, f"Version=2016-11-15{body}".encode())
