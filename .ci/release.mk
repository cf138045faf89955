# Renew the pinned versions and the prices, and test and build a release.

.PHONY: constraints prices test-release release

constraints: setup
	@{ echo '# The exact versions that the tests and the demo run with, and their hashes; `make constraints` renews them.'; \
	$(BIN)/uv pip compile pyproject.toml --extra dev --extra remote --universal --generate-hashes \
	--no-annotate --no-header --quiet; } > constraints.new
	@mv constraints.new constraints.txt

prices: setup
	$(BIN)/coe import prices latest -o coe/cost/prices.json

# Run the tests that CI leaves out. A second run continues where the first one stopped. TARGETS=test-long runs a part.
test-release: setup
	$(BIN)/python -m tests.support.release $(TARGETS)

# Costs are computed from the bundled price list, so a release requires hosted API prices that are at most 90 days old.
release: setup
	@$(BIN)/python -c 'import datetime, sys; from coe.io.storage.files import read_prices; \
	day = max(api.date for api in read_prices("coe/cost/prices.json").apis); \
	age = (datetime.datetime.now(datetime.UTC).date() - datetime.date.fromisoformat(day)).days; \
	sys.exit(f"coe/cost/prices.json: the newest hosted price is {age} days old; run: make prices" if age > 90 else 0)'
	$(BIN)/uv build --default-index $(INDEX)
