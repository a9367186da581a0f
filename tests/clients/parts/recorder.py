"""A TCP proxy that records the requests of its clients."""

import contextlib
import socket
import socketserver
import threading


class Recorder(socketserver.ThreadingTCPServer):
    """Listens on a free port of 127.0.0.1 until the `with` block ends."""

    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), Session)
        self.target = target
        self.port = self.server_address[1]
        # One list of requests for each connection.
        self.sessions = []
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Session(socketserver.BaseRequestHandler):
    def handle(self):
        requests = []
        self.server.sessions.append(requests)
        master = socket.create_connection(self.server.target)
        threading.Thread(target=forward, args=(master, self.request), daemon=True).start()
        parser = RequestParser(requests)
        forward(self.request, master, parser.feed)


def forward(source, sink, inspect=lambda data: None):
    """Copies until the source closes. `inspect` sees the data before the sink does."""
    try:
        while data := source.recv(65536):
            inspect(data)
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)
    except OSError:
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class RequestParser:
    """Splits a stream into RESP requests: arrays of bulk strings, or inline commands."""

    def __init__(self, requests):
        self.buffer = b""
        self.requests = requests

    def feed(self, data):
        self.buffer += data
        while (request := self.next_request()) is not None:
            words, end = request
            self.buffer = self.buffer[end:]
            if words:
                self.requests.append([word.decode(errors="replace") for word in words])

    def next_request(self):
        """Returns the arguments of the first request and its end, or None if it is incomplete."""
        header, end = self.line(0)
        if header is None:
            return None
        if not header.startswith(b"*"):
            return header.split(), end
        words = []
        for _ in range(int(header[1:])):
            size, end = self.line(end)
            if size is None or len(self.buffer) < end + int(size[1:]) + 2:
                return None
            words.append(self.buffer[end : end + int(size[1:])])
            end += int(size[1:]) + 2
        return words, end

    def line(self, start):
        end = self.buffer.find(b"\r\n", start)
        return (None, start) if end < 0 else (self.buffer[start:end], end + 2)
