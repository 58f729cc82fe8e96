"""Times DuckDB on a month's sums per project and resource: in-memory table, two threads.

Usage: duckdb_sums.py ROWS.csv FIRST_SECOND END_SECOND MINIMUM_SECONDS ROUNDS

Prints JSON with the time of each round and the sums. Loading and fetching are not timed.
"""

import json
import sys
import time

import duckdb

LOAD = """
CREATE TABLE usage AS SELECT * FROM read_csv(?, header = false, columns = {
    'project': 'UBIGINT', 'resource': 'VARCHAR',
    'start_ms': 'BIGINT', 'end_ms': 'BIGINT', 'size': 'BIGINT'})
"""
SUMS = """
CREATE OR REPLACE TABLE sums AS
SELECT project, resource, sum(size * (
    greatest(least(stop, {end}) - greatest(start, {first}), 0)
    + CASE WHEN start >= {first} AND start < {end}
        THEN greatest({minimum} - (stop - start), 0) ELSE 0 END))
FROM (SELECT *, start_ms // 1000 AS start, end_ms // 1000 AS stop FROM usage)
GROUP BY project, resource
"""


def main(rows: str, first: int, end: int, minimum: int, rounds: int) -> None:
    database = duckdb.connect(config={"threads": 2})
    database.execute("SET enable_progress_bar = false")
    database.execute(LOAD, [rows])
    query = SUMS.format(first=first, end=end, minimum=minimum)
    times_ms: list[float] = []
    for _ in range(rounds):
        begun = time.perf_counter()
        database.execute(query)
        times_ms.append((time.perf_counter() - begun) * 1e3)
    sums = database.execute("SELECT * FROM sums").fetchall()
    json.dump({"times_ms": times_ms, "sums": sums}, sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
