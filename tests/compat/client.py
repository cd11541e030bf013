"""A program written against release 0.5: client.py HOST:PORT SECRET_FILE TARGET_NODE PROGRAM. Ends with 0 if all went well."""

import json
import sys
import time

import grpc
from assets_pb2 import GetConfigRequest, PutConfigRequest
from assets_pb2_grpc import ConfigServiceStub
from jobs_pb2 import JobRequest, ListRunsRequest
from jobs_pb2_grpc import JobServiceStub
from quorate_pb2 import (
    DeployServiceRequest, KvEvent, ListRequest, LogsRequest, MigrateServiceRequest, PutRequest, RangeRequest,
    RequestId, WatchRequest, WhyRequest, WriteOptions,
)
from quorate_pb2_grpc import KVStub, NodeServiceStub, ServiceServiceStub
from sessions_pb2 import KeepSessionRequest, OpenSessionRequest
from sessions_pb2_grpc import SessionServiceStub

address, secret_file, target, program = sys.argv[1:]
with open(secret_file) as file:
    header = [("authorization", "Bearer " + file.read().strip())]
channel = grpc.insecure_channel(address)
nodes, services, kv = NodeServiceStub(channel), ServiceServiceStub(channel), KVStub(channel)


def call(method, request):
    return method(request, metadata=header, timeout=30)


def options(sequence):
    return WriteOptions(request=RequestId(client="python", sequence=sequence), operator="python", **{"from": "test"})


def until(what, look):
    deadline = time.monotonic() + 60
    while True:
        found = look()
        if found:
            return found
        assert time.monotonic() < deadline, f"not within 60 s: {what}"
        time.sleep(0.1)


def running():
    instances = call(services.ListInstances, ListRequest()).instances
    return [one for one in instances if one.service == "python" and one.state == "running"]


listed = call(nodes.ListNodes, ListRequest())
assert target in [node.name for node in listed.nodes] and listed.origin.revision > 0, listed

spec = {"name": "python", "spec": {"command": [program, "workload"]}, "placement": {"affinity": [f"node != {target}"]}}
deployed = call(services.DeployService, DeployServiceRequest(spec=json.dumps(spec), options=options(1)))
assert deployed.changed and deployed.revision > 0, deployed
again = call(services.DeployService, DeployServiceRequest(spec=json.dumps(spec), options=options(1)))
assert again == deployed, "the same request has the same answer"
assert until("it runs", running)[0].node != target
listed = call(services.ListServices, ListRequest()).services
assert [(one.wanted, one.executor, one.priority) for one in listed if one.name == "python"] == [(1, "process", "normal")]

moved = call(services.MigrateService, MigrateServiceRequest(slot="python/0", to=target, options=options(2)))


def operations():
    return call(services.ListOperations, ListRequest()).operations


until("the move ends", lambda: [one for one in operations() if one.id == moved.operation and one.result == "done"])
assert until("it runs there", running)[0].node == target

why = call(services.Why, WhyRequest(subject="python"))
assert why.subject == "service python" and why.verdict and why.because, why


def output():
    return b"".join(part.chunk for part in call(services.Logs, LogsRequest(slot="python/0", tail=10)))


until("its output is read", lambda: b"started with the counter" in output())

before = call(kv.Put, PutRequest(key=b"python/0", value=b"none"))
watch = WatchRequest(key=b"python/", range_end=b"python0", after_revision=before.revision)
changes = kv.Watch(watch, metadata=header, timeout=60)
put = call(kv.Put, PutRequest(key=b"python/1", value=b"one", options=options(3)))
change = next(changes)
event = change.events[0]
assert (change.revision, event.kind, event.kv.key) == (put.revision, KvEvent.KIND_PUT, b"python/1"), change
found = call(kv.Range, RangeRequest(key=b"python/", range_end=b"python0")).kvs
assert [(one.key, one.value) for one in found] == [(b"python/0", b"none"), (b"python/1", b"one")], found
try:
    call(kv.Put, PutRequest(key=b"python/1", value=b"two", if_revision=1))
    raise AssertionError("a stale put was taken")
except grpc.RpcError as refused:
    said = dict(refused.trailing_metadata())
    assert said.get("quorate-code") == "stale_revision", said
changes.cancel()

configs, jobs, sessions = ConfigServiceStub(channel), JobServiceStub(channel), SessionServiceStub(channel)
call(configs.PutConfig, PutConfigRequest(config="colour", value=b"red", options=options(4)))
assert call(configs.GetConfig, GetConfigRequest(config="colour")).value == b"red"

job = {"job": "report", "spec": {"command": ["/bin/true"]}}
call(services.DeployService, DeployServiceRequest(spec=json.dumps(job), options=options(5)))
run = call(jobs.RunJob, JobRequest(job="report", options=options(6))).run
succeeded = ListRunsRequest(job="report", run=run, states=["succeeded"])
until("the run succeeds", lambda: call(jobs.ListRuns, succeeded).records)

handle = call(sessions.OpenSession, OpenSessionRequest(group="python", identifier="me", ttl_ms=60000, campaign=True))
until("the session leads", lambda: call(sessions.KeepSession, KeepSessionRequest(session=handle.session)).is_leader)
call(sessions.CloseSession, handle)
