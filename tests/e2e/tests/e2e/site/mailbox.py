"""An SMTP server on the given port that prints each message, decoded, as a line of JSON."""

import asyncio
import email
import email.policy
import json
import sys

from aiosmtpd.smtp import SMTP


class Handler:
    async def handle_DATA(self, _server, _session, envelope):
        message = email.message_from_bytes(
            envelope.content, policy=email.policy.default
        )
        pdfs = (
            it for it in message.walk() if it.get_content_type() == "application/pdf"
        )
        letter = {
            "subject": message["subject"],
            "body": message.get_body(["plain"]).get_content().replace("\r\n", "\n"),
            "pdf": next((list(it.get_content()) for it in pdfs), []),
        }
        for to in envelope.rcpt_tos:
            print(json.dumps({"to": to, **letter}), flush=True)
        return "250 OK"


async def main():
    server = await asyncio.get_running_loop().create_server(
        lambda: SMTP(Handler(), hostname="localhost"), "127.0.0.1", int(sys.argv[1])
    )
    await server.serve_forever()


asyncio.run(main())
