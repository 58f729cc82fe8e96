#!/usr/bin/env python3
"""Recompute invoices from their usage exports, by docs/reference/invoice-rules.md."""

import json
import sys
from collections import Counter
from collections.abc import Iterator
from copy import deepcopy
from datetime import datetime, timedelta
from fractions import Fraction
from itertools import zip_longest
from pathlib import Path
from typing import Any

Json = dict[str, Any]
KIND = "INVOICE_LINE_KIND_"
HOUR = "PRICE_UNIT_HOUR"
PER_UNIT = {HOUR: 3600, "PRICE_UNIT_GIB_HOUR": 3600 * 1024, "PRICE_UNIT_GIB": 2**30}
NUMBERS = ("quantity", "price_nanos", "basis_points", "exact_nanos", "amount_nanos")


def cost(quantity: int, price: int, unit: str) -> int:
    # Rounding a Fraction is exact, with ties to even.
    return round(Fraction(quantity * price, PER_UNIT[unit]))


def half_up(value: int, step: int) -> int:
    return (2 * value + step) // (2 * step) * step


def line(kind: str, exact: int, resource: str = "", **fields: int) -> Json:
    blank = {"kind": KIND + kind, "resource": resource, **dict.fromkeys(NUMBERS, 0)}
    return {**blank, "exact_nanos": exact, **fields}


def quantities(export: Json, index: int, price: Json) -> Counter[str]:
    """Return the quantity of each resource id for one price of one version."""
    month = datetime.fromisoformat(export["invoice"]["month"] + "-01T00:00+00:00")
    following = (month + timedelta(days=31)).replace(day=1)
    first, last = int(month.timestamp()), int(following.timestamp())
    starts = [(int(v["effective_from_ms"]) + 999) // 1000 for v in export["prices"]]
    low, high = max(first, starts[index]), min([last, *starts[index + 1 :]])
    version = export["prices"][index]
    minimum = int(version["minimum_seconds"])
    used: Counter[str] = Counter()
    for row in export["intervals"]:
        if row["resource"] != price["resource"]:
            continue
        start, ended_ms = int(row["started_at_ms"]) // 1000, int(row["ended_at_ms"])
        end = ended_ms // 1000 if ended_ms else last + minimum
        seconds = max(0, min(end, high) - max(start, low))
        exempt = row["end_reason"] == "sleep" or row["resource_id"][:7] == "asleep-"
        if price["unit"] == HOUR and low <= start < high and not exempt:
            earlier = int(row.get("earlier_seconds", 0))
            seconds += max(0, minimum - earlier - (end - start))
        size = 1 if price["unit"] == HOUR else int(row["size_mib"])
        used[row["resource_id"]] += seconds * size
    if price["resource"] == "internet-out":
        for row in export["traffic"]:
            if row["price_version"] == version["version"]:
                used[row["instance_id"]] += int(row["bytes_out"])
    return used


def ranges(price: Json, start: int, end: int) -> Iterator[tuple[int, int]]:
    """Split a range of the month's running total into quantities and their prices."""
    per_unit = PER_UNIT[price["unit"]]
    free = int(price["free_units"]) * per_unit
    rates = {0: int(price["price_nanos"])}
    for tier in price["tiers"]:
        rates[int(tier["from_units"]) * per_unit] = int(tier["price_nanos"])
    while start < end:
        stop = min(edge for edge in (free, end, *rates) if edge > start)
        rate = rates[max(edge for edge in rates if edge <= start)]
        yield stop - start, 0 if start < free else rate
        start = stop


def exact_lines(export: Json) -> Iterator[Json]:
    """Yield the lines for usage, monthly caps and discounts, before rounding."""
    totals: Counter[str] = Counter()
    usage: Counter[tuple[str, int, str]] = Counter()
    charged: Counter[tuple[str, str]] = Counter()
    excess: Counter[str] = Counter()
    bases: Counter[int] = Counter()
    for index, version in enumerate(export["prices"]):
        points = sum(int(d["basis_points"]) for d in version["discounts"])
        for price in version["prices"]:
            resource, unit = price["resource"], price["unit"]
            used = quantities(export, index, price)
            before = totals[resource]
            totals[resource] += sum(used.values())
            for quantity, rate in ranges(price, before, totals[resource]):
                usage[resource, rate, unit] += quantity
                bases[points] += cost(quantity, rate, unit)
            cap = int(price["monthly_cap_nanos"])
            for owner, quantity in used.items():
                full = cost(quantity, int(price["price_nanos"]), unit)
                room = max(0, cap - charged[owner, resource]) if cap > 0 else full
                over = max(0, full - room)
                charged[owner, resource] += full - over
                excess[resource] += over
                bases[points] -= over
    for (resource, rate, unit), quantity in sorted(usage.items()):
        exact = cost(quantity, rate, unit)
        yield line("USAGE", exact, resource, quantity=quantity, price_nanos=rate)
    for resource, over in sorted(excess.items()):
        if over > 0:
            yield line("MONTHLY_CAP", -over, resource)
    for points, base in sorted(bases.items()):
        if (discount := round(Fraction(base * points, 10_000))) > 0:
            yield line("DISCOUNT", -discount, basis_points=points)


def child_lines(export: Json) -> Iterator[Json]:
    """Yield a line for each child project, which is rated alone and has no free units."""
    prices = deepcopy(export["prices"])
    for version in prices:
        for price in version["prices"]:
            price["free_units"] = 0
    children: dict[str, Json] = {}
    for page in export.get("children", []):
        blank = {**export, **page, "prices": prices, "intervals": [], "traffic": []}
        child = children.setdefault(page["project_id"], blank)
        child["intervals"] += page["intervals"]
        child["traffic"] += page["traffic"]
    for project, child in sorted(children.items()):
        used = sum(row["exact_nanos"] for row in exact_lines(child))
        yield line("CHILD", used - max(0, int(child["waived_nanos"])), project)


def differences(export: Json) -> Iterator[str]:
    invoice = export["invoice"]
    minor = {0: 10**9, 2: 10**7}[invoice["decimals"]]
    stated = {row["kind"]: row for row in invoice["lines"]}
    lines = list(exact_lines(export))
    if limit := stated.get(KIND + "SPENDING_LIMIT"):
        lines.append(line("SPENDING_LIMIT", int(limit["exact_nanos"])))
        if int(limit["exact_nanos"]) >= 0:
            yield "the spending limit line is not negative"
    lines.extend(child_lines(export))
    for row in invoice["lines"]:
        # The operator states these, so the usage cannot prove them.
        if row["kind"] == KIND + "CHARGE":
            lines.append(line("CHARGE", int(row["exact_nanos"])))
    net = exact = 0
    for row in lines:
        exact += row["exact_nanos"]
        if row["kind"] in (KIND + "USAGE", KIND + "CHARGE", KIND + "CHILD"):
            row["amount_nanos"] = half_up(row["exact_nanos"], minor)
        else:
            row["amount_nanos"] = min(0, max(0, half_up(exact, minor)) - net)
        net += row["amount_nanos"]
    if not any(row["amount_nanos"] > 0 for row in lines):
        yield "all usage rounds to zero, so the month should have no invoice"
    if credit := stated.get(KIND + "GRANTED_CREDIT"):
        amount = int(credit["amount_nanos"])
        if not 0 < -amount <= net or amount % minor:
            yield f"granted credit is {-amount}, expected whole minor units up to {net}"
        lines.append(line("GRANTED_CREDIT", amount, amount_nanos=amount))
        net += amount
    for n, (got, want) in enumerate(zip_longest(invoice["lines"], lines), 1):
        if got is None or want is None:
            yield f"line {n} is {'unexpected' if got else 'missing'}: {got or want}"
            continue
        for field, value in want.items():
            if str(got[field]) != str(value):
                yield f"line {n}: {field} is {got[field]}, expected {value}"
    vat = half_up(net * int(invoice["vat_basis_points"]), minor * 10_000) // 10_000
    gross, prepaid = net + vat, int(invoice["prepaid_nanos"])
    if not 0 <= prepaid <= gross:
        yield f"prepaid_nanos is {prepaid}, expected 0 to {gross}"
    totals = {"net": net, "vat": vat, "gross": gross, "due": gross - prepaid}
    # Exports of 0.2.0 lack the field.
    if invoice.get("tax_currency"):
        converted = vat * int(invoice["exchange_rate_nanos"])
        totals["national_vat"] = half_up(converted, 10**16) // 10**9
    for name, total in totals.items():
        if int(invoice[f"{name}_nanos"]) != total:
            yield f"{name}_nanos is {invoice[f'{name}_nanos']}, expected {total}"


def check(path: str) -> int:
    try:
        # Given bytes, json detects UTF-8 and UTF-16, with or without a byte order mark.
        export = json.loads(Path(path).read_bytes())
        invoice = export["invoice"]
        if invoice["kind"] != "INVOICE_KIND_INVOICE" or export.get("next_page_token"):
            raise ValueError("it is a draft, a credit note or a single page")
        found = list(differences(export))
        units, cents = divmod(int(invoice["gross_nanos"]) // 10**7, 100)
        gross = f"{units}.{cents:02}" if invoice["decimals"] else str(units)
        number, match = invoice["number"], f"{gross} {invoice['currency']}, matches"
    except OSError as error:
        print(f"{path}: cannot read the file: {error.strerror}", file=sys.stderr)
        return 2
    except (ArithmeticError, KeyError, RecursionError, TypeError, ValueError) as error:
        why = f"missing or unknown {error}" if isinstance(error, KeyError) else error
        print(f"{path}: not the usage export of an invoice: {why}", file=sys.stderr)
        return 2
    print("\n".join(f"{number}: {text}" for text in found or [match]))
    return 1 if found else 0


if __name__ == "__main__":
    if len(sys.argv) < 2:
        print("usage: check_invoice.py EXPORT.json [MORE.json ...]", file=sys.stderr)
        sys.exit(2)
    sys.exit(max(check(path) for path in sys.argv[1:]))
