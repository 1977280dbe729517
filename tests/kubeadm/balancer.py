"""The `controlPlaneEndpoint`: passes each connection to port 6443 on to the first of its arguments that is ready."""

import asyncio
import ssl
import sys
from contextlib import suppress

PORT = 6443
PROBE_INTERVAL_S = 0.5

is_ready = dict.fromkeys(sys.argv[1:], False)


async def probe(address):
    tls = ssl.create_default_context()
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE

    while True:
        try:
            reader, writer = await asyncio.open_connection(address, PORT, ssl=tls)
            writer.write(b"GET /readyz HTTP/1.0\r\n\r\n")
            is_ready[address] = b" 200 " in await reader.readline()
            writer.close()
        except OSError:
            is_ready[address] = False
        await asyncio.sleep(PROBE_INTERVAL_S)


async def copy(reader, writer):
    with suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    writer.close()


async def serve(reader, writer):
    for address in filter(is_ready.get, is_ready):
        with suppress(OSError):
            back_reader, back_writer = await asyncio.open_connection(address, PORT)
            await asyncio.gather(copy(reader, back_writer), copy(back_reader, writer))
            break
    writer.close()


async def main():
    server = await asyncio.start_server(serve, "0.0.0.0", PORT)
    await asyncio.gather(server.serve_forever(), *map(probe, is_ready))


asyncio.run(main())
