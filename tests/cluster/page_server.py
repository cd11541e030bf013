"""Answers every request with its version. A signal ends it at once, whatever it is doing."""

import os
import socket

server = socket.create_server((os.environ["HOST"], int(os.environ["PORT"])))
while True:
    with server.accept()[0] as caller:
        if caller.recv(4096):
            caller.sendall(f"HTTP/1.0 200 OK\r\n\r\n{os.environ['VERSION']}".encode())
