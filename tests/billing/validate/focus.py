"""Checks a CSV file against FOCUS 1.2 with focus-validator, offline: focus.py FILE.csv"""

import contextlib
import io
import os
import sys
from pathlib import Path

import focus_validator
from focus_validator.validator import Validator

# The conditional parts of the specification that apply to Nube.
CRITERIA = [
    "ACCOUNT_NAMING_SUPPORTED",
    "AVAILABILITY_ZONE_SUPPORTED",
    "BILLING_BASED_ON_PROVISIONED_RESOURCES_SUPPORTED",
    "PUBLIC_PRICE_LIST_SUPPORTED",
    "REGION_SUPPORTED",
    "RESOURCE_TYPE_ASSIGNMENT_SUPPORTED",
    "SUB_ACCOUNT_SUPPORTED",
    "TAGGING_SUPPORTED",
    "UNIT_PRICING_SUPPORTED",
    "USAGE_MEASUREMENT_SUPPORTED",
]
EXCUSED = {
    "InvoiceId-C-004-C": "requires null in every row, which contradicts C-005",
    "InvoiceId-C-005-C": "requires a value in every row, which contradicts C-004",
    "InvoiceId-C-003-C": "only combines C-004 and C-005",
    "InvoiceId-C-000-O": "only combines the InvoiceId rules, which are checked singly",
}


def main(file: str) -> int:
    path = Path(file).resolve(strict=True)
    # The validator opens its list of currencies relative to the working directory.
    os.chdir(Path(focus_validator.__file__).parent.parent)
    with contextlib.redirect_stdout(io.StringIO()):
        results = Validator(
            data_filename=str(path),
            output_destination=None,
            output_type="console",
            focus_dataset="CostAndUsage",
            rules_version="1.2",
            rules_block_remote_download=True,
            applicability_criteria=",".join(CRITERIA),
        ).validate()
    ran = {
        rule: entry
        for rule, entry in results.by_rule_id.items()
        if not entry["details"].get("skipped")
    }
    failed = [rule for rule, entry in ran.items() if not entry["ok"]]
    for rule in sorted(failed):
        if rule in EXCUSED:
            print(f"excused {rule}: {EXCUSED[rule]}")
        else:
            print(f"FAILED {rule}: {ran[rule]['details'].get('message')}")
    errors = len(set(failed) - set(EXCUSED))
    print(f"{results.data_row_count} rows, {len(ran)} rules, {errors} failed")
    return 1 if errors or not ran or not results.data_row_count else 0


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    sys.exit(main(sys.argv[1]))
