"""The input, the output that follows from it, and the rules for tasks. Each check returns the violations that it finds."""

import itertools
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

CUSTOMERS = [f"customer-{number}" for number in range(23)]
STATELESS_TASKS = ["0_0", "0_1", "0_2"]
STATEFUL_TASKS = ["1_0", "1_1", "1_2", "1_3"]


class Output(NamedTuple):
    """The keys and values of the two output topics."""

    joined: list[tuple[str, str]]
    totals: list[tuple[str, str]]


class Member(NamedTuple):
    """As the coordinator describes it."""

    port: int
    client: str
    process: str
    instance: str
    epoch: int
    active: list[str]
    standby: list[str]


class Status(NamedTuple):
    """As an instance describes itself."""

    state: str
    active: list[str]
    standby: list[str]
    errors: list[str]


def order(number: int) -> tuple[str, int]:
    return CUSTOMERS[(number * 7 + number // 50) % len(CUSTOMERS)], 1 + number * 31 % 97


def region(customer: str) -> str:
    return ("north", "south", "west")[CUSTOMERS.index(customer) % 3]


def expected_totals(orders: int) -> dict[str, str]:
    amounts = defaultdict(list)
    for customer, amount in map(order, range(orders)):
        amounts[customer].append(amount)
    return {customer: f"{len(its)} {sum(its)}" for customer, its in amounts.items()}


def result_problems(output: Output, orders: int) -> list[str]:
    """Each order is joined once, each customer's count rises in steps of one, and the last totals are right."""
    expected = Counter[tuple[str, str]]()
    for number in range(orders):
        customer, amount = order(number)
        expected[customer, f"{customer} {amount} {number} {region(customer)}"] = 1
    joined = Counter(output.joined)
    problems = [f"lost: {record}" for record in expected - joined] + [f"surplus: {record}" for record in joined - expected]
    counts = Counter[str]()
    for customer, total in output.totals:
        counts[customer] += 1
        if int(total.split()[0]) != counts[customer]:
            problems.append(f"update {counts[customer]} of {customer} is {total}")
    if dict(output.totals) != expected_totals(orders):
        problems.append(f"the last totals are {dict(output.totals)}")
    return problems


def repeated(items: Iterable[str]) -> list[str]:
    return [item for item, count in Counter(items).items() if count > 1]


def assignment_problems(members: list[Member]) -> list[str]:
    """These rules hold at any time, also during a rebalance."""
    active = repeated(task for member in members for task in member.active)
    copies = repeated(f"{task} in process {member.process}" for member in members for task in member.active + member.standby)
    return [f"{task} is active on two members" for task in active] + [f"two copies of {copy}" for copy in copies]


def placement_problems(statuses: Mapping[int, Status]) -> list[str]:
    """After a rebalance each task is active once, and each stateful one has a standby in another instance."""
    problems = [f"instance {port} is {it.state}" for port, it in statuses.items() if it.state != "RUNNING" or not it.active]
    active = sorted(task for it in statuses.values() for task in it.active)
    standby = sorted(task for it in statuses.values() for task in it.standby)
    if active != STATELESS_TASKS + STATEFUL_TASKS:
        problems.append(f"the active tasks are {active}")
    if standby != STATEFUL_TASKS:
        problems.append(f"the standby tasks are {standby}")
    for port, status in statuses.items():
        problems += [f"instance {port} has two copies of {task}" for task in repeated(status.active + status.standby)]
    return problems


def query_problems(statuses: Mapping[int, Status], responses: Mapping[int, list[dict[str, Any]]]) -> list[str]:
    """For each customer, every instance names the one instance that has the value, and those that have the standby task."""
    problems = []
    for index, customer in enumerate(CUSTOMERS):
        places = {port: its[index] for port, its in responses.items()}
        owners = [port for port, place in places.items() if place.get("value")]
        for port, place in places.items():
            standbys = sorted(other for other, it in statuses.items() if f"1_{place.get('partition')}" in it.standby)
            if not place or [place["active"]] != owners or sorted(place["standby"]) != standbys:
                problems.append(f"{customer} is on {owners} with standbys on {standbys}, but instance {port} says {place}")
    return problems


def overlap_problems(trace: str) -> list[str]:
    """No owner of a task processes a record between the first and the last record of another owner."""
    times: dict[tuple[str, str], list[int]] = defaultdict(list)
    for line in trace.splitlines():
        task, owner, time_ns = line.split()
        times[task, owner].append(int(time_ns))
    assert times, "the trace is empty"
    periods = sorted((task, min(its), max(its), owner) for (task, owner), its in times.items())
    return [
        f"{task} was processed by {owner} and {next_owner} at the same time"
        for (task, _, end, owner), (next_task, start, _, next_owner) in itertools.pairwise(periods)
        if task == next_task and start < end
    ]
