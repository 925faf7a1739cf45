"""Fails if the Python package has lost a public name, member, parameter or type, or requires a new argument.

Usage: python python_api.py RELEASED CURRENT, which are the two folders `src/flota`. It imports neither.
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Facts = Iterator[tuple[str, str]]

# Applications get these objects from the package, so their constructors are private.
HANDLES = {"Broadcast", "Fleet", "Group", "Listener", "Pool", "Recurring", "Service", "Stream", "Topic"}


def main(released: Path, current: Path) -> bool:
    old, new = set(package_facts(released)), set(package_facts(current))
    assert old, f"{released} has no API"
    required = {(name, fact) for name, fact in new - old if fact.startswith("requires") and (name, "exists") in old}
    lost = {(name, fact) for name, fact in old - new if not fact.startswith("requires")}
    for change, facts in ("no longer true", lost), ("new", required):
        for name, fact in sorted(facts):
            print(f"{change}: {name} {fact}")
    print(f"Python: {len(lost | required)} breaking changes in {len(old)} facts")
    return bool(lost | required)


def package_facts(root: Path) -> Facts:
    for path in root.rglob("*.py"):
        parts = [part for part in path.relative_to(root.parent).with_suffix("").parts if part != "__init__"]
        if all(map(is_public, parts)) and path.stem != "__main__":
            listed = [name for _, node in find(path, "__all__") for name in ast.literal_eval(node.value)]
            for name in listed or filter(is_public, map(name_of, ast.parse(path.read_text()).body)):
                for source, node in find(path, name):
                    yield from facts_of(".".join([*parts, name]), source, node)


def facts_of(name: str, path: Path, node: Any) -> Facts:
    yield name, "exists"
    if isinstance(node, ast.ClassDef):
        for base in node.bases:
            for source, parent in find(path, ast.unparse(base).partition("[")[0]):
                yield from facts_of(name, source, parent)
            if is_public(ast.unparse(base)):
                yield name, f"extends {ast.unparse(base)}"
        for member in node.body:
            if is_public(name_of(member)):
                yield from facts_of(f"{name}.{name_of(member)}", path, member)
    elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        if node.name != "__init__" or name.split(".")[-2] not in HANDLES:
            yield from signature_facts(name, node)
    else:
        yield from ((name, f"may be {it}") for it in alternatives(getattr(node, "annotation", node.value)))


def signature_facts(name: str, node: ast.FunctionDef | ast.AsyncFunctionDef) -> Facts:
    yield name, f"is a {type(node).__name__} that returns {sorted(alternatives(node.returns))}"
    args, positional = node.args, node.args.posonlyargs + node.args.args
    yield from ((name, f"takes {it.arg} at {at}") for at, it in enumerate(positional))
    for parameter in filter(None, [*positional, args.vararg, *args.kwonlyargs, args.kwarg]):
        yield from ((name, f"takes {parameter.arg}: {it}") for it in alternatives(parameter.annotation))
    keywords = [it for it, default in zip(args.kwonlyargs, args.kw_defaults, strict=True) if default is None]
    yield from ((name, f"requires {it.arg}") for it in positional[: len(positional) - len(args.defaults)] + keywords)


def alternatives(node: ast.AST | None) -> list[str]:
    """The members of a union, which may gain others."""
    if isinstance(node, ast.BinOp):
        return alternatives(node.left) + alternatives(node.right)
    if isinstance(node, ast.Subscript) and ast.unparse(node.value) == "Literal":
        return [ast.unparse(it) for it in getattr(node.slice, "elts", [node.slice])]
    return [ast.unparse(node) if node else "Any"]


def find(path: Path, name: str) -> Iterator[tuple[Path, Any]]:
    """The definitions of a module's name, with their files. Follows relative imports."""
    for node in ast.parse(path.read_text()).body:
        if name_of(node) == name:
            yield path, node
        elif isinstance(node, ast.ImportFrom) and node.level and node.module:
            for alias in node.names:
                if (alias.asname or alias.name) == name:
                    for source in path.parents[node.level - 1].glob(node.module.replace(".", "/") + ".py*"):
                        yield from find(source, alias.name)


def name_of(node: ast.AST) -> str:
    target = node.targets[0] if isinstance(node, ast.Assign) else getattr(node, "target", None)
    return str(getattr(node, "name", None) or getattr(target, "id", "_"))


def is_public(name: str) -> bool:
    return not name.startswith("_") or (name.endswith("__") and name != "__slots__")


if __name__ == "__main__":
    sys.exit(main(*map(Path, sys.argv[1:])))
