"""Prints the breaking changes of the Rust client for .ci/api: api.py TOOL RELEASE_DIRECTORY CURRENT_DIRECTORY

cargo-semver-checks neither follows a re-export into another crate nor compares types. So this script copies re-exported
items into the client's crate, and itself compares signatures, field types and implemented traits.
"""

import gc
import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

CRATE = "trefoil_client"
# The keys under which rustdoc lists the IDs of an item's parts.
PARTS = ("items", "impls", "fields", "variants", "tuple")
ID_KEYS = {*PARTS, "id", "root", "parent", "implementations"}
TYPED_KINDS = {"function", "struct_field", "constant", "assoc_const", "static", "type_alias"}
IDS_PER_CRATE = 10_000_000
LINT_FAILURE_STATUS = 100


class Workspace:
    """The items of all crates, in one space of IDs."""

    def __init__(self, directory):
        files = {path.stem: load(path) for path in sorted(Path(directory).glob("*.json"))}
        offsets = {name: number * IDS_PER_CRATE for number, name in enumerate(files)}
        defined = {
            (summary["kind"], *summary["path"]): int(key) + offsets[name]
            for name, crate in files.items()
            for key, summary in crate["paths"].items()
            if summary["crate_id"] == 0
        }
        self.crates, self.index, self.paths = {}, {}, {}
        for name, crate in files.items():
            ids = {int(key): defined.get((s["kind"], *s["path"])) for key, s in crate["paths"].items() if s["crate_id"]}
            ids = {key: target for key, target in ids.items() if target is not None}
            offset = offsets[name]
            own = [renumber(item, ids, offset) for key, item in crate.pop("index").items() if int(key) not in ids]
            self.index |= {item["id"]: item for item in own}
            self.paths |= {int(key) + offset: summary for key, summary in crate.pop("paths").items()}
            self.crates[name] = renumber(crate, ids, offset)

    def parts(self, item):
        return [self.index[part] for part in part_ids(item["inner"]) if part in self.index]

    def implementations(self, item):
        """The trait implementations of a type or a trait, each with its place in the source."""
        of_trait = item["inner"].get("trait", {}).get("implementations", [])
        for part in self.parts(item) + [self.index[key] for key in of_trait if key in self.index]:
            impl = part["inner"].get("impl")
            # cargo-semver-checks compares the automatic traits, and no caller can use `Drop`.
            if impl and impl["trait"] and not impl["is_synthetic"] and impl["trait"]["path"] != "Drop":
                yield [impl["trait"], impl["for"]], part["span"]

    def name(self, key):
        """Empty for a type that is declared inside a function."""
        return self.paths[key]["path"][-1] if key in self.paths else ""

    def is_foreign(self, key):
        return key in self.paths and self.paths[key]["crate_id"] != 0

    def with_reexports(self):
        """The JSON of the client, as if it defined all that it re-exports."""
        index, pending = {}, [self.index[self.crates[CRATE]["root"]]]
        while pending:
            item = pending.pop()
            if item["id"] not in index:
                index[item["id"]] = item
                pending += self.parts(item)
        return json.dumps(self.crates[CRATE] | {"index": index, "paths": self.paths})

    def public(self):
        """Each public item of the client that is not hidden, by path."""
        return dict(self.below(CRATE, self.index[self.crates[CRATE]["root"]]))

    def below(self, path, parent):
        for item in filter(is_public, self.parts(parent)):
            use = item["inner"].get("use")
            for target in filter(is_public, self.parts(item)) if use else [item]:
                if "impl" in target["inner"] or use and use["is_glob"]:
                    yield from self.below(path, target)
                else:
                    # A method may have the name of a field, and a function that of a module.
                    name = (use or item)["name"] + ("()" if "function" in target["inner"] else "")
                    yield f"{path}::{name}", target
                    yield from self.below(f"{path}::{name}", target)


def is_public(item):
    """Excludes trait implementations, whose types the trait determines."""
    hidden = {"other": "#[doc(hidden)]"} in item["attrs"]
    return item["visibility"] in ("public", "default") and not hidden and not item["inner"].get("impl", {}).get("trait")


def load(path):
    """Omits blanket implementations. They follow from the others, and are most of the file."""
    crate = json.loads(path.read_text())
    index = {key: item for key, item in crate["index"].items() if not item["inner"].get("impl", {}).get("blanket_impl")}
    for item in index.values():
        for inner in item["inner"].values():
            if isinstance(inner, dict) and "impls" in inner:
                inner["impls"] = [key for key in inner["impls"] if str(key) in index]
    return crate | {"index": index}


def renumber(value, ids, offset, key=None):
    if isinstance(value, dict):
        return {key: {} if key == "links" else renumber(part, ids, offset, key) for key, part in value.items()}
    if isinstance(value, list):
        return [renumber(part, ids, offset, key) for part in value]
    return ids.get(value, value + offset) if key in ID_KEYS and isinstance(value, int) else value


def part_ids(inner):
    for key, value in inner.items():
        if key == "use":
            yield value["id"]
        elif key in PARTS:
            yield from (part for part in value if isinstance(part, int))
        elif isinstance(value, dict):
            yield from part_ids(value)


def signature(value, identify):
    """A function or type without the names of arguments, and with each path replaced by what it refers to."""
    if isinstance(value, list):
        return [signature(part, identify) for part in value]
    if not isinstance(value, dict):
        return value
    if "path" in value and "id" in value:
        value = {"id": identify(value["id"]), "args": value["args"]}
    if "is_c_variadic" in value:
        value = value | {"inputs": [argument for _, argument in value["inputs"]]}
    ignored = ("const", "value", "has_body", "is_const")
    return {key: signature(part, identify) for key, part in value.items() if key not in ignored}


def compare_types(release, current):
    old, new = release.public(), current.public()
    successors = {item["id"]: new[path]["id"] for path, item in old.items() if path in new}
    kept = set(successors.values())

    # A type without a public path in the release is known by its name.
    def before(value):
        return signature(value, lambda key: successors.get(key) or release.name(key))

    def after(value):
        return signature(value, lambda key: key if key in kept else current.name(key))

    def is_usable(impl):
        mentioned = []
        signature(impl, mentioned.append)
        return all(key in successors or release.is_foreign(key) for key in mentioned)

    for path, item in old.items():
        crate, _, name = path.partition("::")
        if path not in new:
            if path.rpartition("::")[0] in (crate, *new):
                yield f"{crate} path_missing {name}"
        elif item["inner"].keys() & TYPED_KINDS:
            if before(item["inner"]) != after(new[path]["inner"]):
                yield f"{crate} type_changed {name}"
        else:
            remaining = [after(impl) for impl, _ in current.implementations(new[path])]
            for impl, span in release.implementations(item):
                if is_usable(impl) and before(impl) not in remaining:
                    place = f"{span['filename']}:{span['begin'][0]}"
                    yield f"{crate} impl_missing {impl[0]['path']}, previously in {place}"


def lint(tool, release, current):
    with tempfile.TemporaryDirectory() as directory:
        old, new = Path(directory, "release.json"), Path(directory, "current.json")
        old.write_text(release.with_reexports())
        new.write_text(current.with_reexports())
        # Whatever its version, a release may add to the API, and must not break it.
        options = ["--baseline-rustdoc", old, "--current-rustdoc", new, "--release-type", "minor", "--color", "never"]
        run = subprocess.run([tool, "semver-checks", *options], capture_output=True, text=True)
    sections = re.findall(r"^--- \w+ (\w+):.*?^Failed in:\n((?:  [^\n]*\n)+)", run.stdout, re.MULTILINE | re.DOTALL)
    if run.returncode != 0 and not (run.returncode == LINT_FAILURE_STATUS and sections):
        sys.exit(f"{run.stdout}{run.stderr}cargo-semver-checks failed with status {run.returncode}")
    for rule, lines in sections:
        yield from (f"{CRATE} {rule} {line.strip()}" for line in lines.splitlines())


def main(tool, release, current):
    gc.disable()  # It would spend more time than all else on millions of objects without cycles.
    release, current = Workspace(release), Workspace(current)
    for finding in sorted({*lint(tool, release, current), *compare_types(release, current)}):
        print(finding)


if __name__ == "__main__":
    main(*sys.argv[1:])
