"""A FastAPI application with one client for its lifespan, and a request that opens its own."""

import asyncio
import contextlib

from fastapi import FastAPI, Request
from fastapi.responses import PlainTextResponse, StreamingResponse

from kvstore.client import AsyncClient
from tests.client.hosts.processes import TTL_S
from tests.client.peers import WAIT_S


def connect():
    return AsyncClient(timeout_s=WAIT_S, dial_timeout_s=WAIT_S)


@contextlib.asynccontextmanager
async def lifespan(app):
    async with connect() as etcd, etcd.mirror("flags/") as flags, etcd.lock("web", ttl=TTL_S):
        yield {"etcd": etcd, "flags": flags}
    print("the client is closed", flush=True)


app = FastAPI(lifespan=lifespan)


@app.get("/flag", response_class=PlainTextResponse)
async def flag(request: Request):
    return request.state.flags.get("flags/checkout", "unset")


@app.get("/export/{client}/{name}")
async def export(request: Request, client: str, name: str):
    """Hold a lock until the browser leaves, which makes anyio cancel the response."""

    async def rows():
        opening = connect() if client == "own" else contextlib.nullcontext(request.state.etcd)
        try:
            async with opening as etcd, etcd.lock(name, ttl=TTL_S):
                yield "locked\n"
                await asyncio.Event().wait()
        except asyncio.CancelledError:
            print(f"{name} is cancelled", flush=True)
            raise

    return StreamingResponse(rows())
