#!/usr/bin/env python3
"""A stand-in for Azure Service Bus on loopback, without TLS, after Microsoft's guide to its AMQP and their client for Python.

Prints `ready PORT`, and ends when stdin closes. A line `stats` on stdin prints a line of JSON with counts. Its connection string is

  Endpoint=sb://127.0.0.1:PORT;SharedAccessKeyName=RootManageSharedAccessKey;SharedAccessKey=SAS_KEY_VALUE;UseDevelopmentEmulator=true

It has queues in memory with their dead letters, `$cbs`, and `renew-lock` and `update-disposition` at `ENTITY/$management`. It has no
sessions, batches, transactions or detection of duplicates, and does not check the signature of a JWT.

Where the service may be kinder, it is not: a receiver is idle even while it has credit, and a message whose link is gone stays locked
until its lock ends, which counts as a delivery. `released` does not count; `modified` does, and with `undeliverable-here` defers for good.
"""
# mypy: disable-error-code="import-not-found, import-untyped, unused-ignore"

import argparse
import base64
import contextlib
import dataclasses
import heapq
import hmac
import json
import os
import selectors
import socket
import struct
import sys
import time
import urllib.parse
import uuid
from typing import Any

import proton
from proton import (
    Array,
    Condition,
    Data,
    Delivery,
    Described,
    Event,
    Link,
    Message,
    int32,
    symbol,
    timestamp,
    ubyte,
    uint,
    ulong,
)

LARGEST = 256 * 1024
CREDIT = 1000
FIRST_TOKEN_WITHIN = 20
CBS, MANAGEMENT, DEAD = "$cbs", "/$management", "/$deadletterqueue"
LOCK_LOST = "com.microsoft:message-lock-lost"
SASL_HEADER = b"AMQP\x03\x01\x00\x00"
MECHANISMS = [symbol("MSSBCBS"), symbol("ANONYMOUS")]
SASL_MECHANISMS, SASL_OUTCOME = 0x40, 0x44
HEADER, DELIVERY_ANNOTATIONS, ANNOTATIONS, PROPERTIES, APPLICATION_PROPERTIES = range(0x70, 0x75)
COUNTS = """connections tokens tokens_refused links links_refused dropped_token dropped_idle dropped_oversized stored busy
    confirmations_lost delivered completed abandoned released deferred renewals locks_expired locks_lost"""


class Refusal(Exception):
    def __init__(self, status: int, condition: str, description: str) -> None:
        self.status, self.condition, self.description = status, condition, description

    def error(self) -> Any:
        # Microsoft's client needs all three fields.
        return Condition(self.condition, self.description, {symbol("com.microsoft:tracking-id"): str(uuid.uuid4())})


def encoded(code: int, value: object) -> bytes:
    data = Data()
    data.put_object(Described(ulong(code), value))
    return bytes(data.encode())


def decoded(raw: bytes) -> tuple[int, Any, int]:
    """The code, the value and the length of the described value at the start."""
    data = Data()
    length = data.decode(raw)
    data.rewind()
    data.next()
    described = data.get_object()
    value = described.value
    if isinstance(value, dict):
        # Proton's binary values are views of `data`, and end with it.
        value = {name: bytes(each) if isinstance(each, memoryview) else each for name, each in value.items()}
    return int(described.descriptor), value, length


def sasl_frame(code: int, fields: list[object]) -> bytes:
    body = encoded(code, fields)
    return struct.pack(">IBBH", 8 + len(body), 2, 1, 0) + body


def path_of(address: str | None) -> str:
    """Addresses are paths or whole URLs, in any case."""
    return urllib.parse.urlsplit(address or "").path.strip("/").lower()


def covers(scope: str, path: str) -> bool:
    return not scope or f"{path}/".startswith(f"{scope}/")


def end_of_signature(token: str, audience: str, key_name: str, key: str) -> float:
    fields = dict(field.split("=", 1) for field in token.removeprefix("SharedAccessSignature ").split("&"))
    # The resource is signed as it is written in the token.
    signature = base64.b64encode(hmac.digest(key.encode(), f"{fields['sr']}\n{fields['se']}".encode(), "sha256")).decode()
    if (urllib.parse.unquote_plus(fields["skn"]), urllib.parse.unquote_plus(fields["sig"])) != (key_name, signature):
        raise Refusal(401, "com.microsoft:auth-failed", "InvalidSignature: The token has an invalid signature.")
    resource = urllib.parse.unquote_plus(fields["sr"])
    signed, asked = urllib.parse.urlsplit(resource if "//" in resource else f"//{resource}"), urllib.parse.urlsplit(audience)
    if signed.hostname != asked.hostname or not covers(path_of(signed.path), path_of(audience)):
        raise Refusal(401, "com.microsoft:auth-failed", "InvalidAudience: The token is for another resource.")
    return int(fields["se"])


def end_of_jwt(token: str) -> float:
    _, payload, _ = token.split(".")
    claims = json.loads(base64.urlsafe_b64decode(payload + "=="))
    if "aud" in claims and str(claims["aud"]).rstrip("/") != "https://servicebus.azure.net":
        raise Refusal(401, "com.microsoft:auth-failed", "InvalidAudience: The token is for another resource.")
    return float(claims["exp"])


@dataclasses.dataclass(order=True)
class Stored:
    """A message. Its sections from the properties on are handed out as they came."""

    number: int
    sections: list[tuple[int, bytes]]
    enqueued: float
    deliveries: int = 0
    source: str | None = None

    def add_properties(self, more: dict[str, object]) -> None:
        old: dict[str, object] = next((decoded(raw)[1] for code, raw in self.sections if code == APPLICATION_PROPERTIES), {})
        others = [section for section in self.sections if section[0] != APPLICATION_PROPERTIES]
        new = (APPLICATION_PROPERTIES, encoded(APPLICATION_PROPERTIES, old | more))
        self.sections = sorted([*others, new], key=lambda section: section[0])

    def transfer(self, token: uuid.UUID, until: float) -> bytes:
        annotations: dict[object, object] = {
            symbol("x-opt-enqueued-time"): timestamp(int(self.enqueued * 1000)),
            symbol("x-opt-sequence-number"): self.number,
            symbol("x-opt-locked-until"): timestamp(int(until * 1000)),
        }
        if self.source:
            annotations[symbol("x-opt-deadletter-source")] = self.source
        head = encoded(HEADER, [True, None, None, None, uint(self.deliveries)])
        head += encoded(DELIVERY_ANNOTATIONS, {symbol("x-opt-lock-token"): token}) + encoded(ANNOTATIONS, annotations)
        return head + b"".join(raw for _, raw in self.sections)


@dataclasses.dataclass
class Lock:
    queue: str
    message: Stored
    until: float


@dataclasses.dataclass
class Attached:
    """Our end of a link, and when it was last used."""

    link: Any
    path: str
    used: float


class Client:
    """A connection. SASL is spoken here, because Proton offers no mechanism that it does not know."""

    def __init__(self, stream: socket.socket) -> None:
        self.stream, self.since = stream, time.time()
        self.received, self.unsent = b"", b""
        self.greeted = self.signed_in = False
        self.tokens: dict[str, float] = {}
        self.links: dict[Any, Attached] = {}
        self.events, self.connection, self.transport = proton.Collector(), proton.Connection(), proton.Transport()
        self.connection.collect(self.events)
        self.transport.max_frame_size, self.transport.idle_timeout = 65536, 240
        self.transport.bind(self.connection)

    def may_use(self, path: str) -> bool:
        return path == CBS or any(covers(scope, path) and end > time.time() for scope, end in self.tokens.items())

    def read(self) -> None:
        more = self.stream.recv(65536)
        if not more:
            raise ConnectionResetError
        self.received += more
        if not self.signed_in:
            self.sign_in()
        while self.signed_in and self.received and (room := self.transport.capacity()) > 0:
            self.transport.push(self.received[:room])
            self.received = self.received[room:]

    def sign_in(self) -> None:
        if not self.greeted and len(self.received) >= 8:
            if not self.received.startswith(SASL_HEADER):
                self.stream.send(SASL_HEADER)
                raise ConnectionAbortedError
            self.unsent += SASL_HEADER + sasl_frame(SASL_MECHANISMS, [Array(proton.UNDESCRIBED, Data.SYMBOL, *MECHANISMS)])
            self.greeted, self.received = True, self.received[8:]
        size = int.from_bytes(self.received[:4], "big")
        if self.greeted and len(self.received) >= max(size, 8):
            if decoded(self.received[4 * self.received[4] : size])[1][0] not in MECHANISMS:
                self.stream.send(self.unsent + sasl_frame(SASL_OUTCOME, [ubyte(1)]))
                raise ConnectionAbortedError
            self.unsent += sasl_frame(SASL_OUTCOME, [ubyte(0)])
            self.signed_in, self.received = True, self.received[size:]

    def write(self) -> None:
        pending = 0
        if self.signed_in:
            self.transport.tick(time.monotonic())
            while (pending := self.transport.pending()) > 0:
                self.unsent += bytes(self.transport.peek(pending))
                self.transport.pop(pending)
        if self.unsent:
            with contextlib.suppress(BlockingIOError):
                self.unsent = self.unsent[self.stream.send(self.unsent) :]
        if pending < 0 and not self.unsent:
            raise ConnectionAbortedError


class Namespace:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.queues: dict[str, list[Stored]] = {name.lower() + part: [] for name in options.entity or ["orders"] for part in ("", DEAD)}
        self.locks: dict[uuid.UUID, Lock] = {}
        self.counts = dict.fromkeys(COUNTS.split(), 0)
        self.sends = 0

    def stats(self) -> dict[str, int]:
        dead = sum(len(messages) for name, messages in self.queues.items() if name.endswith(DEAD))
        return {"waiting": sum(map(len, self.queues.values())) - dead, "locked": len(self.locks), "dead": dead} | self.counts

    def serve(self, client: Client) -> None:
        while event := client.events.peek():
            self.handle(client, event)
            client.events.pop()
        now = time.time()
        if not client.tokens and now > client.since + FIRST_TOKEN_WITHIN:
            raise ConnectionAbortedError
        for attached in list(client.links.values()):
            forced = f"The link '{attached.link.name}' is force detached."
            if not client.may_use(attached.path):
                why = f"{forced} Code: RenewToken. Details: Unauthorized access."
                self.drop(client, attached.link, "dropped_token", Condition("amqp:link:detach-forced", why))
            elif attached.path != CBS and now > attached.used + self.options.idle:
                why = f"{forced} Detach origin: IdleTimerExpired."
                self.drop(client, attached.link, "dropped_idle", Condition("amqp:link:detach-forced", why))

    def handle(self, client: Client, event: Any) -> None:
        match event.type:
            case Event.CONNECTION_REMOTE_OPEN:
                self.counts["connections"] += 1
                client.connection.container = "stand-in"
                client.connection.open()
            case Event.CONNECTION_REMOTE_CLOSE:
                client.links.clear()
                client.connection.close()
            case Event.SESSION_REMOTE_OPEN:
                event.session.open()
            case Event.SESSION_REMOTE_CLOSE:
                client.links = {link: attached for link, attached in client.links.items() if link.session != event.session}
                event.session.close()
            case Event.LINK_REMOTE_OPEN:
                self.attach(client, event.link)
            case Event.LINK_REMOTE_CLOSE:
                client.links.pop(event.link, None)
                event.link.close()
            case Event.LINK_REMOTE_DETACH:
                client.links.pop(event.link, None)
                event.link.detach()
            case Event.DELIVERY if event.link in client.links:
                client.links[event.link].used = time.time()
                if event.link.is_receiver:
                    self.take(client, event.link)
                elif client.links[event.link].path in self.queues:
                    self.settle(event.delivery)
            case Event.TRANSPORT_ERROR:
                print(f"service_bus.py: {client.transport.condition}", file=sys.stderr)

    def attach(self, client: Client, link: Any) -> None:
        path = path_of((link.remote_source if link.is_sender else link.remote_target).address)
        error = None
        if not client.may_use(path):
            claim = "Listen" if link.is_sender else "Send"
            error = Condition("amqp:unauthorized-access", f"Unauthorized access. '{claim}' claim(s) are required to perform this operation.")
        elif path != CBS and path.removesuffix(MANAGEMENT) not in self.queues:
            error = Condition("amqp:not-found", f"The messaging entity '{path}' could not be found.")
        elif link.is_receiver and path.endswith(DEAD):
            error = Condition("amqp:not-allowed", "Cannot create a sender on a sub-queue.")
        if error:
            link.source.type = link.target.type = proton.Terminus.UNSPECIFIED
            link.open()
            self.drop(client, link, "links_refused", error)
            return
        link.source.copy(link.remote_source)
        link.target.copy(link.remote_target)
        link.snd_settle_mode, link.rcv_settle_mode = link.remote_snd_settle_mode, link.remote_rcv_settle_mode
        if link.is_receiver:
            link.max_message_size = LARGEST
            link.flow(CREDIT)
        link.open()
        client.links[link] = Attached(link, path, time.time())
        self.counts["links"] += path in self.queues

    def drop(self, client: Client, link: Any, count: str, error: Any) -> None:
        self.counts[count] += 1
        client.links.pop(link, None)
        link.condition = error
        link.close()

    def take(self, client: Client, link: Any) -> None:
        """Reads what has come whole on a link."""
        path = client.links[link].path
        while (delivery := link.current) is not None and (delivery.aborted or not delivery.partial):
            if delivery.pending > LARGEST:
                why = f"The received message (size:{delivery.pending} bytes) exceeds the limit ({LARGEST} bytes) currently allowed on the link."
                self.drop(client, link, "dropped_oversized", Condition("amqp:link:message-size-exceeded", why))
                return
            if link.credit < CREDIT // 2:
                link.flow(CREDIT - link.credit)
            if delivery.aborted:
                delivery.settle()
                continue
            raw = bytes(link.recv(delivery.pending) or b"")
            link.advance()
            try:
                if path not in self.queues:
                    self.reply(client, client.links[link], raw)
                elif not self.store(path, raw):
                    continue
                delivery.update(Delivery.ACCEPTED)
            except Refusal as refusal:
                delivery.local.condition = refusal.error()
                delivery.update(Delivery.REJECTED)
            delivery.settle()

    def store(self, queue: str, raw: bytes) -> bool:
        """Returns whether the sender is told."""
        self.sends += 1
        if self.options.busy_every and self.sends % self.options.busy_every == 0:
            self.counts["busy"] += 1
            why = "The request was terminated because the entity is being throttled. Error code : 50009. Please wait 2 seconds and try again."
            raise Refusal(503, "com.microsoft:server-busy", why)
        sections = []
        while raw:
            try:
                code, value, length = decoded(raw)
            except (proton.DataException, AttributeError, ValueError):
                raise Refusal(400, "amqp:decode-error", "The message is not valid.") from None
            if code == PROPERTIES and any(isinstance(field, str) and len(field) > 128 for field in value[:1] + value[10:11]):
                raise Refusal(400, "com.microsoft:argument-out-of-range", "The message id or session id exceeds 128 characters.")
            if code >= PROPERTIES:
                sections.append((code, raw[:length]))
            raw = raw[length:]
        self.counts["stored"] += 1
        heapq.heappush(self.queues[queue], Stored(self.counts["stored"], sections, time.time()))
        every = self.options.lose_confirmation_every
        lost = bool(every) and self.counts["stored"] % every == 0
        self.counts["confirmations_lost"] += lost
        return not lost

    def reply(self, client: Client, asked: Attached, raw: bytes) -> None:
        request = Message()
        request.decode(raw)
        back = [each for each in client.links.values() if each.link.is_sender and each.path == asked.path]
        # Microsoft's client names no address for the replies of $cbs.
        back = [each for each in back if each.link.target.address == request.reply_to or not request.reply_to]
        if not back:
            raise Refusal(404, "amqp:not-found", f"No link leads to '{request.reply_to}'.")
        is_cbs = asked.path == CBS
        # The two nodes spell these differently.
        names = ("status-code", "status-description", "error-condition") if is_cbs else ("statusCode", "statusDescription", "errorCondition")
        body, values = None, [int32(202), "Accepted"] if is_cbs else [int32(200), "OK"]
        try:
            if is_cbs:
                self.put_token(client, request.properties or {}, request.body)
            else:
                body = self.manage(client, asked.path.removesuffix(MANAGEMENT), request.properties or {}, request.body)
        except Refusal as refusal:
            self.counts["tokens_refused"] += is_cbs
            values = [int32(refusal.status), refusal.description, symbol(refusal.condition)]
        back[-1].used = time.time()
        response = Message(body=body, correlation_id=request.id, properties=dict(zip(names, values)))
        # A message has a body, if only a null.
        self.send(back[-1].link, uuid.uuid4(), bytes(response.encode()) + (b"\x00\x53\x77\x40" if body is None else b"")).settle()

    def put_token(self, client: Client, properties: dict[str, Any], token: object) -> None:
        audience, kind = properties.get("name"), properties.get("type")
        if properties.get("operation") != "put-token" or not isinstance(token, str) or "://" not in str(audience):
            raise Refusal(400, "com.microsoft:argument-error", "Expected put-token, with a URL as its name and a string as its body.")
        try:
            # Microsoft's client calls its signatures `jwt`, too.
            if kind in ("jwt", "servicebus.windows.net:sastoken") and token.startswith("SharedAccessSignature "):
                end = end_of_signature(token, str(audience), self.options.key_name, self.options.key)
            elif kind == "jwt":
                end = end_of_jwt(token)
            else:
                raise ValueError(kind)
        except (KeyError, TypeError, ValueError):
            raise Refusal(401, "com.microsoft:auth-failed", "MalformedToken: The token cannot be read as its type.") from None
        if end <= time.time():
            raise Refusal(401, "com.microsoft:auth-failed", "ExpiredToken: The token is expired.")
        client.tokens[path_of(audience)] = min(end, time.time() + self.options.token_life)
        self.counts["tokens"] += 1

    def manage(self, client: Client, queue: str, properties: dict[str, Any], body: Any) -> object:
        operation = properties.get("operation")
        if operation == "com.microsoft:peek-message":
            found = self.queues[queue] + [lock.message for lock in self.locks.values() if lock.queue == queue]
            if not found:
                raise Refusal(204, "com.microsoft:message-not-found", "No messages were found.")
            return {"messages": [{"message": each.transfer(uuid.uuid4(), 0)} for each in sorted(found)[: body["message-count"]]]}
        if operation not in ("com.microsoft:renew-lock", "com.microsoft:update-disposition"):
            raise Refusal(501, "amqp:not-implemented", f"The stand-in has no operation '{operation}'.")
        array = body.get("lock-tokens") if isinstance(body, dict) else None
        if not isinstance(array, Array) or array.type != Data.UUID:
            raise Refusal(400, "com.microsoft:argument-error", "'lock-tokens' has to be an array of uuid.")
        locks = [self.held(token, queue) for token in array.elements]
        for attached in client.links.values():
            if attached.link.name == properties.get("associated-link-name"):
                attached.used = time.time()
        if operation == "com.microsoft:renew-lock" and self.options.busy_renewals > 0:
            self.options.busy_renewals -= 1
            raise Refusal(503, "com.microsoft:server-busy", "The entity is being throttled.")
        if operation == "com.microsoft:renew-lock":
            for lock in locks:
                lock.until = time.time() + self.options.lock
                self.counts["renewals"] += 1
            return {"expirations": Array(proton.UNDESCRIBED, Data.TIMESTAMP, *(timestamp(int(lock.until * 1000)) for lock in locks))}
        for token in set(array.elements):
            match body.get("disposition-status"):
                case "suspended":
                    self.bury(self.locks.pop(token), body.get("deadletter-reason"), body.get("deadletter-description"))
                case "completed" | "abandoned" as outcome:
                    self.unlock(token, outcome)
                case other:
                    raise Refusal(501, "amqp:not-implemented", f"The stand-in has no disposition '{other}'.")
        return None

    def held(self, token: uuid.UUID, queue: str | None = None) -> Lock:
        lock = self.locks.get(token)
        if not lock or queue not in (None, lock.queue):
            self.counts["locks_lost"] += 1
            raise Refusal(410, LOCK_LOST, "The lock supplied is invalid. Either the lock expired, or the message has already been removed.")
        return lock

    def settle(self, delivery: Any) -> None:
        state, remote = delivery.remote_state, delivery.remote
        if state not in (Delivery.ACCEPTED, Delivery.REJECTED, Delivery.RELEASED, Delivery.MODIFIED) or delivery.local_state:
            return
        token = delivery.token
        try:
            self.held(token)
        except Refusal as refusal:
            state, delivery.local.condition = Delivery.REJECTED, refusal.error()
        else:
            if state == Delivery.ACCEPTED:
                self.unlock(token, "completed")
            elif state == Delivery.RELEASED:
                self.unlock(token, "released")
            elif state == Delivery.MODIFIED:
                self.unlock(token, "deferred" if remote.undeliverable else "abandoned")
            elif remote.condition and remote.condition.name == "com.microsoft:dead-letter":
                info = remote.condition.info or {}
                self.bury(self.locks.pop(token), info.get("DeadLetterReason"), info.get("DeadLetterErrorDescription"))
            else:
                self.unlock(token, "abandoned")
        delivery.update(state)
        delivery.settle()

    def unlock(self, token: uuid.UUID, why: str) -> None:
        lock = self.locks.pop(token)
        self.counts[why] += 1
        if why in ("completed", "deferred"):
            return
        lock.message.deliveries += why != "released"
        if lock.message.deliveries >= self.options.max_deliveries and not lock.queue.endswith(DEAD):
            self.bury(lock, "MaxDeliveryCountExceeded", f"Message could not be consumed after {lock.message.deliveries} delivery attempts.")
        else:
            heapq.heappush(self.queues[lock.queue], lock.message)

    def bury(self, lock: Lock, reason: object, description: object) -> None:
        said = {"DeadLetterReason": reason, "DeadLetterErrorDescription": description}
        lock.message.add_properties({name: value for name, value in said.items() if value is not None})
        lock.message.source = lock.queue.removesuffix(DEAD)
        heapq.heappush(self.queues[lock.message.source + DEAD], lock.message)

    def send(self, link: Any, token: uuid.UUID, raw: bytes) -> Any:
        # The tag is the token in the byte order of .NET.
        delivery = link.delivery(token.bytes_le)
        delivery.token = token
        link.stream(raw)
        link.advance()
        return delivery

    def hand_out(self, clients: list[Client]) -> None:
        now = time.time()
        for token in [token for token, lock in self.locks.items() if lock.until <= now]:
            self.unlock(token, "locks_expired")
        receivers = [each for client in clients for each in client.links.values() if each.link.is_sender and each.path in self.queues]
        for receiver in sorted(receivers, key=lambda each: each.used):
            link, waiting = receiver.link, self.queues[receiver.path]
            while waiting and link.credit > 0:
                token, lock = uuid.uuid4(), Lock(receiver.path, heapq.heappop(waiting), now + self.options.lock)
                self.locks[token], receiver.used = lock, now
                self.counts["delivered"] += 1
                delivery = self.send(link, token, lock.message.transfer(token, lock.until))
                if link.snd_settle_mode == Link.SND_SETTLED:
                    self.unlock(token, "completed")
                    delivery.settle()
            link.drained()


def run(namespace: Namespace, listener: socket.socket) -> None:
    clients: list[Client] = []
    typed = b""
    # Unlike epoll, it takes any kind of stdin.
    selector = selectors.PollSelector()
    selector.register(listener, selectors.EVENT_READ)
    selector.register(sys.stdin, selectors.EVENT_READ)

    def forget(client: Client) -> None:
        clients.remove(client)
        selector.unregister(client.stream)
        client.stream.close()

    while True:
        ready = {key.fileobj for key, _ in selector.select(0.02)}
        if listener in ready:
            stream = listener.accept()[0]
            stream.setblocking(False)
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            clients.append(Client(stream))
            selector.register(stream, selectors.EVENT_READ)
        for client in clients.copy():
            try:
                if client.stream in ready:
                    client.read()
                namespace.serve(client)
            except (OSError, proton.ProtonException):
                forget(client)
        namespace.hand_out(clients)
        for client in clients.copy():
            try:
                client.write()
            except OSError:
                forget(client)
        if sys.stdin in ready:
            if not (more := os.read(sys.stdin.fileno(), 4096)):
                return
            *lines, typed = (typed + more).split(b"\n")
            for _ in range(lines.count(b"stats")):
                print(json.dumps(namespace.stats()), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--port", type=int, default=0, help="a free one unless given")
    parser.add_argument("--entity", action="append", help="a queue; may be repeated; `orders` unless given")
    parser.add_argument("--key-name", default="RootManageSharedAccessKey")
    parser.add_argument("--key", default="SAS_KEY_VALUE")
    parser.add_argument("--token-life", type=float, default=float("inf"), metavar="SECONDS", help="no token holds longer after it is put")
    parser.add_argument("--idle", type=float, default=600, metavar="SECONDS", help="links that are not used for so long are dropped")
    parser.add_argument("--lock", type=float, default=60, metavar="SECONDS")
    parser.add_argument("--max-deliveries", type=int, default=10, metavar="N")
    parser.add_argument("--busy-every", type=int, default=0, metavar="N", help="every Nth message is rejected with server-busy")
    parser.add_argument("--busy-renewals", type=int, default=0, metavar="N", help="the first N renewals of locks get server-busy")
    parser.add_argument("--lose-confirmation-every", type=int, default=0, metavar="N", help="every Nth that is stored is never settled")
    options = parser.parse_args()
    with socket.create_server(("127.0.0.1", options.port)) as listener:
        print("ready", listener.getsockname()[1], flush=True)
        run(Namespace(options), listener)


if __name__ == "__main__":
    main()
