"""Makes one call through the same client of the SDK for each line on standard input, and prints the outcome."""

import sys

from quorate.client import Client, Error

client = Client()
for _ in sys.stdin:
    try:
        print(client.call_any("caller", timeout=50)["role"], flush=True)
    except Error as error:
        print(error, flush=True)
