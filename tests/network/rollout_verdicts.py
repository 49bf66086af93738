"""Prints the figures of the rollouts, and returns a sentence for each promise that they break."""

from collections import Counter

from api_keys import REFUSALS_MAX, ApiKeys
from pods import Pod
from programs import in_parallel
from traffic import Caller

# The requests under way at a killed pod get no response.
SHARE_FAILED_MAX = 0.005
RESPONSES_MIN = 1000
CREATED_KEYS_MIN = 20


def judge_caller(name: str, caller: Caller, begun: float) -> list[str]:
    statuses = Counter(outcome.status for outcome in caller.outcomes)
    sent = len(caller.outcomes)
    answered = statuses[200] + statuses[401] + statuses[429]
    limited = statuses[429] / max(1, answered)
    print(
        f"{name}: {sent} of {caller.due} requests sent, {statuses[200]} got 200, {statuses[401]} got 401, "
        f"{statuses[429]} got 429 ({limited:.2%}), {sent - answered} got another response or none"
    )
    print_errors(caller, begun)
    failures = []
    if statuses[401]:
        failures.append(f"{name}: {statuses[401]} requests got 401")
    if statuses[429]:
        failures.append(f"{name}: {statuses[429]} requests got 429")
    if answered < max(RESPONSES_MIN, (1 - SHARE_FAILED_MAX) * sent):
        failures.append(f"{name}: only {answered} of {sent} requests got 200, 401 or 429")
    if not caller.has_kept_its_rate():
        failures.append(f"{name}: the machine was too busy to send the requests in time")
    return failures


def print_errors(caller: Caller, begun: float) -> None:
    """Says where and when the requests failed, so that the cause can be found in that pod's log."""
    times: dict[tuple[str, int], list[float]] = {}
    for outcome in caller.outcomes:
        if outcome.status != 200:
            times.setdefault((outcome.pod, outcome.status), []).append(outcome.sent - begun)
    for (pod, status), seconds in times.items():
        print(f"    {pod}: {status or 'no response'} for {len(seconds)}, from {seconds[0]:.1f} s to {seconds[-1]:.1f} s")


def judge_keys(keys: ApiKeys, pods: list[Pod]) -> list[str]:
    refused = in_parallel(keys.refused_by, pods)
    somewhere, everywhere = set.union(*refused), set.intersection(*refused)
    at_least = "at least " if REFUSALS_MAX in map(len, refused) else ""
    missing = f"{at_least}{len(somewhere)} keys are missing at some pod, and {at_least}{len(everywhere)} at all {len(pods)}"
    print(f"{len(keys.imported)} keys imported, {len(keys.created)} created and confirmed, {len(keys.unconfirmed)} not confirmed; {missing}")
    for reason in keys.unconfirmed[:5]:
        print(f"    not confirmed at {' '.join(reason.split())}")
    failures = []
    if somewhere:
        failures.append(missing)
    if len(keys.created) < CREATED_KEYS_MIN:
        failures.append(f"only {len(keys.created)} keys were confirmed during the rollouts")
    return failures
