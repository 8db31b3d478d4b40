# The targets install their tools under .venv. They need pip 22.3 or later.
PYTHON ?= python3
# The oldest supported grpcio has wheels for Python 3.10 to 3.12.
PYTHON_OLDEST ?= $(PYTHON)
# Django 6 needs Python 3.12 or later.
PYTHON_DJANGO ?= python3.13

NEWEST := .venv/newest/bin
OLDEST := .venv/oldest/bin
DJANGO := django-newest django-oldest
PROGRAMS := ../../test/sdk/drivers/python/driver.py ../../examples/webhooks/worker.py \
	../../examples/polyglot/price.py
ASYNCIFY := sed -E -f asyncify.sed src/queuebox/_sync.py | $(NEWEST)/ruff format -
export PYTHONPATH := $(CURDIR)/src
# The tests start many interpreters, which are slow without cached bytecode.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: check test test-newest test-oldest test-driver generate stubs $(DJANGO)

check: .venv/newest/installed stubs
	diff -ru -x __init__.py -x __pycache__ src/queuebox/v1 .venv/stubs/queuebox/v1 || \
		{ echo "the Python stubs are out of date; run make -C client/python generate" >&2; exit 1; }
	$(ASYNCIFY) | diff -u src/queuebox/_aio.py -
	$(NEWEST)/python codes.py | diff -u src/queuebox/_codes.py -
	$(NEWEST)/ruff format --config pyproject.toml --check src tests $(PROGRAMS)
	$(NEWEST)/ruff check --config pyproject.toml src tests $(PROGRAMS)
	$(NEWEST)/mypy src tests/static_types.py $(PROGRAMS)

# Set QUEUEBOX_TEST_SERVER_BIN, or run make build in the repository root first.
test: test-newest test-oldest $(DJANGO)

test-newest test-oldest: test-%: .venv/%/installed
	.venv/$*/bin/pytest --ignore-glob='tests/test_django*.py'

# TestDriverTransaction in test/sdk runs this target with a new database.
test-driver: .venv/newest/installed
	$(NEWEST)/pytest tests/driver_transaction.py

$(DJANGO): %: .venv/%/installed
	.venv/$@/bin/pytest tests/test_django*.py tests/test_transactions.py -k django

generate: .venv/newest/installed stubs
	rm -f src/queuebox/v1/*_pb2*
	cp .venv/stubs/queuebox/v1/* src/queuebox/v1/
	$(ASYNCIFY) >src/queuebox/_aio.py
	$(NEWEST)/python codes.py >src/queuebox/_codes.py

stubs: .venv/oldest/installed
	rm -rf .venv/stubs && mkdir .venv/stubs
	$(OLDEST)/python -m grpc_tools.protoc -I../../proto --python_out=.venv/stubs \
		--pyi_out=.venv/stubs --grpc_python_out=.venv/stubs ../../proto/queuebox/v1/*.proto
	rm .venv/stubs/queuebox/v1/message_pb2_grpc.py

INTERPRETER = $(PYTHON)
.venv/oldest/installed .venv/django-oldest/installed: INTERPRETER = $(PYTHON_OLDEST)
.venv/django-newest/installed: INTERPRETER = $(PYTHON_DJANGO)
$(DJANGO:%=.venv/%/installed): requirements/django.txt

.venv/%/installed: requirements/%.txt
	$(INTERPRETER) -m venv --clear --without-pip $(@D)
	$(PYTHON) -m pip --python $(@D)/bin/python install -q --no-compile --only-binary :all: -r $<
	touch $@
