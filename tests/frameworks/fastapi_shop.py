"""A service of FastAPI on a free port of loopback. It writes its document into the file of its argument, and prints the port."""

import datetime
import decimal
import json
import pathlib
import socket
import sys
import uuid
from typing import Annotated

import uvicorn
from fastapi import Cookie, FastAPI, Form
from fastapi.middleware.cors import CORSMiddleware
from pydantic import AnyUrl, BaseModel, EmailStr, Field

app = FastAPI(separate_input_output_schemas=False)
app.add_middleware(CORSMiddleware, allow_origins=["https://page.example"], allow_methods=["*"])


class Shop(BaseModel):
    name: str = Field(max_length=20)
    opens: datetime.time
    founded: datetime.datetime
    pause: datetime.timedelta
    mail: EmailStr
    site: AnyUrl | None = None
    rent: decimal.Decimal | None = None
    key: uuid.UUID | None = None


class Visit(BaseModel):
    guest: str
    at: datetime.datetime
    seats: int | None = Field(default=None, le=9)
    outside: bool = False
    wishes: list[str] = []


@app.post("/shops/", operation_id="shops_create")
def create_shop(shop: Shop) -> Shop:
    return shop


@app.get("/shops/", operation_id="shops_list")
def list_shops(since: datetime.datetime | None = None, is_open: bool = False, theme: Annotated[int, Cookie()] = 0) -> list[Shop]:
    return []


@app.post("/visits/", operation_id="visits_create")
def create_visit(visit: Annotated[Visit, Form()]) -> Visit:
    return visit


@app.get("/files/{name:path}", operation_id="files_read")
def read_file(name: str) -> str:
    return name


pathlib.Path(sys.argv[1]).write_text(json.dumps(app.openapi()))
listener = socket.create_server(("127.0.0.1", 0))
print(listener.getsockname()[1], flush=True)
uvicorn.Server(uvicorn.Config(app, log_level="error")).run([listener])
