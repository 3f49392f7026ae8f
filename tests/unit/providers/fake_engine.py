"""A stand-in for the Pulumi engine's gRPC service."""

from concurrent import futures
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import empty_pb2
from pulumi.runtime.proto import engine_pb2, engine_pb2_grpc

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT_S = 60


class FakeEngine(engine_pb2_grpc.EngineServicer):
    """An engine that records log requests as (message, URN, ephemeral), and the messages above the debug level.

    With `token`, it rejects a request without that token, as the engine does with `PULUMI_GRPC_AUTH=require`.
    """

    def __init__(self) -> None:
        self.token = ""
        self.lines: list[tuple[str, str, bool]] = []
        self.shown: list[str] = []
        self._server = grpc.server(futures.ThreadPoolExecutor(max_workers=4))
        engine_pb2_grpc.add_EngineServicer_to_server(self, self._server)
        self.address = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()

    def Log(self, request: Any, context: Any) -> empty_pb2.Empty:  # noqa: N802 - gRPC method
        if self.token and ("authorization", f"Bearer {self.token}") not in context.invocation_metadata():
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "missing run token")
        self.lines.append((request.message, request.urn, request.ephemeral))
        if request.severity != engine_pb2.DEBUG:
            self.shown.append(request.message)
        return empty_pb2.Empty()

    def stop(self) -> None:
        self._server.stop(0).wait()
