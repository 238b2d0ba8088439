# docs/design/testing.md explains the tiers and tools of the tests.

export CGO_ENABLED = 0

SEEDS    ?= 1000
IPSEEDS  ?= 10000
FUZZTIME ?= 30s
KERNELS  ?= 5.10 6.1 6.12
BENCH    ?= .
MEASURE  ?= sleeve kernel failover scale dense streams memberlist
# "./..." stops at module boundaries, so each module with tests for "make test" is listed.
PACKAGES := ./... ./examples/weaver/... ./internal/bench/... ./internal/tools/...
# Packages whose tests take long or mostly wait. They start first, so that no processor is idle at the end.
SLOW     := ./examples/weaver/internal/e2e ./fastdp ./examples/weaver/policy/nft ./mesh/overlay ./sleeve ./sleeve/station ./fastdp/ipsec ./internal/bench ./internal/lab/... ./mesh ./ipam
QEMU     ?= TestIntegrationMiss|TestIntegrationDispatch|TestIntegrationTwoHosts|TestKernelPackets|TestBadUnderlay|TestUDPSegments|TestKernelStations|TestGuestRunsCommands|TestRequire.*|TestResults.*|TestHostsTalk|TestLikeTheTool|TestKernelDemo|TestKernelFlows|TestKernelVXLANEncrypted|TestLoadBridgeNetfilter
# The SDK's packages that call third-party modules. "make test-minimum" runs their tests.
MINIMUM  := ./crypto/... ./dns/dnsserver ./ipam ./odp ./sleeve/port/... ./internal/format/boltfile ./internal/host/device ./internal/host/firewall ./internal/host/namespace ./fastdp/shortcut/... ./sleeve/portmap ./mesh/keyring
# The control plane, which also builds on macOS and Windows.
PORTABLE := ./mesh/... ./ipam/... ./dns/... ./crypto/... ./sleeve/station ./examples/station ./examples/weaver/weaver-station ./fastdp/node/nodetest
# The packages for the race detector. The end-to-end tests start first, because they mostly wait.
RACE     := ./examples/weaver/internal/e2e ./mesh/... ./ipam/... ./dns/... ./crypto/... ./sleeve/... ./odp/... ./fastdp/... ./internal/host/device ./internal/host/firewall ./internal/host/namespace ./examples/weaver/...
# Nothing runs the results of "make cross", so it saves the time for inlining and for symbol tables.
CROSS    := -gcflags='all=-l -dwarf=false' -ldflags=-s
TAGS     := docker,kubernetes,importers,soak
WORKSPACE := go run ./internal/tools/workspace
RUNTESTS := go run ./internal/lab/runtests -count=1
# The compiler and the linker exit soon, so they collect garbage only if they grow large. Packages compile side by side, so
# further threads would only cost CPU time.
TOOLEXEC := env GOGC=off GOMEMLIMIT=1GiB GOMAXPROCS=1
# Inlining takes a third of the compiler's time. The checks keep it only in the standard library, and on the paths
# whose allocations a test counts. The go command is slow to match long patterns.
INLINED  := std .../crypto/... .../peer .../sleeve/internal/... .../conntrack .../nlmsg
# The checks use the same flags, so that each package is compiled once. -trimpath lets clones share the build cache,
# and leaving out the debug information saves a quarter of the compiler's time. "make lint" runs vet.
BASEFLAGS  := $(shell go env GOFLAGS) -trimpath -vet=off '-toolexec=$(TOOLEXEC)'
CHECKFLAGS := $(BASEFLAGS) '-gcflags=all=-dwarf=false -l' $(INLINED:%=-gcflags=%=-dwarf=false)
test%: export GOFLAGS = $(CHECKFLAGS)
demo test tools compile-minimum cross lint apidiff: export GOFLAGS = $(CHECKFLAGS)
# These targets run for long enough to repay the inlining.
soak soak-kernels: export GOFLAGS = $(BASEFLAGS) -gcflags=all=-dwarf=false
test-race compile-race: export GOFLAGS = $(CHECKFLAGS) -gcflags=work=-dwarf=false

.PHONY: demo test test-all tools test-docker test-qemu test-extra-guest test-kubernetes test-minimum test-importers test-package test-race compile-race compile-minimum
.PHONY: soak soak-kernels bench cross lint vulncheck docs tidy pin apidiff release

demo: ## two hosts in namespaces of this machine, one encrypted Ethernet between their containers
	@echo "Compiling the demo, with few optimizations. The first time, this takes about a minute on two cores."
	@go run ./examples/weaver/internal/quickdemo

# Packages run side by side, and a simulation wastes less CPU time with one thread and fewer garbage collections.
test: ## the quick tier without the packages that import Kubernetes or Docker, as root or as any user; it needs nothing but Go
	@OVERWEAVE_TIER=quick GOGC=400 $(RUNTESTS) -timeout=10m -cpu=1 -p=4 -parallel=8 $(SLOW) $(PACKAGES)

test-all: ## the quick tier of every package, then the heavy tier; its tools are downloaded to the user's cache, and not installed
	@OVERWEAVE_TIER=all GOGC=400 $(RUNTESTS) -timeout=45m -p=4 -parallel=8 $(SLOW) $(PACKAGES)

tools: ## download the tools of all test targets in advance, and build User Mode Linux and the current Docker engine
	@$(RUNTESTS)
	@$(RUNTESTS) -tags=kubernetes
	@$(RUNTESTS) -tags=docker

test-docker: ## the network driver and the proxy with three Docker engines, and Podman; the current engine is built once, which takes some minutes
	@env -u OVERWEAVE_TIER $(RUNTESTS) -tags=docker -timeout=25m -parallel=16 -run '^(TestDocker|TestEngine|TestPodman)' ./internal/lab/docker ./examples/weaver/internal/e2e

test-qemu: ## with an emulated processor: the tests that no faster guest can run, and one of each package that needs a guest
	@env -u OVERWEAVE_TIER OVERWEAVE_GUEST=qemu $(RUNTESTS) -timeout=25m -parallel=4 -run '^($(QEMU))$$' \
	  $$(grep -rlE --include='*_test.go' '^func ($(QEMU))\(' . | xargs -n1 dirname | sort -u)

test-extra-guest: ## the protections of a port, which depend on the kernel's version, in OVERWEAVE_EXTRA_GUEST
	@env -u OVERWEAVE_TIER OVERWEAVE_GUEST="$${OVERWEAVE_EXTRA_GUEST:?}" $(RUNTESTS) -run='TestDataPaths/ovs-esp/(guests|gate)' ./examples/weaver/internal/e2e

test-kubernetes: ## the add-on in a real cluster of two nodes, as root; needs Kubernetes and etcd in PATH, or micromamba
	OVERWEAVE_REQUIRE_LAB=1 go test -tags kubernetes -count=1 -timeout=40m -run TestCluster ./examples/weaver/addon

# The workspace selects the highest version that any module requires, so the other targets never see the SDK's own versions.
test-minimum: compile-minimum ## the SDK with the lowest dependency versions that its go.mod allows
	GOWORK=off OVERWEAVE_TIER=all $(RUNTESTS) -timeout=25m -p=4 -parallel=8 $(MINIMUM)

# "go list -export" compiles all packages and their tests without linking them.
compile-minimum: ## compile the SDK with those versions
	GOWORK=off go list -export -test ./... > /dev/null

test-importers: ## the committed HEAD as other projects see it: go get, go install, and the pin
	go test -tags importers -count=1 -timeout=25m -run TestImporters ./internal/tools/workspace

test-package: ## the Debian package: installed, run by systemd and removed in a sandbox, as root
	go test -count=1 ./internal/tools/release

# With OVERWEAVE_TIER=all, as in "make soak", it also runs the heavy tier, except for tests that need a guest.
# Daemons that the weave command starts report races only to their log.
# -cpu=1 avoids a crash of the race detector when two threads run timers of one synctest bubble (golang/go#78156).
test-race: ## the quick tier with the race detector, which needs a C compiler
	OVERWEAVE_REQUIRE_LAB= GOGC=400 CGO_ENABLED=1 go test -race -count=1 -timeout=2h -p=3 -cpu=1 -skip '^TestDemo|^TestWeave|^TestStationExample' $(RACE)

compile-race: ## compile the packages of "make test-race" in advance
	@CGO_ENABLED=1 go list -race -export -test $(RACE) > /dev/null

# Go's fuzzer sometimes fails only because its time is over (golang/go#75804). A real failure leaves its input in testdata, so it fails again.
soak: ## the long simulations, SEEDS of each and IPSEEDS of ipam's, then every fuzz target for FUZZTIME
	OVERWEAVE_SEEDS=$(SEEDS) go test -count=1 -timeout=24h -run 'Converge|Simulation|Limit$$|ManyKills|Chaos|MeshReconnects' ./dns ./mesh ./sleeve/station ./internal/rig/failovertest
	OVERWEAVE_SEEDS=100 go test -count=1 -timeout=24h ./internal/rig/replicatest
	OVERWEAVE_SEEDS=1 go test -count=1 -timeout=24h -run 'TestName|TestDeparted' ./mesh
	go test -count=1 -timeout=24h -run 'TestSimulation' ./ipam -args -seeds=$(IPSEEDS)
	go test -tags=soak -count=1 -timeout=24h -run TestModel ./ipam/internal/roster
	OVERWEAVE_DAYS=365 go test -count=1 -timeout=24h -run TestFleet ./internal/rig/fleettest
	OVERWEAVE_SEEDS=2000 go test -count=1 -timeout=24h -run TestSameDelivery ./fastdp/shortcut
	OVERWEAVE_SEEDS=100 $(RUNTESTS) -timeout=24h -run=TestRandomHistory ./fastdp/node/nodetest
	OVERWEAVE_SEEDS=$(SEEDS) go test -count=1 -timeout=24h -run TestRandomMoves ./fastdp/node/nodetest
	OVERWEAVE_SEEDS=1000 $(RUNTESTS) -timeout=24h -run=TestSameAsLinux ./odp/odptest
	go test -count=1 -timeout=24h -run 'TestCrash' ./ipam -args -crashes=200
	$(MAKE) tools
	$(MAKE) soak-kernels
	OVERWEAVE_TIER=all $(MAKE) test-race
	$(RUNTESTS) -tags=soak -timeout=24h -run=SparseUpgrade ./examples/weaver/internal/e2e -args -idle=12m
	OVERWEAVE_TIER=all OVERWEAVE_IDLE=1 $(RUNTESTS) -timeout=24h -parallel=1 -run=TestDataPaths/./restart ./examples/weaver/internal/e2e
	$(RUNTESTS) -tags=soak -timeout=24h -run=TestKernelRoutes ./examples/weaver/internal/e2e
	go test -count=1 -timeout=24h -run TestStress ./examples/weaver/internal/e2e -args -namespaces=500
	go test -tags=soak -count=1 -timeout=24h -run TestChaos ./examples/weaver/internal/e2e -args -rounds=30
	go test -tags=docker -count=1 -timeout=24h -run TestDockerManyContainers ./examples/weaver/internal/e2e -args -containers=100
	OVERWEAVE_TIER=all go test -tags=docker -count=1 -timeout=24h -run TestDockerOutage ./examples/weaver/internal/e2e -args -outage=1m
	OVERWEAVE_REQUIRE_LAB=1 go test -tags=docker,soak -count=1 -timeout=24h -run TestNomad ./examples/weaver/internal/e2e
	go test -tags=kubernetes -count=1 -timeout=24h -run TestCluster/outage ./examples/weaver/addon -args -long-outage
	@set -e; for pkg in $$(go list work); do \
	  for target in $$(go test -list '^Fuzz' $$pkg | grep '^Fuzz' || true); do \
	    echo "== $$pkg $$target"; fuzz="go test -run ^$$ -fuzz ^$$target$$ -fuzztime $(FUZZTIME) $$pkg"; \
	    $$fuzz || $$fuzz; \
	  done; \
	done

soak-kernels: ## the data path suite without --mode, on each of Debian's stock KERNELS in qemu
	@failed=; for version in $(KERNELS); do \
	  echo "== Linux $$version"; \
	  env -u OVERWEAVE_TIER OVERWEAVE_REQUIRE_LAB=1 OVERWEAVE_GUEST=linux-$$version \
	    $(RUNTESTS) -tags=soak -timeout=2h -run=TestStockKernel ./examples/weaver/internal/e2e || failed="$$failed $$version"; \
	done; test -z "$$failed" || { echo "FAILED on Linux$$failed"; exit 1; }

bench: ## Go benchmarks, then the measurements of whole packages that MEASURE names; it takes long, and the machine for itself
	go test -run '^$$' -bench '$(BENCH)' -benchmem $(PACKAGES)
	@set -e; for what in $(MEASURE); do echo "== $$what"; go run ./internal/bench $$what; done

cross: ## build the SDK and the examples for linux/arm64, the daemon for 32-bit arm, and the control plane with its tests for macOS and Windows
	GOOS=linux GOARCH=arm64 go build $(CROSS) ./... ./examples/weaver/...
	GOOS=linux GOARCH=arm go build $(CROSS) -o /dev/null ./examples/weaver
	GOOS=darwin go list $(CROSS) -export -test $(PORTABLE) > /dev/null
	GOOS=windows go list $(CROSS) -export -test $(PORTABLE) > /dev/null

lint: ## format, vet, staticcheck, and whether the go.mod files are tidy
	@test -z "$$(gofmt -l .)" || { echo "not formatted:"; gofmt -l .; exit 1; }
	go vet -tags $(TAGS) work
	go tool staticcheck -tags $(TAGS) work
	@$(WORKSPACE) check

# The result changes whenever an advisory is published, so this is not part of "make lint".
vulncheck: ## whether the SDK or the daemon calls code with a known vulnerability; it queries vuln.go.dev, or VULNDB
	go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 $(if $(VULNDB),-db=$(VULNDB)) ./... ./examples/weaver/...

docs: ## regenerate flags.md, metrics.md and problems.md in docs/reference from the code
	go test ./examples/weaver/internal/cli ./examples/weaver/status ./examples/weaver/internal/problems -run TestReference -args -update

tidy: ## tidy all go.mod files; use this instead of "go mod tidy"
	@$(WORKSPACE) tidy

pin: ## make the daemon's module require the SDK at HEAD, for "go install"
	@$(WORKSPACE) pin

apidiff: ## check that the API of the last release is intact
	@$(WORKSPACE) apidiff

release: ## binaries, packages and a container image in dist/, from a clean checkout
	@$(WORKSPACE) tag
	go run ./internal/tools/release -o dist
