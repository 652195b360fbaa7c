#!/usr/bin/env python3
# Copyright (c) 2026 The dfsd authors
#
# Permission to use, copy, modify, and distribute this software for any
# purpose with or without fee is hereby granted, provided that the above
# copyright notice and this permission notice appear in all copies.
#
# THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
# WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
# MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
# ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
# WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
# ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
# OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

"""relay.py PORT MS [K]: makes ways longer, and bad.  What iptables redirects to that port
goes on to where it was meant for, and takes so many milliseconds for there and
back again, as does the connecting itself.  One in K pieces has a byte changed, comes twice, or
never, or ends the connection.  After SIGUSR1 the connections of that moment deliver nothing
more to the side that accepted them.  One that ctl(8) starts in the network
of each node is all that a wide area network has to be here."""

import asyncio
import random
import signal
import socket
import struct
import sys

PORT, ROUND_TRIP = int(sys.argv[1]), float(sys.argv[2]) / 1000
ONE_IN = int(sys.argv[3]) if len(sys.argv) > 3 else 0
# netinet/in.h, linux/netfilter_ipv4.h
SO_ORIGINAL_DST = 80
# What comes from here is not redirected again.
MARK = 1
# The outgoing connections, and those of them that are muted.
OUTGOING, MUTED = set(), set()


def damaged(data):
    """What of it arrives; nothing ends the connection."""
    if not ONE_IN or not data or random.randrange(ONE_IN):
        return [data]
    at = random.randrange(len(data))
    flipped = data[:at] + bytes([data[at] ^ 1 << random.randrange(8)]) + data[at + 1:]
    return random.choice([[flipped], [data, data], [], [b""]])


async def carry(reader, writer, begins):
    """What is read is written half a round trip later, the first not before."""
    loop = asyncio.get_running_loop()
    under_way = asyncio.Queue()

    async def read():
        data = True
        while data:
            try:
                data = await reader.read(1 << 16)
            except OSError:
                data = b""
            for piece in damaged(data):
                under_way.put_nowait((max(loop.time(), begins) + ROUND_TRIP / 2, piece))

    reading = asyncio.create_task(read())
    while True:
        at, data = await under_way.get()
        await asyncio.sleep(at - loop.time())
        try:
            if not data:
                break
            if writer in MUTED:
                continue
            writer.write(data)
            await writer.drain()
        except OSError:
            break
    reading.cancel()
    writer.close()


async def accepted(reader, writer):
    sock = writer.get_extra_info("socket")
    to = sock.getsockopt(socket.SOL_IP, SO_ORIGINAL_DST, 16)
    port, address = struct.unpack("!2xH4s8x", to)
    out = socket.socket()
    out.setblocking(False)
    out.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)
    out.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    loop = asyncio.get_running_loop()
    begins = loop.time() + ROUND_TRIP
    try:
        await loop.sock_connect(out, (socket.inet_ntoa(address), port))
        back, there = await asyncio.open_connection(sock=out)
    except OSError:
        writer.transport.abort()
        return
    OUTGOING.add(there)
    await asyncio.gather(carry(reader, there, begins), carry(back, writer, 0))
    OUTGOING.discard(there)


async def main():
    server = await asyncio.start_server(accepted, "0.0.0.0", PORT)
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, MUTED.update, OUTGOING)
    print("ready", flush=True)
    await server.serve_forever()

asyncio.run(main())
