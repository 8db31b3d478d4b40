import re

from conftest import TESTS


def test_every_lower_bound_is_tested():
    bounds = re.findall(r'"([\w-]+)>=([\d.]+)"', (TESTS.parent / "pyproject.toml").read_text())
    pins = (TESTS.parent / "requirements/oldest.txt").read_text().split()
    assert bounds
    assert {f"{name}=={version}" for name, version in bounds} <= set(pins)
