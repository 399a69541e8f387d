"""The rounds and the table of http.sh, which starts the cluster and passes on its settings."""

import argparse
import json
import re
import resource
import subprocess
import sys
import tempfile
from collections.abc import Callable
from statistics import median

from http_load import Cost, cpu_s, wrk

# The fields `bucket` and `key` of a get, in a frame of gRPC.
GRPC_GET = b"\0\0\0\0\x19\x0a\x05bench\x12\x10user000000000007"
GRPC_HEADERS = ("content-type: application/grpc", "te: trailers")


def quic(args: argparse.Namespace, phase: str, bucket: str) -> Cost:
    """Runs one phase of `dyn bench`."""
    words = f"bench --json --phases {phase} --bucket {bucket} --keys {args.keys} --popularity"
    words += f" uniform --seconds {args.seconds} --pids {','.join(map(str, args.nodes))}"
    done = subprocess.run([args.dyn, *words.split()], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"dyn bench has failed:\n{done.stdout}{done.stderr}")
    [result] = json.loads(done.stdout)["phases"]
    if result["absent"]:
        sys.exit(f"{result['absent']} gets have found no value")
    cpu = result["cpu_us_per_op"]
    return Cost(cpu["nodes"], cpu["client"], result["ops_per_s"])


def grpc(args: argparse.Namespace) -> Cost:
    """Runs h2load, which gets one key again and again."""

    def used() -> tuple[float, float]:
        child = resource.getrusage(resource.RUSAGE_CHILDREN)
        return sum(map(cpu_s, args.nodes)), child.ru_utime + child.ru_stime

    with tempfile.NamedTemporaryFile(buffering=0) as body:
        body.write(GRPC_GET)
        command = ["h2load", "-t1", "-c4", "-m16", f"-D{args.seconds}", "-d", body.name]
        for header in (f"authorization: Bearer {args.token}", *GRPC_HEADERS):
            command += ["-H", header]
        command.append(f"https://{args.at_node}/dynkv.v1.Store/Get")
        before = used()
        output = subprocess.check_output(command, text=True)
    servers, generator = (end - begin for begin, end in zip(before, used()))
    # A refusal has the status 200 as well, but no data.
    done = re.search(r"([1-9]\d*) succeeded, 0 failed.*\((\d+)\) data", output, re.DOTALL)
    if not done or int(done[2]) < 1024 * (count := int(done[1])):
        sys.exit(f"not all requests have succeeded:\n{output}")
    return Cost(servers / count * 1e6, generator / count * 1e6, count / args.seconds)


def sides(args: argparse.Namespace) -> dict[tuple[str, str], Callable[[int], Cost]]:
    """The measurement of each operation and path, as a function of the round."""

    def get(address: str, pids: list[int]) -> Cost:
        return wrk(address, f"{args.token} bench {args.keys} 0", args.seconds, pids)

    def put(address: str, pids: list[int], bucket: str) -> Cost:
        return wrk(address, f"{args.token} {bucket} 0 1", args.seconds, pids)

    nodes, both = args.nodes, [*args.nodes, args.gateway_pid]
    return {
        ("get", "QUIC"): lambda _: quic(args, "c", "bench"),
        ("get", "HTTP at a node"): lambda _: get(args.at_node, nodes),
        ("get", "HTTP through a gateway"): lambda _: get(args.gateway, both),
        ("get", "gRPC at a node, one key"): lambda _: grpc(args),
        ("put", "QUIC"): lambda turn: quic(args, "load", f"quic{turn}"),
        ("put", "HTTP at a node"): lambda turn: put(args.at_node, nodes, f"node{turn}"),
        ("put", "HTTP through a gateway"): lambda turn: put(args.gateway, both, f"gateway{turn}"),
    }


def main() -> None:
    """Runs the rounds."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("dyn", "token", "at_node", "gateway"):
        parser.add_argument(name)
    for name in ("keys", "seconds", "rounds", "gateway_pid"):
        parser.add_argument(name, type=int)
    parser.add_argument("nodes", type=int, nargs="+", help="their process ids")
    args = parser.parse_args()

    quic(args, "load", "bench")
    measures = sides(args)
    costs: dict[tuple[str, str], list[Cost]] = {side: [] for side in measures}
    # All gets come first, so that none pays for the merges that follow puts.
    for operation in ("get", "put"):
        order = [side for side in measures if side[0] == operation]
        for turn in range(args.rounds):
            print(f"{operation}s, round {turn + 1} of {args.rounds}", file=sys.stderr)
            for side in order:
                costs[side].append(measures[side](turn))
            order.append(order.pop(0))

    print("| | servers' CPU | generator's CPU | sum | range | to QUIC | a second |")
    print("|---|" + "---:|" * 6)
    sums = {side: [one.servers + one.generator for one in of] for side, of in costs.items()}
    for (operation, path), of in costs.items():
        own = sums[operation, path]
        print(
            f"| {operation}, {path} | {median(one.servers for one in of):.1f} µs"
            f" | {median(one.generator for one in of):.1f} µs | {median(own):.1f} µs"
            f" | {min(own):.0f} to {max(own):.0f}"
            f" | {median(own) / median(sums[operation, 'QUIC']):.2f}"
            f" | {median(one.rate for one in of):,.0f} |"
        )


if __name__ == "__main__":
    main()
