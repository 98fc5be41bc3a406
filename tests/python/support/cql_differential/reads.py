"""Random SELECT statements.

None has the average of decimals, or an operator on a decimal and a 64-bit integer. Cassandra rounds both, by an amount
that its answer does not show. server/cql/tests/cql/exact_terms.txt has their right values.
"""

from . import restrictions
from .schema import names
from .values import COLLECTIONS, INTEGERS, NULL, NUMBERS, UNSET, integer

TIME_FUNCTIONS = {
    "timeuuid": ["to_timestamp", "toDate", "to_unix_timestamp"],
    "timestamp": ["to_date", "toUnixTimestamp", "min_timeuuid", "maxTimeuuid"],
    "date": ["toTimestamp", "to_unix_timestamp"],
}


def collection_forms(table, column):
    name, of = column.name, column.type
    forms = [f"collection_{function}({name})" for function in ("count", "min", "max")]
    if of.kind != "map" and of.parts[0].kind in NUMBERS:
        forms += [f"collection_sum({name})"] + [f"collection_avg({name})"] * (of.parts[0].kind != "decimal")
    if of.kind != "list":
        low, high = (table.values.draw(of.parts[0]).literal for _ in range(2))
        forms += [f"{name}[{low}]"] * 2 + [f"{name}[{low} .. {high}]", f"{name}[.. {high}]", f"{name}[{low} ..]"]
    if of.kind == "map":
        forms += [f"map_keys({name})", f"map_values({name})"]
    return forms


def number_forms(table, column):
    rng, name = table.rng, column.name
    rounded = {"decimal": "bigint", "bigint": "decimal"}.get(column.type.kind)
    others = [other.name for other in table.all if other.type.kind in NUMBERS and other.type.kind != rounded]
    operand = rng.choice([*others, "2", "-1", "(int) 3", "(double) 1.5", "(bigint) 0"])
    return [
        f"CAST({name} AS {rng.choice([*NUMBERS, 'text'])})",
        *[f"{name} {rng.choice('+-*/%')} {operand}"] * 2,
        f"-{name}",
        f"{rng.choice(['abs', 'round'])}({name})",
    ]


def selector(table, may_use_clock):
    """A column or a function of one. TTL() depends on the clock, and can only be masked in a column of its own."""
    rng, column = table.rng, table.rng.choice(table.all + table.cells)
    name, kind = column.name, column.type.kind
    forms = [name, f"to_json({name})", f"token({names(table.partition)})", f"({name}, {rng.choice(table.all).name})"]
    if not table.is_counter and (column in table.cells or table.chance(0.05)):
        forms += [f"writetime({name})", f"maxwritetime({name})"] + [f"ttl({name})"] * may_use_clock
    if kind in COLLECTIONS:
        forms += collection_forms(table, column)
    elif kind in NUMBERS or kind == "counter":
        forms += number_forms(table, column)
    elif kind == "user":
        forms += [f"{name}.f{rng.randrange(3)}"] * 3
    elif kind in TIME_FUNCTIONS:
        forms += [f"{function}({name})" for function in TIME_FUNCTIONS[kind]]
        forms += [f"{name} {rng.choice('+-')} {rng.choice(['1d', '1mo', '2h'])}", f"CAST({name} AS date)"]
    if not column.type.parts:
        forms += [f"CAST({name} AS text)", f"{kind}_as_blob({name})", f"mask_default({name})", f"[{name}, {name}]"]
    form = rng.choice(forms)
    return f"{form} AS a{rng.randrange(100)}" if table.chance(0.1) and not form.startswith("ttl") else form


def aggregate(table):
    column = table.rng.choice(table.all + table.cells)
    functions = ["count", "min", "max"]
    if column.type.kind in (*NUMBERS, "counter") or table.chance(0.03):
        sums = ["sum"] if column.type.kind == "decimal" else ["sum", "avg"]
        functions += sums * (2 if column.type.kind in INTEGERS else 1)
    return "count(*)" if table.chance(0.25) else f"{table.rng.choice(functions)}({column.name})"


def limit(table):
    if table.chance(0.04):
        return table.spell(table.rng.choice([integer(0), integer(-1)] + [NULL, UNSET] * table.binds))
    return table.spell(integer(table.rng.choice([1, 1, 2, 3, 5, 10])))


def order_by(table):
    count, is_reversed = table.rng.randint(1, len(table.clustering)), table.chance(0.7)
    columns = list(zip(table.clustering, table.descending, strict=True))[:count]
    columns = columns[1:] if count > 1 and table.chance(0.15) else columns
    orders = [f"{c.name} {'DESC' if down ^ is_reversed ^ table.chance(0.03) else 'ASC'}" for c, down in columns]
    return " ORDER BY " + ", ".join(orders)


def selection(table):
    """What follows SELECT, and the GROUP BY clause."""
    rng, is_json = table.rng, table.chance(0.08)
    form = rng.choice(["*"] * 7 + ["columns"] * 3 + ["functions"] * 5 + ["aggregates"] * 4 + ["distinct"])
    selectors, group_by = ["*"], ""
    if form == "columns":
        selectors = [column.name for column in rng.choices(table.all, k=rng.randint(1, 4))]
    elif form == "functions":
        selectors = [selector(table, not is_json) for _ in range(rng.randint(1, 2))]
    elif form == "aggregates":
        selectors = [aggregate(table) for _ in range(rng.randint(1, 2))] + [rng.choice(table.all).name] * table.chance(
            0.4
        )
    elif form == "distinct":
        columns = table.partition + table.static[: rng.randint(0, 2)] + table.regular[: table.chance(0.03)]
        selectors = ["DISTINCT " + names(columns[len(columns) > 1 and table.chance(0.1) :])]
    if table.chance(0.5 if form == "aggregates" else 0.05):
        key = table.partition + table.clustering[: rng.randint(0, len(table.clustering))]
        group_by = " GROUP BY " + names(key[rng.randrange(len(key)) if table.chance(0.2) else 0 :])
    return "JSON " * is_json + ", ".join(selectors), group_by


def select(table):
    rng, (selectors, group_by) = table.rng, selection(table)
    by_key, needs_filtering = table.chance(0.55), table.chance(0.3)
    is_summary = not group_by and any(
        word in selectors for word in ("DISTINCT", "count(", "min(", "max(", "sum(", "avg(")
    )
    if by_key:
        relations = restrictions.equal(table, table.partition, 0.25)
    else:
        relations = restrictions.tokens(table) if table.chance(0.3) else []
    if table.chance(0.05 if "DISTINCT" in selectors else 0.7 if by_key else 0.15):
        relations += restrictions.rows(table, 0.01)
    for _ in range(rng.choice([1, 1, 1, 2]) * needs_filtering):
        relations += restrictions.filters(table)
    text = f"SELECT {selectors} FROM {table.name}{restrictions.where(table, relations)}{group_by}"
    text += order_by(table) if table.clustering and table.chance(0.3 if by_key else 0.01) else ""
    text += f" PER PARTITION LIMIT {limit(table)}" if table.chance(0.02 if is_summary else 0.2) else ""
    text += f" LIMIT {limit(table)}" if table.chance(0.25) else ""
    text += " ALLOW FILTERING" if table.chance(0.9 if needs_filtering else 0.05 if by_key else 0.5) else ""
    if table.chance(0.02) and not table.binds:
        words = text.split(" ")
        at = rng.randrange(1, len(words))
        text = " ".join(words[:at] + rng.choice([[], [words[at]] * 2]) + words[at + 1 :])
    may_page = " ORDER BY " not in text or " IN " not in text or table.chance(0.2)
    return {**table.request(text), "page_size": rng.choice([None, None, 5000, 5000, 2, 3, 7, 1]) if may_page else None}
