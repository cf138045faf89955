"""The messages and the service of the Open Inference Protocol over gRPC, as Python classes, with their registration at a server.

The tables below are the wire format: names, numbers and types of the fields that this service reads or writes, as in
https://github.com/open-inference/open-inference-protocol/blob/main/specification/protocol/open_inference_grpc.proto (Apache-2.0).
A member may use Triton's client, which has the package `inference` too, so the classes are not generated code.
"""

from __future__ import annotations

from typing import Any

import grpc  # type: ignore[import-untyped]
from google.protobuf.message import DecodeError  # type: ignore[import-untyped]

from coe.serving.http.protocol import refused
from coe.utils.protobuf_classes import Field, message_classes

Message = Any
"""An instance of one of the classes."""

PACKAGE = "inference"
SERVICE = f"{PACKAGE}.GRPCInferenceService"
METHODS = ("ServerLive", "ServerReady", "ServerMetadata", "ModelReady", "ModelMetadata", "ModelInfer")
SERVICER = f"{__name__}:add_servicer"
"""The dotted path for Serve's `grpc_servicer_functions`."""

MESSAGES: dict[str, tuple[Field, ...]] = {
    "ServerLiveRequest": (),
    "ServerLiveResponse": (Field("live", 1, "bool"),),
    "ServerReadyRequest": (),
    "ServerReadyResponse": (Field("ready", 1, "bool"),),
    "ServerMetadataRequest": (),
    "ServerMetadataResponse": (
        Field("name", 1, "string"),
        Field("version", 2, "string"),
        Field("extensions", 3, "string", "many"),
    ),
    "ModelReadyRequest": (Field("name", 1, "string"), Field("version", 2, "string")),
    "ModelReadyResponse": (Field("ready", 1, "bool"),),
    "ModelMetadataRequest": (Field("name", 1, "string"), Field("version", 2, "string")),
    "TensorMetadata": (Field("name", 1, "string"), Field("datatype", 2, "string"), Field("shape", 3, "int64", "many")),
    "ModelMetadataResponse": (
        Field("name", 1, "string"),
        Field("versions", 2, "string", "many"),
        Field("platform", 3, "string"),
        Field("inputs", 4, "TensorMetadata", "many"),
        Field("outputs", 5, "TensorMetadata", "many"),
    ),
    "InferParameter": (
        Field("bool_param", 1, "bool", "choice"),
        Field("int64_param", 2, "int64", "choice"),
        Field("string_param", 3, "string", "choice"),
        Field("double_param", 4, "double", "choice"),
        Field("uint64_param", 5, "uint64", "choice"),
    ),
    "InferTensorContents": (
        Field("bool_contents", 1, "bool", "many"),
        Field("int_contents", 2, "int32", "many"),
        Field("int64_contents", 3, "int64", "many"),
        Field("uint_contents", 4, "uint32", "many"),
        Field("uint64_contents", 5, "uint64", "many"),
        Field("fp32_contents", 6, "float", "many"),
        Field("fp64_contents", 7, "double", "many"),
        Field("bytes_contents", 8, "bytes", "many"),
    ),
    "InferInputTensor": (
        Field("name", 1, "string"),
        Field("datatype", 2, "string"),
        Field("shape", 3, "int64", "many"),
        Field("parameters", 4, "InferParameter", "map"),
        Field("contents", 5, "InferTensorContents"),
    ),
    "InferRequestedOutputTensor": (Field("name", 1, "string"), Field("parameters", 2, "InferParameter", "map")),
    "ModelInferRequest": (
        Field("model_name", 1, "string"),
        Field("model_version", 2, "string"),
        Field("id", 3, "string"),
        Field("parameters", 4, "InferParameter", "map"),
        Field("inputs", 5, "InferInputTensor", "many"),
        Field("outputs", 6, "InferRequestedOutputTensor", "many"),
        Field("raw_input_contents", 7, "bytes", "many"),
    ),
    "InferOutputTensor": (
        Field("name", 1, "string"),
        Field("datatype", 2, "string"),
        Field("shape", 3, "int64", "many"),
    ),
    "ModelInferResponse": (
        Field("model_name", 1, "string"),
        Field("model_version", 2, "string"),
        Field("id", 3, "string"),
        Field("parameters", 4, "InferParameter", "map"),
        Field("outputs", 5, "InferOutputTensor", "many"),
        Field("raw_output_contents", 6, "bytes", "many"),
    ),
}

CLASSES = message_classes(PACKAGE, MESSAGES)


def read(name: str, body: bytes) -> Message:
    """A message from its bytes; `InvalidInput` for invalid ones."""
    try:
        return CLASSES[name].FromString(body)
    except DecodeError as error:
        raise refused("message", f"must be a {name}", str(error)) from None


def add_servicer(servicer: Any, server: Any) -> None:
    """Register the methods of `servicer` with `server`; they get requests as bytes.

    So a message that is invalid or too large is refused by our own code, with our messages.
    """
    handlers = {
        name: grpc.unary_unary_rpc_method_handler(
            getattr(servicer, name), response_serializer=lambda message: message.SerializeToString()
        )
        for name in METHODS
    }
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, handlers),))
