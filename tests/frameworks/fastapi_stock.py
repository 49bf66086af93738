"""A service of FastAPI whose answers have times and ids. It prints its port. With the argument `changed`, one field has another value."""

import datetime
import socket
import sys
import time
import uuid

import uvicorn
from fastapi import FastAPI
from fastapi.middleware.gzip import GZipMiddleware

app = FastAPI()
app.add_middleware(GZipMiddleware, minimum_size=1)
TAX = 20 if "changed" in sys.argv else 19


@app.get("/stock/{item}")
def read_item(item: int):
    return {
        "item": item,
        "offers": [{"price": {"net": 100 * item, "tax": TAX}, "quote": uuid.uuid4()} for _ in range(2)],
        "served_at": datetime.datetime.now(datetime.UTC),
        "second": int(time.time()),
    }


listener = socket.create_server(("127.0.0.1", 0))
print(listener.getsockname()[1], flush=True)
uvicorn.Server(uvicorn.Config(app, log_level="error")).run([listener])
