"""Tables out of the records. Ratios are taken inside a round, where both peers met the same machine."""

import json
import statistics

from scenarios import DESIGN_RATE

BASE = "nginx"
FOREIGN_MAX = 0.05
ADDED_P99_MAX_US = 2_000


def read(path):
    return [json.loads(line) for line in path.read_text().splitlines() if line.strip()] if path.exists() else []


def middle(values, digits=1):
    values = [value for value in values if value is not None]
    return f"{statistics.median(values):,.{digits}f}" if values else "–"


def spread(values, digits):
    if not values:
        return "–"
    text = f"{statistics.median(values):.{digits}f}"
    return f"{text} ({min(values):.{digits}f}–{max(values):.{digits}f})" if len(values) > 1 else text


def usable(record):
    # The kernel counts a core's time in ticks, and wake-ups at a fixed rate fall in step with them: there the count of who
    # had the core says anything from nothing to all of it.
    disturbed = record["foreign"] > FOREIGN_MAX and not record["phase"].endswith("/s")
    return not disturbed and record["errors"] == 0 and record["not_2xx"] == 0


def of_last_runs(records: list[dict]) -> list[dict]:
    """The last run of each scenario. An earlier one may be of another build, and its rounds have the same numbers."""
    last = {record["scenario"]: record.get("run") for record in records}
    return [record for record in records if record.get("run") == last[record["scenario"]]]


def builds(records: list[dict]) -> list[str]:
    """The builds of shoal that the tables of these records are about."""
    if "scenario" in records[0]:
        records = of_last_runs(records)
    else:
        records = list({(record.get("kind"), record.get("peer"), record.get("routes")): record for record in records}.values())
    ours = [record for record in records if record.get("peer", "shoal").startswith("shoal")]
    return sorted({f"- {record.get('peer', 'shoal')} is {record.get('build', 'a build that was not recorded')}" for record in ours})


def rounds(records, scenarios):
    records = of_last_runs(records)
    kept = [record for record in records if usable(record)]
    yield f"{len(kept)} of {len(records)} measurements used; the others had errors, or in a closed loop more than {FOREIGN_MAX:.0%} of the proxy's core taken by others."
    for scenario in scenarios.values():
        of_scenario = [record for record in kept if record["scenario"] == scenario.name]
        for phase in dict.fromkeys(record["phase"] for record in of_scenario):
            of_phase = [record for record in of_scenario if record["phase"] == phase]
            yield from ["", f"### {scenario.name}, {phase}: {scenario.what}", ""]
            yield from phase_table(of_phase)
            if scenario.tokens:
                yield from design_table(of_phase)
                yield from added_latency(of_phase)
            yield ""


def phase_table(records):
    base = {record["round"]: record["cpu_us"] for record in records if record["peer"] == BASE}
    yield f"| peer | rounds | CPU µs a request | ratio to {BASE} in the round | requests/s | proxy's core | p50 µs | p99 µs | MiB resident |"
    yield "|---|---|---|---|---|---|---|---|---|"
    peers = dict.fromkeys(record["peer"] for record in records)
    by_peer = {peer: [record for record in records if record["peer"] == peer] for peer in peers}
    for peer, of_peer in sorted(by_peer.items(), key=lambda item: statistics.median(r["cpu_us"] for r in item[1])):
        ratios = [record["cpu_us"] / base[record["round"]] for record in of_peer if record["round"] in base]
        cells = [
            peer,
            str(len(of_peer)),
            spread([record["cpu_us"] for record in of_peer], 1),
            spread(ratios, 2),
            middle([record["done"] / busy_seconds(record) for record in of_peer], 0),
            middle([100 * min(record["core"], 1) for record in of_peer], 0) + " %",
            middle([record.get("p50") for record in of_peer], 0),
            middle([record.get("p99") for record in of_peer], 0),
            middle([record["rss_mib"] for record in of_peer], 0),
        ]
        yield "| " + " | ".join(cells) + " |"


def by_peer_and_round(records):
    return {peer: {r["round"]: r for r in records if r["peer"] == peer} for peer in dict.fromkeys(r["peer"] for r in records)}


def design_table(records):
    """shoal's time beside that of each peer, without and with the nodes of its cluster that get no load."""
    peers = by_peer_and_round(records)
    shoal = peers.get("shoal", {})
    times = {peer: {number: record["cpu_us"] for number, record in of_peer.items()} for peer, of_peer in peers.items()}
    if shoal:
        times["shoal's other nodes"] = {number: record["others_us"] for number, record in shoal.items()}
        times["shoal with its other nodes"] = {number: record["cpu_us"] + record["others_us"] for number, record in shoal.items()}
    yield ""
    yield f"| | CPU µs a request | ratio to haproxy in the round | ratio to envoy in the round | cores for {DESIGN_RATE:,} requests/s |"
    yield "|---|---|---|---|---|"
    for name, of_name in times.items():
        bases = [times.get(base, {}) for base in ("haproxy", "envoy")]
        ratios = [spread([time / base[number] for number, time in of_name.items() if number in base], 2) for base in bases]
        cores = spread([time * DESIGN_RATE / 1e6 for time in of_name.values()], 1)
        yield "| " + " | ".join([name, spread(list(of_name.values()), 1), *ratios, cores]) + " |"


def added_latency(records):
    """A round in which the base adds more than the bound says something about the machine, and nothing about a proxy."""
    records = [record for record in records if "origin_p99" in record]
    if not records:
        return
    peers = by_peer_and_round(records)
    added = {peer: {number: r["p99"] - r["origin_p99"] for number, r in of_peer.items()} for peer, of_peer in peers.items()}
    calm = [number for number, more in added.get(BASE, {}).items() if more <= ADDED_P99_MAX_US]
    direct = {record["round"]: record["origin_p99"] for record in records}
    yield from ["", f"The origin alone has a p99 of {spread(list(direct.values()), 0)} µs."]
    yield f"In {len(calm)} of {len(direct)} rounds {BASE} adds at most {ADDED_P99_MAX_US:,} µs to it: these are the calm rounds."
    yield ""
    yield f"| peer | µs added to the p99, all rounds | in calm rounds | calm rounds with at most {ADDED_P99_MAX_US:,} µs | by round |"
    yield "|---|---|---|---|---|"
    for peer, of_peer in added.items():
        in_calm = [of_peer[number] for number in calm if number in of_peer]
        kept = f"{sum(more <= ADDED_P99_MAX_US for more in in_calm)} of {len(calm)}"
        each = ", ".join(str(of_peer.get(number, "–")) for number in sorted(direct))
        yield "| " + " | ".join([peer, spread(list(of_peer.values()), 0), spread(in_calm, 0), kept, each]) + " |"


def busy_seconds(record):
    """The time of a proxy's turns, or its processor time if that is more: it finishes after a turn what it was sent within it."""
    return record["seconds"] * max(record["core"], 1)


def idle(records):
    yield from ["", "### Idle connections after one request on each", ""]
    yield "| peer | connections | KiB a connection | MiB before | MiB with them | CPU ms a second |"
    yield "|---|---|---|---|---|---|"
    latest = {(record["kind"], record["peer"]): record for record in records}
    for (kind, peer), record in sorted(latest.items()):
        number = lambda key: f"{record[key]:.1f}"
        connections = f"{record['connections']:,} {kind}"
        cells = [peer, connections, number("kib_each"), number("mib_before"), number("mib_with"), number("cpu_ms_per_second")]
        yield "| " + " | ".join(cells) + " |"


def routes(records):
    latest = {record["routes"]: record for record in records}
    yield from ["", "### Instructions a request by the number of routes", "", "| routes | instructions a request | ratio |", "|---|---|---|"]
    base = latest[min(latest)]["instructions"]
    for number in sorted(latest):
        each = latest[number]["instructions"]
        yield f"| {number:,} | {each:,.0f} | {each / base:.3f} |"
