import ast
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

SOURCE = Path(__file__).parents[1] / "src"


def module_name(path):
    return ".".join(path.relative_to(SOURCE).with_suffix("").parts).removesuffix(".__init__")


def imports(path, modules):
    """Yields every module that a file imports, even in a function or only for type checking."""
    package = ".".join(path.parent.relative_to(SOURCE).parts)
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parent = resolve_name("." * node.level + (node.module or ""), package)
            for alias in node.names:
                submodule = f"{parent}.{alias.name}"
                yield submodule if submodule in modules else parent


def test_no_import_cycles():
    modules = {module_name(path): path for path in SOURCE.rglob("*.py")}
    graph = {name: set(imports(path, modules)) for name, path in modules.items()}
    assert "queuebox._job" in graph["queuebox"]
    TopologicalSorter(graph).prepare()  # Raises CycleError, which lists the modules of a cycle.
