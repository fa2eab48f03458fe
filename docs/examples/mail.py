import asyncio
import functools
import sys

import aetcd
import grpc

sys.modules.update(kv_pb2=aetcd.rpc.kv_pb2, rpc_pb2=aetcd.rpc.rpc_pb2)
import coordination_pb2 as pb  # noqa: E402
import coordination_pb2_grpc  # noqa: E402

QUEUE, JOBS, MARKS = b"{mail}/", b"{mail}/jobs/", b"{mail}/claims/"


async def in_keyspace(_, proceed, details, request):
    metadata = grpc.aio.Metadata(*details.metadata or (), ("corestone-keyspace", "orders"))
    return await proceed(details._replace(metadata=metadata), request)


class Calls(grpc.aio.UnaryUnaryClientInterceptor):
    intercept_unary_unary = in_keyspace


class Streams(grpc.aio.StreamStreamClientInterceptor):
    intercept_stream_stream = in_keyspace


async def take(etcd, calls, lease):
    """Waits for a job, and returns the claim that holds it."""
    while True:
        request = pb.ClaimRequest(prefix=JOBS, marks=MARKS, lease=lease.id)
        first = claim = await calls.Claim(request, metadata=etcd.metadata)
        while claim.more and not claim.kvs:
            request.start = claim.next
            claim = await calls.Claim(request, metadata=etcd.metadata)
        if claim.kvs:
            return claim
        print("waiting", flush=True)
        await etcd.watch_prefix_once(QUEUE, start_revision=first.header.revision + 1)


async def finish(etcd, claim):
    """Deletes the job and its mark, unless the job has gone to another consumer."""
    job, txn = claim.kvs[0].key, etcd.transactions
    mark = MARKS + job.removeprefix(JOBS)
    is_held = txn.create(mark) == claim.header.revision
    succeeded, _ = await etcd.transaction([is_held], [txn.delete(job), txn.delete(mark)], [])
    return succeeded


async def renew(lease):
    while True:
        await asyncio.sleep(3)
        await lease.refresh()


async def main():
    aetcd.rpc.insecure_channel = functools.partial(
        grpc.aio.insecure_channel, interceptors=[Calls(), Streams()]
    )
    async with aetcd.Client("127.0.0.1", 2379, "root", "secret") as etcd:
        calls = coordination_pb2_grpc.CoordinationStub(etcd.channel)
        starts = await calls.Add(pb.AddRequest(key=b"starts", delta=1), metadata=etcd.metadata)
        print("start", starts.value)

        lease = await etcd.lease(10)
        async with asyncio.TaskGroup() as tasks:
            renewals = tasks.create_task(renew(lease))
            claim = await take(etcd, calls, lease)
            print("sending", claim.kvs[0].value.decode())
            print("finished" if await finish(etcd, claim) else "lost")
            renewals.cancel()
        await lease.revoke()


asyncio.run(main())
