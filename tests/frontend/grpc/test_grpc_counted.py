"""gRPC metrics for client versions and message counts."""

from tests.frontend.fakes import FakeMember
from tests.frontend.grpc.rig import serving
from trioetcd.api import messages as m

PUT = "/etcdserverpb.KV/Put"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"


def lines_of(member: FakeMember, name: str, *labels: str) -> list[str]:
    return [
        line
        for line in member.rpcs.text().decode().splitlines()
        if line.startswith(f"{name}{{") and all(label in line for label in labels)
    ]


async def test_request_metrics_are_labelled_by_client_api_version(tcp: bool) -> None:
    member = FakeMember()
    async with serving(member, tcp=tcp) as server:
        client = await server.client()
        for version in ("3.7", "3.7", "3.5", "", 'a"b\\c'):
            assert (await client.call(PUT, m.PutRequest(key=b"k"), client_api_version=version)).status[0] == 0
        answer = client.answers[await client.start(KEEP_ALIVE, end=True, client_api_version="3.7")]
        await client.until(lambda: answer.has_ended)
    assert lines_of(member, "etcd_server_client_requests_total") == [
        'etcd_server_client_requests_total{client_api_version="unknown",type="stream"} 0',
        'etcd_server_client_requests_total{client_api_version="unknown",type="unary"} 1',
        'etcd_server_client_requests_total{client_api_version="3.7",type="stream"} 1',
        'etcd_server_client_requests_total{client_api_version="3.7",type="unary"} 2',
        'etcd_server_client_requests_total{client_api_version="3.5",type="unary"} 1',
        r'etcd_server_client_requests_total{client_api_version="a\"b\\c",type="unary"} 1',
    ]
    [started] = lines_of(member, "grpc_server_started_total", 'grpc_method="Put"')
    [handled] = lines_of(member, "grpc_server_handled_total", 'grpc_method="Put"', 'grpc_code="OK"')
    assert (started.split()[-1], handled.split()[-1]) == ("5", "5"), (
        "grpc_server_started_total and grpc_server_handled_total must count all 5 Puts, from any client API version"
    )


async def test_the_number_of_client_api_version_labels_is_bounded() -> None:
    member = FakeMember()
    async with serving(member) as server:
        client = await server.client()
        for number in range(100):
            await client.call(PUT, m.PutRequest(key=b"k"), client_api_version=f"{number}")
    counts = [int(line.split()[-1]) for line in lines_of(member, "etcd_server_client_requests_total", "unary")]
    assert (len(counts), sum(counts)) == (32, 100)


async def test_sent_and_received_message_metrics_match_grpc_go() -> None:
    member = FakeMember()
    async with serving(member) as server:
        client = await server.client()
        await client.call(PUT, m.PutRequest(key=b"k"))
        await client.call(PUT, m.PutRequest())  # rejected
        requests = [m.LeaseKeepAliveRequest(ID=number) for number in (1, 2, 3)]
        answer = client.answers[await client.start(KEEP_ALIVE, *requests, end=True)]
        await client.until(lambda: answer.has_ended)
    for method, received, sent in (("Put", 2, 1), ("LeaseKeepAlive", 3, 3)):
        [line] = lines_of(member, "grpc_server_msg_received_total", f'grpc_method="{method}"')
        assert line.endswith(f" {received}")
        [line] = lines_of(member, "grpc_server_msg_sent_total", f'grpc_method="{method}"')
        assert line.endswith(f" {sent}")
