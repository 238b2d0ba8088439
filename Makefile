# "make help" lists the targets, and docs/design/testing.md explains the tiers and tools of the tests.

help: ## list the targets
	@awk -F ':.* ## ' '/^##@ / { printf "\n%s\n", substr($$0, 5) } NF == 2 && /^[a-z]/ { printf "  %-18s %s\n", $$1, $$2 }' Makefile

build: ## build the daemon as bin/weaver
	go build -trimpath -o bin/weaver ./examples/weaver

demo: ## run two hosts on this machine, with an encrypted Ethernet between their containers
	@echo "Compiling the demo, with few optimizations. The first time, this takes about a minute on two cores."
	@go run ./examples/weaver/internal/quickdemo

test: ## run the quick tests; they need nothing but Go, and no root
	@$(QUICK) -only=small $(SLOW) $(PACKAGES)

lint: ## check the format, run vet and staticcheck, and check that the go.mod files are tidy
	@test -z "$$(gofmt -l .)" || { echo "not formatted:"; gofmt -l .; exit 1; }
	go vet -tags $(TAGS) work
	go tool staticcheck -tags $(TAGS) work
	go -C $(RAFT) vet .
	staticcheck=$$(go tool -n staticcheck) && cd $(RAFT) && "$$staticcheck" .
	@$(WORKSPACE) check

# Settings that all targets share.

export CGO_ENABLED = 0

# "./..." stops at module boundaries, so each module with quick tests is listed.
PACKAGES := ./... ./examples/weaver/... ./internal/bench/... ./internal/tools/...
E2E      := ./examples/weaver/internal/e2e
# This module is outside the workspace; its go.work says why.
RAFT     := examples/raft
# Packages whose tests take long or mostly wait. They start first, so that no processor is idle at the end.
SLOW     := $(E2E) ./fastdp ./examples/weaver/policy/enforce ./mesh/vswitch ./sleeve ./sleeve/station ./fastdp/ipsec \
            ./internal/bench ./internal/lab/... ./mesh ./ipam
TAGS     := docker,kubernetes,importers,soak
PREVIOUS := $(lastword $(shell cat internal/lab/toolbox/releases.txt))

WORKSPACE := go run ./internal/tools/workspace
FETCH     := go run ./internal/lab/fetch
RUNTESTS  := go run ./internal/lab/runtests -count=1
# Without a tier, the tests that -run names run at full size.
NAMED     := env -u OVERWEAVE_TIER $(RUNTESTS)
# Packages run side by side, and a simulation wastes less CPU time with one thread and fewer garbage collections.
QUICK     := OVERWEAVE_TIER=quick GOGC=400 $(RUNTESTS) -timeout=10m -cpu=1 -p=4 -parallel=8
# The race detector needs cgo, and guests cannot run it. -cpu=1 avoids its crash when two threads run timers of
# one synctest bubble (golang/go#78156).
RACEENV   := OVERWEAVE_REQUIRE_LAB= GOGC=400 CGO_ENABLED=1
RACEFLAGS := -race -timeout=2h -p=3 -cpu=1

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
demo test lint apidiff tools gate-tools cross ordinary-days: export GOFLAGS = $(CHECKFLAGS)
test-%: export GOFLAGS = $(CHECKFLAGS)
# An emulated CPU repays the inlining.
test-arm: export GOFLAGS = $(BASEFLAGS) -gcflags=all=-dwarf=false
test-race test-race-core: export GOFLAGS = $(CHECKFLAGS) -gcflags=work=-dwarf=false
# These targets run for long enough to repay the inlining.
soak soak-fresh soak-kernels fuzz: export GOFLAGS = $(BASEFLAGS) -gcflags=all=-dwarf=false
# The analyzers get faster, and use more memory.
lint apidiff: export GOGC = 400

# No target is a file.
.PHONY: $(shell sed -n 's/^\([a-z-]*\):.* \#\# .*/\1/p' Makefile)

##@ The further stages of .ci/run, in their order

# The commit selects the tests of the rotating stages, so the same commit repeats a failure.
TURN ?= $(shell echo $$((0x$$(git rev-parse HEAD | cut -c 1-7))))

apidiff: ## check that the documented API of the last release is intact, and builds with the oldest dependencies
	@$(WORKSPACE) apidiff
	GOWORK=off go build ./fastdp/node/nodetest

test-pin: ## check that "go install" gets the SDK of the committed HEAD; .ci/run does so only on the published main
	go test -tags importers -count=1 -run TestImporters/Pin ./internal/tools/workspace

test-large: ## run the quick tests that "make test" omits, because they import Kubernetes, Docker or a browser
	@$(QUICK) -only=large $(SLOW) $(PACKAGES)

# The packages with simulated ordinary days, the slowest first.
DAYS        := ./fastdp/node/internal/simulation ./internal/rig/wantest ./examples/weaver/internal/cli
DAYS_REPORT := GOGC=400 go run ./internal/rig/ordinary/report

test-days: ## play the simulated ordinary days, and print what each costs a user
	@$(DAYS_REPORT) -simulated $(NAMED) -timeout=15m -run='^TestOrdinaryDay' $(DAYS)

test-raft: ## run three replicas of the Raft example, cut their links and restart them
	go -C $(RAFT) test -count=1 -timeout=5m -parallel=8 .

# The engines, and the node that runs them side by side. The slowest come first. Most other packages start no goroutine.
RACE_CORE := ./fastdp/node/nodetest ./ipam ./mesh ./ipam/network ./dns/... ./sleeve ./mesh/gossip ./mesh/vswitch/... ./mesh/rpc \
             ./mesh/overlay/... ./fastdp ./fastdp/internal/driver ./fastdp/internal/bridged ./fastdp/ipsec ./fastdp/node ./fastdp/node/internal/attach

# All three thirds would take up to 12 of the gate's 30 minutes. "make test-race" runs them every night.
test-race-core: ## run a third of the concurrent core's quick tests, which TURN selects, with the race detector; needs a C compiler
	@echo "To repeat this: make $@ TURN=$(TURN)"
	@OVERWEAVE_TIER=quick $(RACEENV) $(RUNTESTS) $(RACEFLAGS) -part=$(TURN)/3 $(RACE_CORE)

gate-tools: ## download and build what the remaining stages need, so that nothing compiles beside them
	@$(FETCH) nft docker uml weaver-$(PREVIOUS)

test-paths: gate-tools ## run the data path suite on sleeve2, on plain VXLAN, and on Open vSwitch with ESP
	@$(NAMED) -timeout=20m -run='^TestDataPaths$$/^(sleeve2|vxlan-plain|ovs-esp)$$' $(E2E)

test-floods: gate-tools ## flood the conntrack table through a daemon, in a guest kernel
	@$(NAMED) -timeout=10m -run='^TestConnectionFlood$$' $(E2E)

test-upgrade: gate-tools ## upgrade a cluster from the previous release, and roll one host back
	@$(NAMED) -timeout=10m -run='^TestUpgrade$$' $(E2E)

# These entry points need Kubernetes, so test-kubernetes runs them.
ADDON_ENTRY_POINTS := ^TestEntryPoints$$/^(manifest|chart)$$

test-readme: gate-tools ## on machines with Docker and systemd, follow the README and the guides, and check the defaults of each entry point; needs root
	@$(NAMED) -tags=docker -timeout=10m -run='^(TestDockerReboot|TestDockerSecondWeek)$$/^debian$$' $(E2E)
	@$(NAMED) -tags=docker -timeout=10m -parallel=4 -run='^TestEntryPoints$$' -skip='$(ADDON_ENTRY_POINTS)' $(E2E)

PARTS := 24
# Earlier stages run these tests, or a sample of them. In full, each takes longer than a part may.
SAMPLED := TestDataPaths|TestUpgrade|TestKernelUpgrade|TestConnectionFlood|TestOrdinaryDay.*

# The tests build the previous release if they need it.
test-part: ## run one of PARTS parts of "make test-all", which TURN selects
	@echo "To repeat this: make $@ TURN=$(TURN)"
	@echo $(LAB_TOOLS) uml | xargs -n 3 -P 2 $(FETCH)
	@GOGC=400 $(NAMED) -part=$(TURN)/$(PARTS) -skip='^($(SAMPLED))$$' -timeout=10m -p=2 -parallel=4 $(SLOW) $(PACKAGES)

test-oldest-kernel: export OVERWEAVE_GUEST = linux-5.10
test-oldest-kernel: ## on Linux 5.10, flush the firewall, and run the quick scenario that TURN selects with Open vSwitch and ESP
	@echo "To repeat this: make $@ TURN=$(TURN)"
	@$(FETCH) nft qemu linux-5.10 weaver-$(PREVIOUS)
	@$(NAMED) -timeout=5m -run='^TestNoPacketGetsInDuringFlush$$' ./fastdp/internal/host/gate
	@$(NAMED) -tags=soak -timeout=10m -run='^TestStockKernel$$/^ovs-esp$$' $(E2E) -args -scenario=$(TURN)

##@ The nightly tier

# test-extra-guest passes without doing anything unless there is such a guest.
STAGES ?= cross test-all test-qemu test-arm test-386 test-extra-guest test-instructions test-docker test-ansible ordinary-days \
          test-kubernetes test-servers test-package test-minimum test-importers test-race soak-fresh fuzz

nightly: ## run the stages below, or those in STAGES, as root; it continues after a failure
	@.ci/stages --keep-going $(STAGES)

nightly-stages: ## print the names of the stages
	@echo $(STAGES)

# The control plane, which also builds on macOS and Windows.
PORTABLE := ./mesh/... ./ipam/... ./dns/... ./crypto/... ./sleeve/station ./examples/station \
            ./examples/weaver/weaver-station ./fastdp/node/nodetest
# Nothing runs the results of "make cross", so it saves the time for inlining and for symbol tables.
CROSS    := -gcflags='all=-l -dwarf=false' -ldflags=-s

cross: ## build for arm64 and 32-bit arm, and compile the control plane with its tests for macOS and Windows
	GOOS=linux GOARCH=arm64 go build $(CROSS) ./... ./examples/weaver/...
	GOOS=linux GOARCH=arm go build $(CROSS) -o /dev/null ./examples/weaver
	GOOS=darwin go list $(CROSS) -export -test $(PORTABLE) > /dev/null
	GOOS=windows go list $(CROSS) -export -test $(PORTABLE) > /dev/null

LAB_TOOLS    := nft qemu linux-6.1 ovs browser tshark curl ping unbound dnsmasq cni busybox old-nft resolved firewalls libvirt
DOCKER_TOOLS := docker docker-28 docker-29 compose podman nats caddy wireguard cron

test-all: ## run the quick tier of every package, and then the heavy tier
	@$(FETCH) $(LAB_TOOLS) uml weaver-$(PREVIOUS)
	@OVERWEAVE_TIER=all GOGC=400 $(RUNTESTS) -timeout=45m -p=4 -parallel=8 $(SLOW) $(PACKAGES)

# The tests that no faster guest can run, and one test of each package that needs a guest.
QEMU ?= TestIntegrationMiss|TestIntegrationDispatch|TestIntegrationTwoHosts|TestKernelPackets|TestBadUnderlay|TestUDPSegments|TestKernelStations|TestGuestRunsCommands|TestRequire.*|TestResults.*|TestHostsTalk|TestLikeTheTool|TestKernelDemo|TestKernelFlows|TestKernelVXLANEncrypted|TestLoadBridgeNetfilter|TestKernelGaps|TestWithoutNFTables|TestPeerGuardWithoutNFTables|TestLockedMemory|TestBridgeDropsDecryptedPackets

test-qemu: ## run some tests on Debian's stock kernel, with two emulated CPUs and modules
	@$(FETCH) $(LAB_TOOLS) docker linux-5.10
	@OVERWEAVE_GUEST=qemu $(NAMED) -timeout=25m -parallel=4 -run='^($(QEMU))$$' \
	  $$(grep -rlE --include='*_test.go' '^func ($(QEMU))\(' . | xargs -n1 dirname | sort -u)
	@OVERWEAVE_GUEST=qemu $(NAMED) -timeout=40m -run='^TestKernelESPOffload$$' $(E2E)

# These compile the tests for another architecture, and the programs that start them for this machine.
RUNTESTS_FOR = go run -exec='env GOARCH=$(1)' ./internal/lab/runtests -count=1
IN_GUEST    := -exec='env -u GOARCH go run $(CURDIR)/internal/lab/guestexec'
ARM_TESTS    = OVERWEAVE_TIER=all $(call RUNTESTS_FOR,arm64) $(IN_GUEST) -tags=soak
ARM_PACKAGE := $(E2E) -args -weaver32=$(CURDIR)/bin/weaver-arm

# Linux 6.12 lets a 32-bit daemon use ESP, and Linux 5.10 makes it fall back.
test-arm: ## run the data path suite on Debian's arm64 kernels in qemu, with 64-bit and with 32-bit daemons
	@$(FETCH) qemu-arm linux-6.12-arm64 linux-5.10-arm64 old-nft:arm64 weaver-$(PREVIOUS):arm64
	GOARCH=arm GOARM=6 go build -o bin/weaver-arm ./examples/weaver
	@OVERWEAVE_GUEST=linux-5.10-arm64 $(ARM_TESTS) -timeout=25m -run='^Test32BitFallback' $(ARM_PACKAGE)
	@OVERWEAVE_GUEST=linux-6.12-arm64 $(ARM_TESTS) -timeout=75m -run='^TestStockKernel$$/^ovs-esp$$|^Test32BitDaemons$$' $(ARM_PACKAGE)

# The packages that deal with the kernel's structures, with large numbers, or with atomic operations.
WORD_SIZE := ./fastdp/... ./sleeve/... ./mesh/... ./ipam/... ./dns/... ./odp/... ./crypto/... ./internal/link/... \
             ./internal/base/... ./internal/packet/... ./internal/kernel/... ./internal/format/...

test-386: ## run the SDK's quick tests as 32-bit programs
	@OVERWEAVE_TIER=quick GOGC=400 $(call RUNTESTS_FOR,386) -timeout=20m -cpu=1 -p=4 -parallel=8 $(WORD_SIZE)

test-extra-guest: ## check the protections of a port, which depend on the kernel's version, in OVERWEAVE_EXTRA_GUEST
ifeq ($(OVERWEAVE_EXTRA_GUEST),)
	@echo "skipped: OVERWEAVE_EXTRA_GUEST is not set"
else
	@$(FETCH) nft
	@OVERWEAVE_GUEST="$$OVERWEAVE_EXTRA_GUEST" $(NAMED) -timeout=25m -run='TestDataPaths/ovs-esp/(guests|gate)' $(E2E)
endif

INSTRUCTIONS := internal/bench/instructions.json

test-instructions: ## count the instructions of kernel forwarding in qemu, and fail if a row has grown by 5 %
	go run ./internal/bench instructions --check $(INSTRUCTIONS)

test-docker: ## test the network driver and the proxy with three Docker engines, and Podman; needs root
	@$(FETCH) nft old-nft keepalived $(DOCKER_TOOLS) weaver-$(PREVIOUS)
	@$(NAMED) -tags=docker -timeout=25m -parallel=16 -run='^(TestDocker|TestEngine|TestPodman)' ./internal/lab/docker $(E2E)

test-ansible: ## run the manual's playbook with Ansible and OpenSSH on two machines with systemd; needs root
	@$(FETCH) nft docker ansible
	@$(NAMED) -tags=docker -timeout=25m -run='^TestAnsible$$' $(E2E)

# One package runs at a time, so that the simulations take no CPU time from the real hosts.
ordinary-days: ## play all ordinary days, also those on real hosts, and print what each costs a user; needs root, and Kubernetes in PATH or micromamba
	@$(FETCH) nft docker keepalived kubernetes ping
	@$(DAYS_REPORT) $(NAMED) -tags=docker,kubernetes -timeout=25m -p=1 -run='^TestOrdinaryDay' $(DAYS) $(E2E) ./examples/weaver/internal/addon

test-kubernetes: ## test the add-on in real clusters of two and three nodes; needs root, and Kubernetes in PATH or micromamba
	@$(FETCH) kubernetes helm cni docker nft ping uml dnsmasq weaver-$(PREVIOUS)
	OVERWEAVE_REQUIRE_LAB=1 go test -tags kubernetes -count=1 -timeout=40m -run TestCluster ./examples/weaver/internal/addon
	OVERWEAVE_REQUIRE_LAB=1 go test -tags kubernetes -count=1 -timeout=40m -run TestNodes ./examples/weaver/internal/addon
	OVERWEAVE_REQUIRE_LAB=1 go test -tags docker -count=1 -timeout=10m -run '$(ADDON_ENTRY_POINTS)' $(E2E)

test-servers: ## install, upgrade, reboot and uninstall on two virtual machines with Debian's stock packages; needs root
	@$(FETCH) qemu dnsmasq server weaver-$(PREVIOUS)
	@$(NAMED) -tags=soak -timeout=90m -run='^TestStockServers$$' $(E2E)

test-package: ## install the Debian package in a sandbox, run it with systemd and remove it; needs root
	go test -count=1 ./internal/tools/release

# The workspace selects the highest version that any module requires, so the other targets never see the SDK's own
# versions. These are the SDK's packages that call third-party modules.
MINIMUM := ./crypto/... ./dns/dnsserver ./ipam ./odp ./sleeve/port/... ./sleeve/portmap ./mesh/keyring ./fastdp/shortcut/... \
           ./internal/format/boltfile ./internal/kernel/device ./fastdp/internal/host/firewall ./internal/kernel/namespace

# "go list -export" compiles all packages and their tests without linking them.
test-minimum: ## test the SDK with the lowest versions of dependencies that its go.mod allows
	@$(FETCH) nft ovs old-nft firewalls uml
	GOWORK=off go list -export -test ./... > /dev/null
	GOWORK=off OVERWEAVE_TIER=all $(RUNTESTS) -timeout=25m -p=4 -parallel=8 $(MINIMUM)

# The front pages of odp and fastdp need Open vSwitch. -v shows the size of each page's program.
test-importers: ## use the committed HEAD as other projects do: go get, go install, and the programs on the front pages
	@$(FETCH) uml
	go test -v -tags importers -count=1 -timeout=25m -run TestImporters ./internal/tools/workspace

# The end-to-end tests start first, because they mostly wait.
RACE := $(E2E) ./mesh/... ./ipam/... ./dns/... ./crypto/... ./sleeve/... ./odp/... ./fastdp/... ./examples/weaver/... \
        ./internal/kernel/device ./fastdp/internal/host/firewall ./internal/kernel/namespace

# With OVERWEAVE_TIER=all, as in "make soak", it also runs the heavy tier, except for tests that need a guest.
# Daemons that the weave command starts report races only to their log.
test-race: ## run the quick tier of the SDK and the daemon with the race detector
	$(RACEENV) go test -count=1 $(RACEFLAGS) -skip '^TestDemo|^TestWeave|^TestStationExample' $(RACE)

# A failure prints its seed. The time is a seed that no earlier night has used.
FIRST_SEED := $(shell date +%s)

soak-fresh: export OVERWEAVE_FIRST_SEED = $(FIRST_SEED)
soak-fresh: ## run a bounded number of fresh seeds of each random test, starting at FIRST_SEED
	@$(FETCH) nft old-nft uml
	@echo "The first seed is $(FIRST_SEED)."
	$(NAMED) -timeout=30m -run='^Test(SimConverges|Simulation|Recovery|ModelSimulation|SparseMeshReconnects|Chaos|Fleet|RandomHistory|SameAsLinux|SameDeliveryAsTheStack)$$' \
	  ./dns ./mesh ./internal/rig/... ./fastdp/node/nodetest ./fastdp/shortcut ./odp/odptest
	go test -count=1 -timeout=30m -run '^TestSimulation$$' ./ipam -args -seed=$(FIRST_SEED) -seeds=500
	go test -count=1 -timeout=30m -tags=soak -run '^TestChaos$$' $(E2E) -args -seed=$(FIRST_SEED) -rounds=5

# A number of inputs. With a duration, Go's fuzzer sometimes fails only because its time is over (golang/go#75804).
FUZZTIME ?= 20000x

fuzz: ## run every fuzz target on FUZZTIME inputs
	@set -e; for pkg in $$(git grep -l '^func Fuzz' -- '*_test.go' | xargs -n1 dirname | sort -u); do \
	  for target in $$(go test -list '^Fuzz' ./$$pkg | grep '^Fuzz' || true); do \
	    echo "== $$pkg $$target"; \
	    go test -run '^$$' -fuzz "^$$target$$" -fuzztime $(FUZZTIME) ./$$pkg; \
	  done; \
	done

##@ Runs that take hours

SEEDS   ?= 1000
IPSEEDS ?= 10000

soak: FUZZTIME = 300000x
soak: ## run SEEDS of each simulation and IPSEEDS of ipam's, the longest tests on real hosts, and the fuzz targets
	$(MAKE) tools
	OVERWEAVE_SEEDS=$(SEEDS) go test -count=1 -timeout=24h -run 'Converge|Simulation|Limit$$|ManyKills|Chaos|MeshReconnects' ./dns ./mesh ./sleeve/station ./internal/rig/failovertest
	OVERWEAVE_SEEDS=100 go test -count=1 -timeout=24h ./internal/rig/replicatest
	OVERWEAVE_SEEDS=1 go test -count=1 -timeout=24h -run 'TestName|TestDeparted' ./mesh
	go test -count=1 -timeout=24h -run 'TestSimulation' ./ipam -args -seeds=$(IPSEEDS)
	go test -tags=soak -count=1 -timeout=24h -run TestModel ./ipam/internal/roster
	OVERWEAVE_DAYS=365 go test -count=1 -timeout=24h -run TestFleet ./internal/rig/fleettest
	OVERWEAVE_SEEDS=2000 go test -count=1 -timeout=24h -run TestSameDelivery ./fastdp/shortcut
	OVERWEAVE_SEEDS=100 $(RUNTESTS) -timeout=24h -run=TestRandomHistory ./fastdp/node/nodetest
	OVERWEAVE_SEEDS=$(SEEDS) go test -count=1 -timeout=24h -run '^Test(Simulation|Recovery)$$' ./fastdp/node/nodetest
	OVERWEAVE_SEEDS=1000 $(RUNTESTS) -timeout=24h -run=TestSameAsLinux ./odp/odptest
	go test -count=1 -timeout=24h -run 'TestCrash' ./ipam -args -crashes=200
	$(MAKE) soak-kernels
	OVERWEAVE_TIER=all $(MAKE) test-race
	$(RUNTESTS) -tags=soak -timeout=24h -run=SparseUpgrade $(E2E) -args -idle=12m
	$(NAMED) -timeout=24h -parallel=1 -run=TestDataPaths/./restart $(E2E) -args -all-restarts
	$(RUNTESTS) -tags=soak -timeout=24h -run=TestKernelRoutes $(E2E)
	go test -count=1 -timeout=24h -run TestStress $(E2E) -args -namespaces=500
	go test -tags=soak -count=1 -timeout=24h -run TestChaos $(E2E) -args -rounds=30
	go test -tags=docker -count=1 -timeout=24h -run TestDockerManyContainers $(E2E) -args -containers=100
	OVERWEAVE_TIER=all go test -tags=docker -count=1 -timeout=24h -run TestDockerOutage $(E2E) -args -outage=1m
	OVERWEAVE_REQUIRE_LAB=1 go test -tags=docker,soak -count=1 -timeout=24h -run TestNomad $(E2E)
	go test -tags=kubernetes -count=1 -timeout=24h -run TestCluster/outage ./examples/weaver/internal/addon -args -long-outage
	$(MAKE) fuzz FUZZTIME=$(FUZZTIME)

KERNELS ?= 5.10 6.1 6.12

soak-kernels: ## run the data path suite without --mode, on each of Debian's stock KERNELS in qemu
	@$(FETCH) nft $(KERNELS:%=linux-%) weaver-$(PREVIOUS)
	@failed=; for version in $(KERNELS); do \
	  echo "== Linux $$version"; \
	  OVERWEAVE_REQUIRE_LAB=1 OVERWEAVE_GUEST=linux-$$version \
	    $(NAMED) -tags=soak -timeout=2h -run=TestStockKernel $(E2E) || failed="$$failed $$version"; \
	done; test -z "$$failed" || { echo "FAILED on Linux$$failed"; exit 1; }

BENCH   ?= .
MEASURE ?= sleeve kernel failover scale dense streams memberlist

bench: ## run the Go benchmarks, and then the measurements that MEASURE names; needs an idle machine
	go test -run '^$$' -bench '$(BENCH)' -benchmem $(PACKAGES)
	go -C $(RAFT) test -run '^$$' -bench '$(BENCH)' -benchtime=1x .
	@set -e; for what in $(MEASURE); do echo "== $$what"; go run ./internal/bench $$what; done

##@ Maintenance

TOOLS ?= $(LAB_TOOLS) uml $(DOCKER_TOOLS) kubernetes helm nomad spin ansible weaver-$(PREVIOUS)

tools: ## put TOOLS, by default those of all tests, into the user's cache; nothing is installed
	@$(FETCH) $(TOOLS)

# The result changes whenever an advisory is published, so this is not part of "make lint".
# Our users' scanners report a module version even if nothing calls its faulty code, so the second run does that too.
GOVULNCHECK = go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 $(if $(VULNDB),-db=$(VULNDB))

vulncheck: ## look for calls of vulnerable code, and for advisories about the SDK's minimum versions; it queries vuln.go.dev, or VULNDB
	$(GOVULNCHECK) ./... ./examples/weaver/...
	for dir in fastdp/node sleeve/station; do GOWORK=off $(GOVULNCHECK) -C $$dir -scan=module || exit; done

docs: ## regenerate flags.md, metrics.md, problems.md and the kernel table of host.md in docs/reference from the code
	go test ./examples/weaver/internal/cli ./examples/weaver/internal/status ./examples/weaver/internal/problems ./examples/weaver/internal/check -run TestReference -args -update

record-instructions: ## rewrite the record that test-instructions compares with, and print the table for docs/reference/benchmarks.md
	go run ./internal/bench instructions --record $(INSTRUCTIONS)

tidy: ## tidy all go.mod files; use this instead of "go mod tidy"
	@$(WORKSPACE) tidy

pin: ## make the daemon's module require the SDK at HEAD, for "go install"
	@$(WORKSPACE) pin

release: ## build binaries, packages and a container image in dist/, from a clean checkout
	@$(WORKSPACE) tag
	go run ./internal/tools/release -o dist
