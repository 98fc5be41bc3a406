"""Random WHERE clauses. Each function returns a list of relations."""

from .schema import names
from .values import COLLECTIONS, composite, integer

LOWER, UPPER = [">", ">="], ["<", "<="]


def in_list(table, draw):
    """The right side of IN."""
    values = [draw() for _ in range(table.rng.choice([0, 1, 2, 2, 2, 3, 3, 4]))]
    if table.binds and table.chance(0.4) and composite("list", values).is_bindable:
        return f"«{composite('list', values).data.hex()}»"
    return f"({', '.join(table.term(value, 0.005) for value in values)})"


def equal(table, columns, with_in=0.0):
    """Each column is equal to a value, or with the probability `with_in` to one of several."""

    def relation(column):
        if table.chance(with_in):
            return f"{column.name} IN {in_list(table, lambda: table.key_value(column))}"
        return f"{column.name} = {table.term(table.key_value(column), 0.004)}"

    return [relation(column) for column in columns]


def bounds(table, relation):
    """One or two bounds; `relation` makes one from its operator."""
    sides = table.rng.choice([[LOWER], [UPPER], [LOWER, UPPER], [UPPER, LOWER]] * 10 + [[LOWER, LOWER]])
    return [relation(table.rng.choice(side)) for side in sides]


def column_range(table, column, odd):
    return bounds(table, lambda operator: f"{column.name} {operator} {table.term(table.key_value(column), odd)}")


def tuples(table, columns):
    """Relations on several clustering columns at once."""

    def draw(columns):
        return composite("tuple", [table.key_value(column) for column in columns])

    def relation(operator):
        prefix = columns[: table.rng.randint(1, len(columns))]
        value = draw(prefix)
        spelled = f"({', '.join(map(table.spell, value.parts))})" if table.chance(0.6) else table.spell(value)
        return f"({names(prefix)}) {operator} {spelled}"

    if table.chance(0.2):
        return [f"({names(columns)}) IN {in_list(table, lambda: draw(columns))}"]
    return [relation("=")] if table.chance(0.15) else bounds(table, relation)


def rows(table, odd=0.0):
    """A clustering prefix, and perhaps a range after it. A DELETE with a null bound hangs Cassandra."""
    length = table.rng.randint(0, len(table.clustering))
    relations, rest = equal(table, table.clustering[:length], 0.2), table.clustering[length:]
    if rest and table.chance(0.7):
        relations += tuples(table, rest) if table.chance(0.4) else column_range(table, rest[0], odd)
    return relations


def tokens(table):
    def relation(operator):
        if table.chance(0.5):
            value = f"token({', '.join(table.spell(table.key_value(column)) for column in table.partition)})"
        else:
            token = table.rng.choice([-(1 << 63), (1 << 63) - 1, 0, *[table.rng.getrandbits(64) - (1 << 63)] * 3])
            value = table.term(integer(token, "bigint"))
        return f"token({names(table.partition)}) {operator} {value}"

    return [relation("=")] if table.chance(0.1) else bounds(table, relation)


def filters(table, odd=0.02):
    """A relation on any column, which usually needs ALLOW FILTERING."""
    cells = [column for column in table.cells if column.type.kind != "user" or column.type.frozen]
    column = table.rng.choice(cells * 5 + table.clustering + table.all)
    name, of = column.name, column.type

    def term(of):
        return table.term(table.values.draw(of), odd)

    if of.kind in COLLECTIONS and table.chance(0.9 if of.has_cells else 0.5):
        forms = [f"{name} CONTAINS {term(of.parts[-1])}"]
        if of.kind == "map" or table.chance(0.03):
            forms += [f"{name} CONTAINS KEY {term(of.parts[0])}", f"{name}[{term(of.parts[0])}] = {term(of.parts[-1])}"]
        return [table.rng.choice(forms)]
    if table.chance(0.35):
        return bounds(table, lambda operator: f"{name} {operator} {term(of)}")
    if table.chance(0.15):
        return [f"{name} IN {in_list(table, lambda: table.values.draw(of))}"]
    return [f"{name} {table.rng.choice(['='] * 30 + ['!=', 'CONTAINS'])} {term(of)}"]


def where(table, relations):
    """The clause; now and then with a relation too few or too many."""
    if relations and table.chance(0.015):
        relations.pop(table.rng.randrange(len(relations)))
    if table.chance(0.015):
        relations += table.rng.choice([lambda table: filters(table, 0), rows, tokens])(table)
    if table.chance(0.2):
        table.rng.shuffle(relations)
    return " WHERE " + " AND ".join(relations) if relations else ""
