"""Learns the gRPC API by reflection and calls it with drawn messages: drawn_calls.py ENDPOINT ROUNDS SEED."""

import os
import random
import sys

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

# They would take away the cluster under test, its leader, the service that follows, or the tester's access.
LEFT_OUT = {"LeaveNode", "TransferLeader", "DeleteService", "PurgeService", "ChangeSecret"}
TEXTS = ["", "n1", "n3", "web", "web/0", "web/4294967295", "viewer", "pause", "../x", "\0", "\x1b[2J", "\u00e9" * 300, "a: [b"]
REFUSALS = {"INVALID_ARGUMENT", "NOT_FOUND", "ABORTED", "FAILED_PRECONDITION"}
AUTH = [("authorization", "Bearer " + os.environ["TOKEN"])]


class ReflectionChannel:
    """grpcio asks for v1alpha, whose messages are those of v1."""

    def __init__(self, channel):
        self.channel = channel

    def stream_stream(self, path, **options):
        call = self.channel.stream_stream(path.replace("v1alpha", "v1"), **options)
        return lambda requests: call(requests, metadata=AUTH)


def draw_value(field):
    if field.message_type:
        return draw_message(field.message_type)
    if field.enum_type:
        # 99 is no value of any enum.
        return random.choice([*field.enum_type.values_by_number, 99])
    return random.choice(
        {
            field.TYPE_STRING: TEXTS,
            field.TYPE_BYTES: [b"", b"a", random.randbytes(40)],
            field.TYPE_BOOL: [False, True],
            field.TYPE_UINT32: [0, 1, 2, 2**32 - 1],
            field.TYPE_UINT64: [0, 1, 2, 2**63, 2**64 - 1],
            field.TYPE_SINT32: [0, 1, -(2**31)],
        }[field.type]
    )


def draw_message(form):
    values = {}
    for field in (it for it in form.fields if random.random() < (0.3 if it.message_type else 0.9)):
        if field.message_type and field.message_type.GetOptions().map_entry:
            values[field.name] = {random.choice(TEXTS): random.choice(TEXTS)}
        else:
            values[field.name] = [draw_value(field), draw_value(field)] if field.is_repeated else draw_value(field)
    return GetMessageClass(form)(**values)


def make_call(channel, method, message, metadata):
    path = f"/{method.containing_service.full_name}/{method.name}"
    try:
        seconds = 0.2 if method.server_streaming and metadata else 30
        list(channel.unary_stream(path)(message.SerializeToString(), seconds, metadata))
    except grpc.RpcError as error:
        is_cut_short = method.server_streaming and error.code().name in ("DEADLINE_EXCEEDED", "CANCELLED")
        return ("OK" if is_cut_short else error.code().name), error.details()
    return "OK", ""


def main(endpoint, rounds, seed):
    random.seed(seed)
    channel = grpc.insecure_channel(endpoint)
    database = ProtoReflectionDescriptorDatabase(ReflectionChannel(channel))
    pool = DescriptorPool(database)
    services = [pool.FindServiceByName(name) for name in database.get_services() if name.startswith("quorate.v1.")]
    methods = [method for service in services for method in service.methods if method.name not in LEFT_OUT]
    assert len(methods) > 50, methods
    for method in methods * int(rounds):
        message = draw_message(method.input_type)
        assert make_call(channel, method, message, [])[0] == "UNAUTHENTICATED", method.name
        code, details = make_call(channel, method, message, AUTH)
        assert code == "OK" or code in REFUSALS, (method.name, message, code, details)
    print(f"{len(methods)} calls, {rounds} times each, seed {seed}")


main(*sys.argv[1:])
