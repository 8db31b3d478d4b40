import re

from conftest import TESTS, python


def test_readme(server):
    snippets = re.findall(r"```python\n(.*?)```", (TESTS.parent / "README.md").read_text(), re.S)
    assert snippets
    run = python("-W", "error::RuntimeWarning", "-c", "\n".join(snippets))
    assert run.returncode == 0, run.stderr
    assert "Traceback" not in run.stderr
