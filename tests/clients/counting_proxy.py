"""A loopback proxy that counts a client's bytes. It prints its port, and logs `up BYTES` or `down BYTES` per read."""

import argparse
import asyncio
import base64
import contextlib
import os
from typing import TextIO


class Proxy:
    def __init__(self, options: argparse.Namespace, log: TextIO) -> None:
        self.options = options
        self.log = log
        self.cut_after: int | None = options.cut_after

    async def copy(self, direction: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        total = 0
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while piece := await reader.read(1 << 18):
                print(direction, len(piece), file=self.log, flush=True)
                total += len(piece)
                if self.cut_after is not None and total > self.cut_after:
                    self.cut_after = None
                    return
                writer.write(piece)
                await writer.drain()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        responses, requests = await asyncio.open_connection("127.0.0.1", self.options.port, ssl=self.options.login)
        if self.options.login:
            login = base64.b64encode(f"{os.environ['LOGIN']}:{os.environ['LOGIN_SECRET']}".encode())
            # With one request per connection, only the first line needs to be found.
            requests.write(await reader.readline() + b"Connection: close\r\nAuthorization: Basic " + login + b"\r\n")
        await asyncio.gather(self.copy("up", reader, requests), self.copy("down", responses, writer))

    async def run(self) -> None:
        server = await asyncio.start_server(self.serve, "127.0.0.1", 0)
        print(server.sockets[0].getsockname()[1], flush=True)
        await server.serve_forever()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("log")
    parser.add_argument("port", type=int, help="the registry's port")
    parser.add_argument("--login", action="store_true", help="accept plain HTTP, and add TLS and credentials")
    parser.add_argument("--cut-after", type=int, help="break the first connection that carries this many bytes")
    options = parser.parse_args()
    with open(options.log, "a") as log:
        asyncio.run(Proxy(options, log).run())


if __name__ == "__main__":
    main()
