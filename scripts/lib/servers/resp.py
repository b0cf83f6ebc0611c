"""A blocking RESP2 connection, and an incremental decoder."""

import socket


class Closed(Exception):
    """The server closed or refused the connection."""


class ReplyError(str):
    """An error reply, returned as a value."""


class Decoder:
    """Decodes replies from a stream of bytes."""

    def __init__(self):
        self.buffer = b""

    def feed(self, data):
        """Adds bytes; returns the replies that are complete."""
        self.buffer += data
        replies = []
        while True:
            parsed = self._parse(0)
            if parsed is None:
                return replies
            reply, end = parsed
            self.buffer = self.buffer[end:]
            replies.append(reply)

    def _parse(self, at):
        line_end = self.buffer.find(b"\r\n", at)
        if line_end < 0:
            return None
        kind, rest, after = self.buffer[at : at + 1], self.buffer[at + 1 : line_end], line_end + 2
        if kind == b"+":
            return rest.decode(), after
        if kind == b"-":
            return ReplyError(rest.decode()), after
        if kind == b":":
            return int(rest), after
        if kind == b"$":
            length = int(rest)
            if length < 0:
                return None, after
            if len(self.buffer) < after + length + 2:
                return None
            return self.buffer[after : after + length].decode(errors="replace"), after + length + 2
        if kind == b"*":
            items = []
            for _ in range(max(int(rest), 0)):
                parsed = self._parse(after)
                if parsed is None:
                    return None
                item, after = parsed
                items.append(item)
            return (items if int(rest) >= 0 else None), after
        raise Closed(f"not RESP: {self.buffer[at:at + 40]!r}")


def encode(words):
    """Encodes a request."""
    return encode_reply([str(word) for word in words])


def encode_reply(reply):
    """Encodes a reply of texts and lists."""
    if isinstance(reply, list):
        return b"*%d\r\n" % len(reply) + b"".join(map(encode_reply, reply))
    text = reply.encode()
    return b"$%d\r\n%s\r\n" % (len(text), text)


class Connection:
    """A blocking connection to a server, on loopback unless an address is given. `source` is the address to connect from."""

    def __init__(self, port, timeout=5.0, host="127.0.0.1", source=None):
        try:
            self.socket = socket.create_connection((host, port), timeout, (source, 0) if source else None)
        except OSError as error:
            raise Closed(str(error)) from error
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.decoder = Decoder()
        self.ready = []

    def fileno(self):
        return self.socket.fileno()

    def send(self, *words):
        try:
            self.socket.sendall(encode(words))
        except OSError as error:
            raise Closed(str(error)) from error

    def receive(self):
        """Reads once; returns the complete replies, if there are any."""
        try:
            data = self.socket.recv(65536)
        except OSError as error:
            raise Closed(str(error)) from error
        if not data:
            raise Closed("closed by the server")
        return self.decoder.feed(data)

    def call(self, *words):
        self.send(*words)
        while not self.ready:
            self.ready = self.receive()
        return self.ready.pop(0)

    def close(self):
        self.socket.close()


def call(port, *words, timeout=2.0, host="127.0.0.1"):
    """Sends one request on a new connection; returns the reply."""
    connection = Connection(port, timeout, host)
    try:
        return connection.call(*words)
    finally:
        connection.close()


def try_call(port, *words, host="127.0.0.1"):
    """Like `call`, but returns `None` if the connection fails."""
    try:
        return call(port, *words, host=host)
    except Closed:
        return None


def fields(flat):
    """Converts a flat array of names and values to a dictionary."""
    if not isinstance(flat, list):
        return {}
    return dict(zip(flat[::2], flat[1::2]))


def section(text):
    """Converts an INFO reply to a dictionary."""
    lines = (line.partition(":") for line in str(text or "").splitlines())
    return {name: value for name, colon, value in lines if colon}
