"""Requests the URLs of its arguments in turn, each on a new connection, and prints one line for each request."""

import http.client
import itertools
import sys
import time
import urllib.request

INTERVAL_S = 0.2

for url in itertools.cycle(sys.argv[1:]):
    try:
        with urllib.request.urlopen(url, timeout=20) as response:
            answer = response.read().decode().strip()
    except (OSError, http.client.HTTPException) as error:
        answer = repr(error)

    print(time.strftime("%T"), url, answer, flush=True)
    time.sleep(INTERVAL_S)
