package e2e

import (
	"bytes"
	"context"
	"debug/elf"
	"encoding/binary"
	"os"
	"os/exec"
	"path/filepath"
	goruntime "runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// These tests boot Debian's kernels with only some of their modules. `make test-qemu` runs them.

// documentedModules returns the modules that docs/reference/host.md lists. The machines have no others, so a
// test fails if the table of requirements omits a module.
func documentedModules() []string {
	modules := strings.Fields(`
		nft_counter nft_chain_nat nft_compat xt_physdev crc32c_generic
		gcm ctr ghash_generic aes_generic seqiv hmac sha512_generic drbg jitterentropy_rng`)

	for _, feature := range prereq.Features() {
		d := feature.Describe()
		for _, r := range slices.Concat(d.Needs, d.NeedsWithoutTCX) {
			modules = append(modules, r.String()) // lab ignores the names of options
		}
	}
	return modules
}

// machinePrelude defines the commands of a machine's script. "step NAME COMMAND..." prints the output and the
// exit status of a command for [runMachine]. "sandbox" creates a network namespace, and sets $ns to its path.
const machinePrelude = `
export ` + actVariable + `=1 DOCKER_HOST=unix:///no/docker.sock
ip link set lo up
modprobe tun
echo 1 > /proc/sys/net/ipv4/ip_forward
api=127.0.0.1:6784
step() { echo "=== $1"; shift; "$@" 2>&1; echo "exit $?"; }
w() { weaver "$@" --http-addr $api; }
check() { w check --timeout 5m --no-dns --resolv-conf /dev/null "$@" | grep -A 3 '^[a-z]* *kernel\|^failed'; }
launch() {
	$as weaver launch --http-addr $api --allow-tcp-control --db-prefix /tmp/db/ --name 02::1 --resolv-conf /dev/null --no-dns "$@" 2>> /tmp/log &
	daemon=$!
	until wget -qO /dev/null http://$api/status 2> /dev/null; do kill -0 $daemon || return; sleep 1; done
}
stop() { kill $daemon; wait $daemon; }
sandbox() { ns=$(mktemp); unshare -n mount --bind /proc/self/ns/net $ns; }
attach() { sandbox; w attach "$@" $ns; }
set -o pipefail
`

// runMachine runs a script in a virtual machine with the daemon, and returns the output of each step.
func runMachine(t *testing.T, kernel toolbox.StockKernel, files map[string][]byte, script string) map[string]string {
	t.Helper()
	return runSteps(t, lab.Machine{Kernel: kernel, Modules: documentedModules(), Files: files, Memory: "1G", Script: script})
}

// runSteps is like runMachine for a machine with other modules or more memory.
func runSteps(t *testing.T, m lab.Machine) map[string]string {
	t.Helper()
	weaver, err := os.ReadFile(weaverPath(t))
	require.NoError(t, err)
	m.Files["/bin/weaver"] = weaver
	m.Script = machinePrelude + m.Script

	command, err := m.Prepare(t.TempDir())
	if err != nil {
		labtest.Unavailable(t, err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, command[0], command[1:]...).CombinedOutput()
	console := strings.ReplaceAll(string(out), "\r", "")
	t.Log(console)
	require.NoError(t, err)

	steps := map[string]string{}
	for step := range strings.SplitSeq(console, "=== ") {
		name, output, _ := strings.Cut(step, "\n")
		steps[name] = output
	}
	return steps
}

// requireQemuTier skips a test unless the nightly stage for qemu runs it.
func requireQemuTier(t *testing.T) {
	labtest.Heavy(t)
	if os.Getenv("OVERWEAVE_GUEST") != "qemu" {
		t.Skip("`make test-qemu` runs it")
	}
	t.Parallel()
}

// expectStep checks the exit status of a step, and parts of its output.
func expectStep(t *testing.T, steps map[string]string, name, exit string, parts ...string) {
	t.Helper()
	for _, part := range append(parts, "exit "+exit+"\n") {
		assert.Contains(t, steps[name], part, "step %q", name)
	}
}

func TestKernelGaps(t *testing.T) {
	requireQemuTier(t)

	t.Run("no gaps", func(t *testing.T) {
		t.Parallel()
		steps := runMachine(t, toolbox.DefaultKernel(), map[string][]byte{}, `
modprobe br_netfilter
ip link add lan type veth; ip addr add 192.0.2.1/24 dev lan; ip link set lan up; ip link set veth0 up
WEAVE_PASSWORD=Zq3vX8mK1pT6wR9nB4sL launch --expose --spoof-guard --flow-records
step "network" w network create blue
step "member" attach --network blue
step "route" w route add 192.0.2.0/24
step "service" attach --service web --routes subnets
step "rules" attach --allow-to none,@refuse
step "guest" w attach --tap guest
step "check" w check --timeout 5m
`)

		for _, name := range []string{"network", "member", "route", "service", "rules", "guest"} {
			expectStep(t, steps, name, "0")
		}
		expectStep(t, steps, "check", "0", "kernel forwarding is on (mode bridged_fastdp)")
		assert.NotRegexp(t, `(?m)^warning +(kernel|daemon|firewall)`, steps["check"])
	})

	// The cloud images of RHEL 10 lack the same modules.
	t.Run("modules", func(t *testing.T) {
		t.Parallel()
		steps := runMachine(t, toolbox.DefaultKernel(), map[string][]byte{}, `
modules=/lib/modules/$(uname -r)
mv $modules /tmp/modules; mkdir /lib/modules/next; touch /lib/modules/next/modules.dep
step "upgraded" check
step "launch upgraded" w launch --db-prefix /tmp/db/ --name 02::1 --no-dns
mv /tmp/modules $modules

step "complete" check
step "loaded" grep 'br_netfilter\|openvswitch' /proc/modules
step "container" unshare -mpf sh -c "mount -t tmpfs none /lib/modules; weaver check --no-dns | grep kernel"

mkdir /tmp/extra
find $modules -name br_netfilter.ko -o -name nft_compat.ko -o -name 'xt_*.ko' | xargs -I {} mv {} /tmp/extra
depmod
step "flag" check --flow-records
launch --mode bridge
step "unused" check
step "refused" attach --allow-to none

mv /tmp/extra $modules; depmod
step "installed" attach --allow-to none
step "in use" check

rmmod br_netfilter; rm -r $modules/extra; depmod
step "lost" check
`)
		const notInstalled = "the kernel module br_netfilter is not installed; "

		expectStep(t, steps, "upgraded", "1", "bridge cannot be loaded", "this host needs it for: basic operation", "reboot")
		expectStep(t, steps, "launch upgraded", "1", "bridge cannot be loaded", "reboot")

		expectStep(t, steps, "complete", "0", "has Open vSwitch", "older than Linux 6.6")
		assert.Equal(t, 1, strings.Count(steps["complete"], "note     kernel"), "Debian 12 lacks only tcx")
		expectStep(t, steps, "loaded", "1")
		expectStep(t, steps, "container", "0", "cannot see the host's modules; unknown: access rules")

		expectStep(t, steps, "flag", "1", notInstalled+"this host needs it for: flow records")
		expectStep(t, steps, "unused", "0", notInstalled+"unavailable: access rules")
		expectStep(t, steps, "refused", "1", notInstalled+"install the package")
		assert.NotContains(t, steps["refused"], "modprobe")

		expectStep(t, steps, "installed", "0")
		expectStep(t, steps, "in use", "0")
		expectStep(t, steps, "lost", "1", notInstalled+"this host needs it for: access rules")
	})

	t.Run("bridge family", func(t *testing.T) {
		t.Parallel()
		path, module := withoutBridgeFamily(t)
		steps := runMachine(t, toolbox.DefaultKernel(), map[string][]byte{path: module}, `
step "guard" w launch --db-prefix /tmp/db/ --name 02::1 --no-dns --mode bridge --spoof-guard
launch --mode bridge
step "unused" check
step "open" attach
step "rules" attach --allow-to none
step "create" w network create blue
step "network" attach --network blue
step "no member" check
`)
		const notBuilt = "the kernel was built without CONFIG_NF_TABLES_BRIDGE; "

		expectStep(t, steps, "unused", "0", notBuilt+"unavailable:", "isolated networks", "access rules")
		expectStep(t, steps, "open", "0")
		expectStep(t, steps, "create", "0") // other hosts may have members
		expectStep(t, steps, "no member", "1", notBuilt+"unavailable:", "network isolation is not enforced")
		for _, name := range []string{"guard", "rules", "network"} {
			expectStep(t, steps, name, "1", notBuilt+"no module can add it")
			assert.LessOrEqual(t, strings.Count(steps[name], "no such file"), 2, "the remedy must not drown in errors")
		}
	})
}

// withoutBridgeFamily returns the path and the contents of an nf_tables module that cannot filter on bridges,
// like a module that was built without CONFIG_NF_TABLES_BRIDGE. That option registers a chain type for the bridge
// family, and withoutBridgeFamily moves that chain type to an unused family.
func withoutBridgeFamily(t *testing.T) (path string, module []byte) {
	root := labtest.RequirePath(t, toolbox.DefaultKernel().Tool())
	files, _ := filepath.Glob(root + "/lib/modules/*/kernel/net/netfilter/nf_tables.ko") // the pattern is valid
	require.Len(t, files, 1)
	module, err := os.ReadFile(files[0])
	require.NoError(t, err)

	object, err := elf.NewFile(bytes.NewReader(module))
	require.NoError(t, err)
	symbols, err := object.Symbols()
	require.NoError(t, err)
	at := slices.IndexFunc(symbols, func(s elf.Symbol) bool { return s.Name == "nft_chain_filter_bridge" })
	require.GreaterOrEqual(t, at, 0)

	const familyOffset = 12 // in struct nft_chain_type
	family := module[object.Sections[symbols[at].Section].Offset+symbols[at].Value+familyOffset:]
	require.EqualValues(t, unix.NFPROTO_BRIDGE, binary.LittleEndian.Uint32(family))
	binary.LittleEndian.PutUint32(family, unix.NFPROTO_UNSPEC)

	// The kernel loads an unsigned module, but not a module with a wrong signature.
	return strings.TrimPrefix(files[0], root), bytes.TrimSuffix(module, []byte("~Module signature appended~\n"))
}

// actConfined is the value of actVariable that runs weaver without CAP_SYS_RESOURCE, as most containers do.
const actConfined = "confined"

// execConfined starts this program again as weaver, without CAP_SYS_RESOURCE. It returns only an error.
func execConfined() error {
	goruntime.LockOSThread() // each thread has its own bounding set
	if err := unix.Prctl(unix.PR_CAPBSET_DROP, unix.CAP_SYS_RESOURCE, 0, 0, 0); err != nil {
		return err
	}
	if err := os.Setenv(actVariable, "1"); err != nil {
		return err
	}
	return unix.Exec("/proc/self/exe", os.Args, os.Environ())
}

// TestLockedMemory runs the daemon with the usual RLIMIT_MEMLOCK of 64 KiB on a kernel that applies it to eBPF.
func TestLockedMemory(t *testing.T) {
	requireQemuTier(t)

	// The requests use the API, because starting the command line takes seconds on an emulated CPU.
	steps := runMachine(t, toolbox.StockKernels()[0], map[string][]byte{}, `
fill() {
	for i in $(seq $1); do
		sandbox
		request='{"netns": "'$ns'", "allowFrom": "none", "allowTo": "none"}'
		wget -qO /dev/null --header 'Content-Type: application/json' --post-data "$request" http://$api/attach || return
	done
}
ulimit -l 64

as="env `+actVariable+`=`+actConfined+`" launch --mode bridge
step "limited" fill 20
step "error" attach --allow-from none --allow-to none
stop

as= launch --mode bridge
step "raised" fill 300
`)

	expectStep(t, steps, "limited", "1")
	expectStep(t, steps, "error", "1", "RLIMIT_MEMLOCK, which is exhausted (64 KiB)", "LimitMEMLOCK=infinity")
	expectStep(t, steps, "raised", "0")
}
