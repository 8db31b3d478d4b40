import re

from conftest import TESTS


def test_every_lower_bound_is_tested():
    project = (TESTS.parent / "pyproject.toml").read_text()
    bounds = re.findall(r'"([\w-]+)(?:\[\w+\])?>=([\d.]+)"', project)
    files = TESTS.parent.glob("requirements/*oldest.txt")
    pins = [pin for file in files for pin in file.read_text().split()]
    assert bounds
    assert {f"{name}=={version}" for name, version in bounds} <= set(pins)
